"""What the executors know about a method, and how they replace a call that the leader must not log."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import TypeAlias

from rayrdma.framework.core.consensus.interface import REFUSE, Call
from rayrdma.framework.core.coroutines.protocol import StateNotCopyable
from rayrdma.framework.core.state_machine.dry_run import pack_refusal
from rayrdma.framework.core.state_machine.outbox_records import OUTBOX_PREFIX
from rayrdma.framework.core.state_machine.verifier import MethodNames
from rayrdma.model.errors import UsageError

HAS_EFFECT = "_has_effect"
"""The attribute of a refusal that says whether the command has done I/O outside a step, which must not be repeated."""
ACTING_MESSAGE = "_acting_message"
"""The attribute of a refusal that has the number of the message which has done such I/O."""
NOT_EXECUTED = "was not executed"
COSTLY_CHECK_BYTES = 1 << 20
"""The size in bytes from which a state is *large*: even in the background, it gets few digests and trials."""

Actors: TypeAlias = tuple[str, ...]
"""The ids of some actors of one log. A stand-alone actor has the empty id."""


@dataclass(slots=True, eq=False)
class MethodInfo:
    """One method of one class, or the methods of one transaction.

    Attributes:
        method: the command's method name, without an actor id.
        names: the display names of the methods. Empty for an outbox's bookkeeping and other built-in commands.
        is_user_code: whether a user's class is involved, and not only primitives.
        is_read: whether the method is read-only, and is logged only to keep its order.
        is_declared: whether a stand-alone actor's method has ``@rayrdma.by_state``, or calls a method that has.
        calls: how many calls any leader has executed since the last one that was rolled back.
        was_rolled_back: whether that was its latest checked call, so that a retry is checked at any cost.
        flagged_in_a_row: how many of its latest calls on this leader have done something unknown.
        large_trials: how many calls were tried on a state of `COSTLY_CHECK_BYTES` or more.
        is_on_trial: whether this follower has a trial of it that is running, lost, or failed but not logged.
        has_lost_trial: whether a trial in a fork has failed, so that this follower tries the next call itself.
        number: the largest integer argument that is known not to exceed an explicit ``state_bytes``.
        recheck_at_ns: the log time at which such a limit needs its next check.
        bytes_per_call: how much the last checked call grew the state, beyond the size of its arguments.
        may_accelerate: whether that call added clearly more than the one that was checked before it.
        total_bytes: the estimated growth from all counted calls.
    """

    method: str
    names: MethodNames
    is_user_code: bool
    is_read: bool = False
    is_declared: bool = False
    calls: int = 0
    was_rolled_back: bool = False
    flagged_in_a_row: int = 0
    large_trials: int = 0
    is_on_trial: bool = False
    has_lost_trial: bool = False
    number: int = 0
    recheck_at_ns: int = 0
    bytes_per_call: int = 0
    may_accelerate: bool = False
    total_bytes: int = 0

    def __post_init__(self) -> None:
        self.is_user_code = self.is_user_code and bool(self.names)

    def count_call(self) -> None:
        """Count a call that the leader executes, or that a follower replays."""
        self.calls += 1
        self.total_bytes += self.bytes_per_call


class Attempt:
    """The leader's execution of one call. Each stage of `Executor.execute_first` adds what it finds.

    Attributes:
        actors: the actors that the command addresses.
        by_state: whether the call was known to be replicated by state before it ran.
        expects_state: whether the state after it will probably be logged. A single flagged call may be a rare branch.
        is_due: whether the call is its method's first, second, fourth and so on.
        is_sampled: whether it is due, and the leader checks it.
        must_try: whether the leader also makes its trial, whatever that costs.
        result: its packed result.
        effect: why it is unfit for replay; empty if nothing has shown that.
        outside_change: what it has changed outside the instance, with the remedy; empty if nothing.
        digest: returns the digest of the state after it, if a trial has cached that.
        clock_ns, other_results, has_dropped_inputs: as in `Execution`, where a check would overwrite them.
    """

    is_sampled = must_try = False
    outside_change = ""
    result: bytes
    effect: str
    clock_ns: int
    other_results: list[bytes]
    has_dropped_inputs: bool

    def __init__(self, info: MethodInfo, actors: Actors, command: Call, by_state: bool) -> None:
        self.info = info
        self.actors = actors
        self.command = command
        self.by_state = by_state
        self.expects_state = by_state or info.flagged_in_a_row > 1
        self.is_due = info.calls.bit_count() == 1
        self.digest: Callable[[], int] | None = None

    @property
    def may_be_tried(self) -> bool:
        """Whether a restore would replay the call, and the user's code might then do something else."""
        return self.info.is_user_code and not (self.by_state or self.info.is_read)

    @property
    def is_repeatable(self) -> bool:
        """Whether the call, which has run, has done nothing that a trial would do again."""
        return self.info.is_user_code and not (self.effect or self.has_dropped_inputs)


