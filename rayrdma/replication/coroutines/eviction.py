"""Chooses how to end the coroutines that block a base (rule W4 in `machine`)."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from rayrdma.replication.coroutines.protocol import Tick
from rayrdma.replication.coroutines.scheduler import Scheduler
from rayrdma.replication.coroutines.validation import can_restart
from rayrdma.replication.event_loop.origins import Origin
from rayrdma.replication.event_loop.tasks import Task


def plan_eviction(
    value: Any, scheduler: Scheduler, blockers: Sequence[Task], rounds: int, must_abort: Callable[[Task], bool]
) -> Tick:
    """Return the tick that cancels the blocking calls of the actor ``value``, and restarts its blocking tasks.

    Args:
        rounds: how many evictions have just failed to allow a base. The next waiter for a lock may have become a
            blocker, so a further one includes all calls of the blockers' methods.
        must_abort: returns whether to cancel a task that could be restarted.
    """
    evicted = blockers
    if rounds:
        labels = {task.label for task in blockers}
        evicted = [family[0] for family in scheduler.roots().values() if family[0].label in labels]

    def is_restarted(task: Task) -> bool:
        if not isinstance(task.origin, Origin) or must_abort(task):
            return False
        return can_restart(value, task) and not (task.gate is not None and task in blockers)

    restarted = [task.number for task in evicted if is_restarted(task) and task.gate is None]
    aborted = [task.number for task in evicted if not is_restarted(task)]
    return Tick(abort=aborted, restart=restarted)
