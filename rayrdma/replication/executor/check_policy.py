"""Decides which calls a leader checks, and whether a checked call may be logged. It serves every kind of actor.

To *check* a call is to pickle its actor before and after it. A call that fails its check is rolled back to the first
pickle. That takes time in proportion to the state, so only a sample of the calls is checked. The sample depends on the
calls, their log timestamps and the state's size at its latest copy.
"""

from __future__ import annotations

from enum import Enum, auto

from rayrdma.replication.consensus.interface import REFUSE, Call, StateTooLarge
from rayrdma.replication.executor.commands import COSTLY_CHECK_BYTES, MethodInfo, Replaced, refusal
from rayrdma.replication.serde.calls import NO_ARGUMENTS, error_in, largest_number, pack, raised_in

MIN_RECHECK_NS = 250_000_000
RECHECK_NS_PER_BYTE = 16_000
"""A method is checked again after this much log time per byte of its actor's `copy_cost`, or after the minimum."""
SIZE_MARGIN_BYTES = 1536
"""A call that may bring the state this close to its limit is checked."""
CHEAP_CHECK_BYTES = 1 << 16
"""The cost below which a read gets further dry runs after its first."""


class Decision(Enum):
    """What the leader does before a call."""

    SKIP = auto()
    MEASURE = auto()
    """The call may reach the limit, by an estimate of the size. Check it, unless a measurement rules that out."""
    CHECK = auto()


SKIP, MEASURE, CHECK = Decision


def decide(info: MethodInfo, command: Call, size: int, cost: int, limit: int, max_sampled_bytes: int) -> Decision:
    """Return what to do before a call, which `MethodInfo.count_call` has counted.

    Args:
        size: the estimated size of the actor's state, in bytes.
        cost: the state's estimated `copy_cost`.
        limit: the size that the state must not exceed.
        max_sampled_bytes: the size from which a call is checked only to enforce that limit.
    """
    _, arguments, moment = command
    is_cheap = cost < COSTLY_CHECK_BYTES
    # A method that has added much, compared with what was there, may multiply the state with each call.
    if 4 * info.bytes_per_call > (info.total_bytes if is_cheap else size):
        return CHECK
    if is_cheap and (moment.time_ns >= info.recheck_at_ns or info.calls.bit_count() <= 1):
        return CHECK
    number = largest_number(arguments)
    is_new_number = number > info.number  # it might be a size to allocate
    if size < max_sampled_bytes:
        if info.calls == 1:
            return CHECK
        if is_new_number and (is_cheap or not _is_rising_key(info, number, size, limit)):
            return CHECK
    if size + len(arguments) + info.bytes_per_call + (number if is_new_number else 0) + SIZE_MARGIN_BYTES > limit:
        return MEASURE
    if is_new_number:
        info.number = 2 * number
    return SKIP


def _is_rising_key(info: MethodInfo, number: int, size: int, limit: int) -> bool:
    """Return whether a larger number is no reason for a costly check, because a smaller one has allocated little."""
    return 8 * info.bytes_per_call < info.number and number <= size and size + number * info.bytes_per_call <= limit


def require_capacity(result: bytes, size_before: int, size_after: int, limit: int) -> None:
    """Raise `Replaced` if a checked call has run out of memory, or has grown its state beyond the limit."""
    if raised_in(result, MemoryError):  # the call might succeed on a follower with more memory
        raise Replaced(REFUSE, pack((result,)))
    if size_after > max(size_before, limit):
        raise refusal(StateTooLarge(size_after, limit))


def record_check(info: MethodInfo, command: Call, result: bytes, growth_bytes: int, cost: int) -> None:
    """Record that a call has passed its check, how much it has grown the state, and the new state's `copy_cost`."""
    _, arguments, moment = command
    # Assume at least 1 byte, because a method that doubles the state adds nothing while the state is empty.
    info.bytes_per_call = max(1, growth_bytes - len(arguments) + len(NO_ARGUMENTS))
    if not error_in(result):  # a call that has rejected its number says nothing about smaller ones
        info.number = max(info.number, 2 * largest_number(arguments))
    if moment.time_ns >= info.recheck_at_ns:
        info.recheck_at_ns = moment.time_ns + max(MIN_RECHECK_NS, RECHECK_NS_PER_BYTE * cost)


def needs_dry_run(calls: int, cost: int) -> bool:
    """Return whether to try a read on a copy first, given how often it has been called, including this time.

    A method may change the state only sometimes, so a cheap dry run is repeated whenever that count has doubled.
    """
    return calls.bit_count() <= 1 and cost < (COSTLY_CHECK_BYTES if calls == 1 else CHEAP_CHECK_BYTES)
