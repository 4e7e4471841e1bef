"""The interface between the replicated log and the state machine that it applies commands to."""

from __future__ import annotations

import math
from typing import Protocol, TypeAlias

from msgspec import field
from msgspec.structs import force_setattr

from rayrdma.framework.core.consensus.entries import StepInputs
from rayrdma.framework.core.consensus.outages import Outages, downtime_ns
from rayrdma.framework.earlier.formats import UNNUMBERED, command_format
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.model.regions import Record
from rayrdma.version import FORMAT

# The next six strings are method names in stored logs, so they must never change.
UPGRADE = "upgrade the class"
"""The built-in command that switches a state machine to the class version in its argument."""
REFUSE = "refuse an upgrade"
"""The built-in command that a leader logs in place of a call that it has rejected or rolled back.

It changes nothing. Its argument is the packed exception, which it returns to the caller.
"""
ACCEPT_STATE = "accept the state"
"""The built-in command that makes the leader's state the actor's, although it does not reflect an acknowledged call."""
TRANSACTION = "together"
"""The command of a pool that executes several calls, all or none. Stored logs contain this name."""
TICK = "run the event loop"
"""The built-in command that fires the timers of an actor's coroutines, or cancels some."""
SETTLE = "settle calls"
"""The built-in command that delivers the results of calls that the actor has made, and resumes what awaits them."""
CLASS_VERSION = "version of the class"
"""The built-in read that returns the argument of the last `UPGRADE`, or empty bytes if there has been none."""
CALL_RESULTS = "results of suspended calls"
"""The built-in read that returns the results of those of some suspended calls that have finished."""
SHOW_STATE, SHOW_CALLS = "show the state", "show the calls"
"""The built-in reads with which an operator looks at an actor. They never go through the log."""
CALL_ID, KEEP_SECONDS = "id of the call", "seconds to keep the result"
"""The keyword arguments that carry a call's options of those names. Stored logs contain them."""
NO_STATE = b"none"
"""The placeholder class version of a state machine that has no state yet, and must first restore a snapshot."""
HUGE_SNAPSHOT_BYTES = 1 << 24
"""A snapshot above this size in bytes is restored only after the old state has been freed."""


class Moment(Record, frozen=True):
    """The log timestamp and random seed of a command. Every replica executes the command with the same values.

    Attributes:
        time_ns: the log time, in nanoseconds since 1970.
        seed: seeds the command's random numbers, together with the time. It differs between commands, or at least
            between batches.
        outages: recent periods in which the actor could not serve calls.
        legacy: unused. Stored moments are arrays, so the field keeps its position.
        key: the secret from which the command's `random`, `uuid` and `secrets` values derive.
        clock_ns: the log time that earlier commands reached by sleeping. The command's clock starts no earlier.
        clock_jumps: where the command's clock caught up with the leader's: the log times before and after each jump.
            The first execution appends to this list, and every replay follows it.
        inputs: the command's readings, and its blocking steps' answers. The first execution adds them for replays.
        format: the `FORMAT` under which the command first ran. It travels with the command into histories and
            snapshots. Always pass it: the default is for stored moments that lack the field.
    """

    time_ns: int
    seed: int
    outages: Outages = ()
    legacy: bool = False
    key: bytes = b""
    clock_ns: int = 0
    clock_jumps: list[tuple[int, int]] = field(default_factory=list)
    inputs: StepInputs = field(default_factory=dict)
    format: int = UNNUMBERED

    def __post_init__(self) -> None:
        # Both MessagePack and pickle call this, so it covers every record in which a moment is stored.
        if self.format != FORMAT:
            force_setattr(self, "format", command_format(self.format, self.key))

    def service_ns(self, since_ns: int) -> int:
        """Return how much log time has passed since ``since_ns``, not counting outages."""
        return self.time_ns - since_ns - downtime_ns(self.outages, since_ns)

    def lease_seconds_left(self, until: float, seconds: float) -> float:
        """Return the seconds left of a lease. Outages since it was granted or last renewed extend it.

        Args:
            until: the log time at which the lease would end without outages, in seconds since 1970.
            seconds: the lease's full length.
        """
        left = until - self.time_ns / 1e9
        if not self.outages or math.isinf(until):
            return left
        return left + downtime_ns(self.outages, int((until - seconds) * 1e9)) / 1e9


READ_MOMENT = Moment(0, 0, format=FORMAT)
"""The `Moment` that marks a call as a read, which is not logged and so has no timestamp. Test for it with ``is``."""

Call: TypeAlias = tuple[str, bytes, Moment]
"""The parameters of `StateMachine.call`: the method's name, its packed arguments and the command's `Moment`."""


class StateTooLarge(UsageError):
    """A state would take ``size`` bytes, which is more than the limit of ``max_bytes``.

    Args:
        retained_bytes: the part of ``size`` that calls with a ``call_id`` take.
    """

    def __init__(self, size: int, max_bytes: int, retained_bytes: int = 0) -> None:
        remedy = "remove data from it"
        if 10 * retained_bytes >= size:  # the user does not see them among the actor's attributes
            remedy = (
                f"the kept results of call ids take {retained_bytes}, so drop some with rayrdma forget or "
                "forget_calls, and lower keep_seconds"
            )
        super().__init__(
            f"the state would take {size} bytes, but the limit is {max_bytes}: {remedy}, or raise the "
            "limit, set by state_bytes, free memory, /dev/shm and, over RDMA, ulimit -l"
        )


class CodeUnavailable(EnvironmentProblem):
    """This process cannot load or run the code that the actor needs, so it cannot host a replica."""


class StateMachine(Protocol):
    """A deterministic state machine, to which a replicated log applies its commands.

    The ``try_*`` methods are dry runs, which leave the state unchanged. If a dry run fails, it returns a *refusal*:
    the packed arguments of the `REFUSE` command that takes the call's place.
    """

    def call(self, method: str, arguments: bytes, moment: Moment) -> bytes:
        """Execute a command or a read, and return its packed result. An exception is returned as a result too."""

    def try_upgrade(self, arguments: bytes, moment: Moment) -> int | bytes:
        """Return the digest that the state would have after an `UPGRADE` with these arguments, or a refusal."""

    def keep_alive_seconds(self, moment: Moment) -> float:
        """Return for how many seconds from ``moment`` the state machine must not expire, even if nobody calls it."""
        return 0.0

    def digest(self) -> int:
        """Return a 64-bit hash that is equal on all replicas whose states are equal."""

    def snapshot(self) -> bytes:
        """Return the whole state, serialized."""

    def restore(self, data: bytes) -> None:
        """Replace the state with the one in a snapshot."""


class BackgroundCall(Protocol):
    """A function that runs on a frozen copy of the replica. Dropping this object cancels it."""

    def poll(self) -> int | None:
        """Return the size of the result in bytes, 0 if the function has failed, or None if it is still running."""

    def wait(self) -> int:
        """Block until the function has ended, and return what `poll` then does."""

    def result(self) -> bytes:
        """Wait for the result and return it; empty if the function has failed."""
