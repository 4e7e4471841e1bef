"""What callers and the leader exchange about suspended calls.

A call that waits gets `CallSuspended` as the result of its command. The caller then long-polls `CALL_RESULTS` with the
*ticket* in that exception. Cancellations and timers reach the event loop through `TICK` commands.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import msgspec

from rayrdma.framework.core.consensus.interface import CALL_RESULTS
from rayrdma.framework.core.consensus.waits import WaitCall, digest_of
from rayrdma.framework.core.serde.calls import pack
from rayrdma.model.errors import RayrdmaError, UsageError
from rayrdma.model.regions import ENCODE, Record

THROUGH_RAY = "through .remote()"
"""The keyword argument that marks a ``.remote()`` call of an async method. Its value is True only in
logs that releases have stored, for a call that a Ray actor waited for.
"""
CALLER_GAVE_UP = "its caller has cancelled it, or has timed out"
ON_REQUEST = "rayrdma cancel or cancel_call has requested that"
NO_RESULTS = ENCODE([])
"""The response to `CALL_RESULTS` while all the calls are suspended. Otherwise it lists tickets with packed results."""


class CallCancelled(RayrdmaError, RuntimeError):
    """A call of an async method was cancelled while it waited. Its earlier changes remain. Exit code 69.

    Awaiting a background task that was evicted raises it too.

    Attributes:
        is_over_limit: whether the cause is that the actor already has its maximum number of suspended calls.
        continues: whether only this caller's wait was cancelled, because the call has a ``call_id``.
    """

    exit_code = 69
    is_over_limit = False
    continues = False


class StateNotCopyable(UsageError):
    """A call was refused, because a waiting coroutine or an unpicklable value blocks snapshots. Retry it later."""


class CallSuspended(RayrdmaError):
    """A call is waiting inside the actor. A handle catches this exception, and polls for the call's result."""

    def __init__(self, ticket: int) -> None:
        super().__init__("an upgrade has made this method async; get a new handle with rayrdma.get_actor()")
        self.ticket = ticket


class ForgetCalls(Record, frozen=True):
    """Selects calls with chosen ids: these ``ids``, or else all that have ended at least ``min_age_ns`` ago."""

    ids: Sequence[str] = ()
    min_age_ns: int | None = None


class Tick(Record, frozen=True):
    """The argument of a `TICK` command, which runs the event loop without starting a call.

    Attributes:
        due_ns: fire the timers if this is not 0. It is the earliest deadline, so that a crash is blamed on one tick.
        cancel: the tickets of the calls to cancel.
        forget: the tickets of the results to drop.
        abort: the numbers of the tasks to cancel, whether they are calls or background tasks.
        restart: the numbers of the background tasks to restart from their first line.
        force: whether to close the coroutines of those tasks, because they have ignored an earlier cancellation.
        reason: why, as a clause that follows "because".
        skip: the numbers of the tasks whose timers must not fire yet.
        guarded: the background tasks in ``abort`` and ``restart`` to which rule D6 in `eviction` applies. The ticks
            that releases up to 0.3.0 have stored have none.
        collected, uncollected: the tickets of failed calls whose callers have fetched the error, and have not (N4).
        cancel_id: the id of a call or task to cancel with all that it awaits. Such a tick does nothing else.
        forget_calls: the finished calls whose ids and results to drop. Such a tick does nothing else.
        only: the numbers of the tasks whose timers may fire. If it is empty, that is all but those in ``skip``.
        only_cancels: whether to leave the cleanup of the cancelled calls to the next command.
    """

    due_ns: int = 0
    cancel: Sequence[int] = ()
    forget: Sequence[int] = ()
    abort: Sequence[int] = ()
    restart: Sequence[int] = ()
    force: bool = False
    reason: str = ""
    skip: Sequence[int] = ()
    guarded: Sequence[int] = ()
    collected: Sequence[int] = ()
    uncollected: Sequence[int] = ()
    cancel_id: str = ""
    forget_calls: ForgetCalls | None = None
    only: Sequence[int] = ()
    only_cancels: bool = False

    @property
    def args(self) -> tuple[bytes]:
        """The arguments of the command."""
        return (ENCODE(self),)

    @property
    def arguments(self) -> bytes:
        """The packed arguments of the command."""
        return pack(self.args)


def results_poll(tickets: Iterable[int], waits: bool = True) -> WaitCall:
    """Return the request for the results of some calls. If it ``waits``, the response has at least one."""
    return WaitCall(CALL_RESULTS, ENCODE([*tickets]), digest_of(NO_RESULTS) if waits else b"")


read_tick = msgspec.msgpack.Decoder(Tick).decode
read_tickets = msgspec.msgpack.Decoder(list[int]).decode