class Replaced(Exception):
    """The leader logs another command in place of a call. The call has not been executed, or has been rolled back.

    Attributes:
        error: what the caller gets, if the other command comes from `refusal`.
    """

    def __init__(self, method: str, arguments: bytes, error: BaseException | None = None) -> None:
        self.error = error
        self.method = method
        self.arguments = arguments


def refusal(error: BaseException) -> Replaced:
    """Return the replacement that gives ``error`` to the caller and changes nothing."""
    return Replaced(REFUSE, pack_refusal(error), error)


def refusal_after_io(error: BaseException) -> Replaced:
    """Return the refusal of a call that may have acted outside the actor before it was rolled back."""
    mention_io(error)
    return refusal(error)


def mention_io(error: BaseException) -> None:
    """Add to the error of a call that its rollback has left its I/O, which a retry would repeat."""
    reason = str(error).replace(NOT_EXECUTED, "was refused", 1)
    error.args = (f"{reason}; the call was rolled back, except for its I/O",)


def fatal_call_refusal(name: str, reason: str, is_pooled: bool = False) -> Replaced:
    """Return the replacement for a call that has repeatedly killed or hung the leader."""
    return refusal(fatal_call_error(name, reason, is_pooled))


def fatal_call_error(name: str, reason: str, is_pooled: bool) -> UsageError:
    """Return the error for a call that has repeatedly killed or hung the leader."""
    remedy = (
        "; the actor stays in its pool because it is used in transactions, so fix the method or raise call_deadline="
    )
    return UsageError(
        f"{name} was aborted and changed nothing, because it {reason}{remedy if is_pooled else ''}; "
        "any I/O that it did before that has happened"
    )


def describe_copying(method: str, size: int) -> str:
    """Return the cost of replicating a method by state, and the remedy."""
    return (
        f"each call of {method} pickles {size / 1e6:,.1f} MB of state, because it is replicated by state; to make it "
        "fast, move its I/O or its nondeterministic work into a @rayrdma.step"
    )


def describe_uncopyable(error: UsageError) -> str:
    """Return the warning for a state that an unchecked call has left unfit for pickling."""
    return (
        "a call has stored a value that cannot be pickled, so leaders may restart, and will then refuse writes until "
        f"actor.__ray_call__(setattr, <attribute>, None) or a method removes it: {error}"
    )


def not_executed(cls: type, method: str, error: UsageError) -> UsageError:
    """Return the error for a call that was rolled back because of ``error``."""
    return UsageError(f"{cls.__name__}.{method.removeprefix(OUTBOX_PREFIX)} {NOT_EXECUTED}, because {error}")


def still_uncopyable(cls: type, method: str, error: UsageError) -> StateNotCopyable:
    """Return the error for a call that has not repaired a state which could not be pickled before it either."""
    cause = UsageError(
        "an earlier call has stored a value that must first be removed, by a method or by "
        f"actor.__ray_call__(setattr, <attribute>, None): {error}"
    )
    return StateNotCopyable(str(not_executed(cls, method, cause)))
