"""How long a replica sleeps before it polls the log again. A request or a change of leader wakes it at once."""

from __future__ import annotations

MIN_FOLLOWER_POLL_S = 0.01
"""The shortest interval. Applying many slots at once costs little more than applying one."""
BUSY_FOLLOWER_POLL_S = 0.08
"""The longest interval while the log is changing."""
MAX_FOLLOWER_POLL_S = 1.0
"""The longest interval otherwise."""
NEW_LEADER_POLL_S, NEW_LEADER_PERIOD_S = 0.002, 0.25
"""The interval for this long after a change of leader, whose callers may wait for a follower's verdict (E9)."""
WORK_PER_POLL_S = 0.002
"""How much CPU time a poll should be worth. A new leader has about that much to catch up on."""


def next_poll_interval(interval_s: float, *, has_changed: bool, work_s: float, is_awaited: bool) -> float:
    """Return the next interval, given the previous one.

    A poll has a fixed cost. If each call paid for one on each follower, a dozen busy logs would fill two cores.

    Args:
        has_changed: whether the log was written to during that interval.
        work_s: the CPU time of the poll that followed.
        is_awaited: whether callers wait for this replica to see each slot.
    """
    if not has_changed:
        return min(2 * interval_s, MAX_FOLLOWER_POLL_S)
    # After a quiet period, the rate of calls is unknown, and a high one would soon wrap the log's ring.
    if is_awaited or interval_s > 2 * BUSY_FOLLOWER_POLL_S:
        return MIN_FOLLOWER_POLL_S
    factor = WORK_PER_POLL_S / max(work_s, WORK_PER_POLL_S / 2)
    return min(max(factor * interval_s, MIN_FOLLOWER_POLL_S), BUSY_FOLLOWER_POLL_S)
