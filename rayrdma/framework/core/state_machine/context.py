"""The context of a running replicated method: deterministic time and random numbers, and guards against side effects.

Every replica executes every command, and a restore executes it again. A method therefore takes time and random numbers
from the log, and must not call other actors directly. Outside a replicated method, `now` and `random` use the system's
clock and generator, so that a class can be unit-tested without a cluster.
"""

from __future__ import annotations

from contextvars import ContextVar
from random import Random
from time import time
from typing import Any, Protocol

from rayrdma.framework.core.consensus.interface import READ_MOMENT, Moment
from rayrdma.framework.core.serde.references import RUNNING_METHOD
from rayrdma.framework.core.state_machine.execution import Execution
from rayrdma.framework.core.state_machine.outbox import MAX_PENDING_MESSAGES, Outbox
from rayrdma.framework.core.state_machine.outbox_records import Outgoing
from rayrdma.framework.earlier import rules
from rayrdma.model.errors import UsageError


class MethodContext(Protocol):
    """The part of a state machine that its running method can reach through `now`, `random` and ``rayrdma.send``.

    Attributes:
        value: the instance of the user's class.
        moment: the running command's log timestamp and seed, or `READ_MOMENT` during a read.
        execution: what the running call has done so far, and whether it is a replay.
        outbox: the actor's outbox.
        pending_at_start: the number of messages that were in the outbox when the method started.
        outgoing: the messages that the method has sent or cancelled so far. They reach the outbox when it ends.
        generator: the generator that `random` returned last; None if there is none yet.
        seeded_at: the moment that ``generator`` was seeded from.
        is_own_copy: whether the instance was loaded here and has not been logged since. Another replica's may then
            still share a part with a global, which loading has copied.
    """

    value: Any
    moment: Moment
    execution: Execution
    outbox: Outbox
    pending_at_start: int
    outgoing: list[Outgoing]
    generator: Random | None
    seeded_at: Moment | None
    is_own_copy: bool

    def call_pool_member(self, name: str, actor_id: str, method: str, arguments: bytes) -> bytes:
        """Call another actor of the same pool, given its full name and actor id, and return the packed result."""


_CONTEXT: ContextVar[MethodContext] = RUNNING_METHOD
"""The context of the replicated method that this thread is running. Unset outside of such a method."""
_SYSTEM_RANDOM = Random()

# Every command calls the next functions, so for speed they are bound methods of `_CONTEXT` and not wrappers.
enter_context = _CONTEXT.set
"""Mark this thread as running a replicated method in the given context. Return a token for `leave_context`."""
leave_context = _CONTEXT.reset
"""Restore the context that was current before the `enter_context` call that returned the token."""
current_context = _CONTEXT.get
"""Return the context of the replicated method that this thread is running, or else the argument."""


def forget_context() -> None:
    """Mark this thread as running no replicated method any more. Only a process that a method has forked does that."""
    _CONTEXT.set(None)  # type: ignore[arg-type]


def command_context(what: str) -> MethodContext | None:
    """Return the context of the running command, or None outside a replicated method.

    Args:
        what: the function that needs the context, such as ``"now()"``, for the error message.

    Raises:
        UsageError: the running method is read-only, so it has no log timestamp.
    """
    context = _CONTEXT.get(None)
    if context is not None and context.moment is READ_MOMENT:
        raise UsageError(f"a read-only method cannot call {what}; remove @rayrdma.read from the method")
    return context


def now() -> float:
    """Return seconds since 1970: the log time inside a replicated method, and `time.time` elsewhere.

    Log time is equal on all replicas and never decreases. It follows a step of the wall clock only gradually.

    Raises:
        UsageError: called from a read-only method. Reads are not logged, so they have no log time.
    """
    return time() if (context := command_context("now()")) is None else context.moment.time_ns / 1e9


