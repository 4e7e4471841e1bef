"""Chooses how to end the coroutines that block a base (rule W4 in `machine`).

Rules:
    D6  An eviction never restarts a task that has made an outside call, sent a message or had an effect, by itself or
        through the tasks that it has created (see `restart_table`). Such a task fails: it is listed, and awaiting it
        raises `CallCancelled`. The exception is a periodic task, whose own function waits in an endless loop.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from rayrdma.framework.core.coroutines.call_table import CallOrigin
from rayrdma.framework.core.coroutines.endless import is_endless
from rayrdma.framework.core.coroutines.event_loop.origins import Origin
from rayrdma.framework.core.coroutines.event_loop.tasks import Task
from rayrdma.framework.core.coroutines.protocol import Tick
from rayrdma.framework.core.coroutines.scheduler import Scheduler
from rayrdma.framework.core.coroutines.validation import can_restart


def plan_eviction(
    value: Any, scheduler: Scheduler, blockers: Sequence[Task], rounds: int, must_abort: Callable[[Task], bool]
) -> Tick:
    """Return the tick that cancels the blocking calls of the actor ``value``, and restarts or fails its tasks.

    Args:
        rounds: how many evictions have just failed to allow a base. The next waiter for a lock may have become a
            blocker, so a further one includes all calls of the blockers' methods.
        must_abort: returns whether to cancel a task that could be restarted.
    """
    evicted = blockers
    if rounds:
        labels = {task.label for task in blockers}
        evicted = [family[0] for family in scheduler.roots().values() if family[0].label in labels]

    def is_periodic(task: Task) -> bool:
        if task.restarts:  # it may have left its loop to clean up, so the earlier eviction's decision stands
            return task.number not in scheduler.table.restarts.evicted
        return is_endless(task.coroutine)

    def is_restarted(task: Task) -> bool:
        if not isinstance(task.origin, Origin) or must_abort(task):
            return False
        has_acted = task.began is not None and task.number not in scheduler.table.restarts.repeatable
        if has_acted and not is_periodic(task):
            return False
        return can_restart(value, task) and not (task.gate is not None and task in blockers)

    restarted = [task for task in evicted if is_restarted(task) and task.gate is None]
    aborted = [task for task in evicted if not is_restarted(task)]
    guarded = [task for task in aborted if not isinstance(task.origin, CallOrigin)]
    guarded += [task for task in restarted if not is_periodic(task)]  # their cleanup may still act
    return Tick(abort=_numbers(aborted), restart=_numbers(restarted), guarded=_numbers(guarded))


def _numbers(tasks: list[Task]) -> list[int]:
    return [task.number for task in tasks]
