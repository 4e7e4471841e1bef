"""Decides whether a new call must wait in its caller, because the actor's queue for ``max_concurrency`` is full.

Every queued call is a task in each replica and in each snapshot, so a long backlog is cheaper where it comes from.
What this module knows belongs to one leader, and is not replicated.
"""

from __future__ import annotations

from rayrdma.framework.core.coroutines.call_table import MAX_QUEUED_CALLS
from rayrdma.framework.core.coroutines.scheduler import Scheduler

MAX_STANDSTILL_NS = 60_000_000_000
"""How long callers are held back by a queue in which no call starts.

The running calls may wait for a later call of such a caller, or for its cancellation, which cannot overtake. The queue
then takes calls up to its own limit, and refuses the rest, so that this never ends in a deadlock.
"""


class BackPressure:
    """Watches the queues of one actor."""

    def __init__(self) -> None:
        self._heads: dict[str, tuple[object, int]] = {}  # by concurrency group: its first waiter, and since when

    def must_wait(self, scheduler: Scheduler, method: str, now_ns: int) -> bool:
        """Return whether the caller of a method has to send its call again later."""
        group = scheduler.group_of(method)
        queue = scheduler.queue_of(group)
        if group is None or 2 * len(queue) < MAX_QUEUED_CALLS:
            return False
        head, since_ns = self._heads.get(group, (None, 0))
        if head is not queue[0]:
            since_ns = now_ns
            self._heads[group] = queue[0], since_ns
        return now_ns < since_ns + MAX_STANDSTILL_NS
