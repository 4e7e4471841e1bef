"""Decides which states are cheap enough for samples, and which calls a leader checks to enforce a size limit.

To *check* a call is to pickle its actor before and after it (see `savepoint`). That takes time in proportion to the
state. Besides the calls chosen here, the leader checks those that `Executor` samples or replicates by state.

A state's *cost* is its size, plus 256 bytes per instance or message and 64 per container. A cheap state also has few
waiting workflows. A pool counts the calls to one class together, and a new leader continues the counts.
"""

from __future__ import annotations

from rayrdma.framework.core.consensus.interface import Call
from rayrdma.framework.core.executor.budget import OVERHEAD_NS, TIME_DIVISOR
from rayrdma.framework.core.executor.commands import COSTLY_CHECK_BYTES, MethodInfo
from rayrdma.framework.core.serde.calls import NO_ARGUMENTS, error_in, largest_number
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.background_copy import INSTANCE_COST_BYTES, is_slow_to_check
from rayrdma.framework.core.state_machine.unit import PICKLE_NS_PER_BYTE

SIZE_MARGIN_BYTES = 1536
"""A call that may bring the state this close to its limit is checked."""
CHEAP_CHECK_BYTES = 1 << 18
"""The cost below which callers wait for a sample, a dry run or a digest. Each then takes a few milliseconds."""


def is_cheap(actor: ActorMachine) -> bool:
    """Return whether an actor costs less than `CHEAP_CHECK_BYTES`. That is measured, up to this limit."""
    max_bytes = CHEAP_CHECK_BYTES - INSTANCE_COST_BYTES * actor.outbox.pending_count
    return max_bytes > 0 and not is_slow_to_check(actor.value, max_bytes)


def may_multiply(info: MethodInfo, size: int, cost: int) -> bool:
    """Return whether a method has added much, compared with what was there, given the state's size and `copy_cost`."""
    if cost < CHEAP_CHECK_BYTES:
        return 4 * info.bytes_per_call > info.total_bytes
    # Steady growth needs no costly check, because the estimate of the size follows it.
    return info.may_accelerate and 4 * info.bytes_per_call > size


def may_reach(info: MethodInfo, arguments: bytes, size: int, limit: int) -> bool:
    """Return whether a call that adds as much as its method's last checked one may bring a state to its limit."""
    return size + len(arguments) + info.bytes_per_call + SIZE_MARGIN_BYTES > limit


def may_jump_past(info: MethodInfo, command: Call, size: int, cost: int, limit: int) -> bool:
    """Return whether to check a call because its actor has an explicit ``state_bytes``, which one call may exceed."""
    _, arguments, moment = command
    if cost < COSTLY_CHECK_BYTES and moment.time_ns >= info.recheck_at_ns:
        # This takes the same share of the time as a budget, but no other method or actor can use it up.
        work_ns = OVERHEAD_NS + 4 * cost * PICKLE_NS_PER_BYTE  # two pickles and two loads
        info.recheck_at_ns = moment.time_ns + work_ns * TIME_DIVISOR
        return True
    number = largest_number(arguments)  # as in allocate(n)
    return number > info.number and (size < COSTLY_CHECK_BYTES or size + number > limit)


def record_check(info: MethodInfo, arguments: bytes, result: bytes, growth_bytes: int) -> None:
    """Record that a call has passed its check, and how much it has grown the state."""
    # Assume at least 1 byte, because a method that doubles the state adds nothing while the state is empty.
    added_bytes = max(1, growth_bytes - len(arguments) + len(NO_ARGUMENTS))
    # One call shows no trend, so a second is checked only after a large first one.
    info.may_accelerate = 4 * added_bytes > (5 * info.bytes_per_call or 4 * CHEAP_CHECK_BYTES)
    info.bytes_per_call = added_bytes
    if not error_in(result):  # a call that has rejected its number says nothing about smaller ones
        info.number = max(info.number, 2 * largest_number(arguments))