def lease_seconds_left(until: float, seconds: float) -> float:
    """Return the seconds left of a lease that was granted or last renewed with ``until = now() + seconds``.

    The lease has expired if the result is not positive. Outages since the renewal, in which the actor could not serve
    calls, do not count against the lease.

    Raises:
        UsageError: called from a read-only method. Reads are not logged, so they have no log time.
    """
    context = command_context("now()")
    return until - time() if context is None else context.moment.lease_seconds_left(until, seconds)


def random() -> Random:
    """Return a random number generator, for use as in ``random().choice(names)``.

    Inside a replicated method it is seeded from the log, so all replicas draw the same numbers.

    Raises:
        UsageError: called from a read-only method. Reads are not logged, so they have no seed.
    """
    if (context := command_context("random()")) is None:
        return _SYSTEM_RANDOM
    moment = context.moment
    if context.generator is None or context.seeded_at != moment:  # commands with equal moments continue one sequence
        context.seeded_at = moment
        # Stored batches are replayed with this seed, so its text must never change.
        context.generator = Random(f"Moment(time_ns={moment.time_ns}, seed={moment.seed})")
    return context.generator


def in_replicated_method() -> bool:
    """Return whether this thread is running a replicated method."""
    return _CONTEXT.get(None) is not None


def next_message_name(context: MethodContext) -> str:
    """Return the name for the next entry of ``outgoing``. It is equal in every replay."""
    return f"{context.moment.time_ns:016x}-{context.moment.seed:020x}-{len(context.outgoing):05x}"


def time_of_message_ns(name: str) -> int:
    """Return the log time in a result of `next_message_name`."""
    return int(name.partition("-")[0], 16)


def check_outbox_capacity(context: MethodContext, settled: int = 0) -> None:
    """Raise UsageError unless the outbox can take another message. ``settled`` entries of ``outgoing`` are gone."""
    if context.pending_at_start + len(context.outgoing) - settled >= MAX_PENDING_MESSAGES:
        raise UsageError(
            f"this actor already has {MAX_PENDING_MESSAGES:,} pending messages. "
            "Run `rayrdma status` to see which receiver is behind."
        )


def call_within_pool(name: str, actor_id: str, method: str, arguments: bytes) -> bytes:
    """Call another actor from the running replicated method, and return the packed result.

    Both actors must be in the same pool (``pool=``), so that they share one log.

    Args:
        name: the called actor's full name.
        actor_id: the called actor's id; empty if it is a stand-alone actor.

    Raises:
        UsageError: the two actors are not in the same pool.
    """
    return _CONTEXT.get().call_pool_member(name, actor_id, method, arguments)


def forbid_call_in_method(what: str = "replicated actors") -> None:
    """Raise UsageError if called inside a replicated method, because every replica would repeat the method's calls.

    Args:
        what: the target of the forbidden call, such as ``"Ray"``, for the error message.
    """
    if (context := _CONTEXT.get(None)) is not None:
        raise forbidden_call_error(context, what)


def forbid_in_method(what: str) -> None:
    """Raise UsageError inside a replicated method, for an operation that is not allowed even within a pool.

    Args:
        what: the operation as a verb phrase, for the error message.
    """
    if (context := _CONTEXT.get(None)) is not None:
        raise UsageError(f"a method of {type(context.value).__name__} cannot {what}; do that in the caller instead")


def forbidden_call_error(context: MethodContext, what: str) -> UsageError:
    """Return the error for a replicated method that makes a call directly instead of sending a message.

    Args:
        what: the target of the forbidden call, such as ``"Ray"``.
    """
    format = context.moment.format
    without_steps = "return a value and let the caller make the call"
    remedy = "other.method.remote(...)" if rules.OUTSIDE_CALLS.holds_for(format) else "rayrdma.send(other.method, ...)"
    other = "a @rayrdma.step" if rules.STEP_ADVICE.holds_for(format) else without_steps
    return UsageError(
        f"a method of {type(context.value).__name__} cannot call {what}, because every replica would repeat the call; "
        f"use {remedy}, or {other}"
    )
