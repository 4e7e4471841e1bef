"""Decides which calls a leader checks to enforce a size limit, and which reads get a dry run.

To *check* a call is to pickle its actor before and after it (see `savepoint`). That takes time in proportion to the
state. Besides the calls chosen here, the leader checks those that `Executor` samples or replicates by state.
"""

from __future__ import annotations

from rayrdma.replication.consensus.interface import Call
from rayrdma.replication.executor.budget import OVERHEAD_NS, TIME_DIVISOR
from rayrdma.replication.executor.commands import COSTLY_CHECK_BYTES, MethodInfo
from rayrdma.replication.serde.calls import NO_ARGUMENTS, error_in, largest_number
from rayrdma.replication.state_machine.unit import PICKLE_NS_PER_BYTE

SIZE_MARGIN_BYTES = 1536
"""A call that may bring the state this close to its limit is checked."""
CHEAP_CHECK_BYTES = 1 << 16
"""The cost below which a read gets further dry runs after its first."""


def may_multiply(info: MethodInfo, size: int, cost: int) -> bool:
    """Return whether a method has added much, compared with what was there, given the state's size and `copy_cost`."""
    return 4 * info.bytes_per_call > (info.total_bytes if cost < COSTLY_CHECK_BYTES else size)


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
    info.bytes_per_call = max(1, growth_bytes - len(arguments) + len(NO_ARGUMENTS))
    if not error_in(result):  # a call that has rejected its number says nothing about smaller ones
        info.number = max(info.number, 2 * largest_number(arguments))


def needs_dry_run(calls: int, cost: int) -> bool:
    """Return whether to try a read on a copy first, given how often it has been called, including this time.

    A method may change the state only sometimes, so a cheap dry run is repeated whenever that count has doubled.
    """
    return calls.bit_count() <= 1 and cost < (COSTLY_CHECK_BYTES if calls == 1 else CHEAP_CHECK_BYTES)
