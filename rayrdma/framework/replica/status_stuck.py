"""Decides whether a leader's work is stuck: a method blocks all calls, or the event loop's timers do not fire.

Nothing here takes the replica's lock, which that method holds. A follower is never stuck, because no caller waits for
it.
"""

from __future__ import annotations

from rayrdma.framework.core.coroutines.machine import CoroutineMachine
from rayrdma.framework.core.coroutines.scheduler import Scheduler
from rayrdma.framework.core.inspection.calls import list_while_blocked
from rayrdma.framework.core.inspection.records import CallInfo
from rayrdma.framework.replica.status_parts import describe_running_method, running_method
from rayrdma.framework.replica.supervisor import ReplicaSupervisor

STUCK_AFTER_S = 5.0
"""Work counts as stuck once it has waited this long. That is also when `list_calls` stops waiting, by default."""
STUCK_JOB = "running calls and tasks"
"""The name under which `Status.failures` lists stuck work."""


def describe_stuck_work(supervisor: ReplicaSupervisor) -> str:
    """Return what is stuck and what to do about it, or an empty string if nothing is."""
    if not supervisor.is_leader:
        return ""
    scheduler = _scheduler_of(supervisor)
    if _is_blocked(supervisor) and (method := describe_running_method(supervisor.thread)):
        is_task = scheduler is not None and scheduler.loop.current is not None
        remedy = "rayrdma calls shows its id for rayrdma cancel" if is_task else "move slow work into a Ray task"
        return f"{method}, for more than {STUCK_AFTER_S:g} s; {remedy}"
    return "" if scheduler is None else _describe_late_timers(supervisor, scheduler)


def blocked_calls(supervisor: ReplicaSupervisor, retained: int) -> list[CallInfo]:
    """Return the result of `list_calls` if an async method or a task blocks this leader; otherwise an empty list."""
    scheduler = _scheduler_of(supervisor)
    if scheduler is None or not (supervisor.is_leader and _is_blocked(supervisor)):
        return []
    task = scheduler.loop.current
    frame = running_method(supervisor.thread)
    if task is None or frame is None:
        return []
    try:
        calls = list_while_blocked(scheduler, task, frame, retained)
    except (RuntimeError, AssertionError):  # the task has continued, and the tables have changed while they were read
        return []
    return calls if scheduler.loop.current is task else []


def _scheduler_of(supervisor: ReplicaSupervisor) -> Scheduler | None:
    machine = supervisor.incarnation.machine
    return machine.scheduler if isinstance(machine, CoroutineMachine) else None


def _is_blocked(supervisor: ReplicaSupervisor) -> bool:
    return supervisor.incarnation.clock.unresponsive_ns() >= STUCK_AFTER_S * 1e9


def _describe_late_timers(supervisor: ReplicaSupervisor, scheduler: Scheduler) -> str:
    due_before = supervisor.incarnation.clock.peek() / 1e9 - STUCK_AFTER_S
    late = [timer for timer in scheduler.loop.timers.copy().values() if timer.when() < due_before]
    if not late:
        return ""
    owner = scheduler.loop.tasks.get(min(late, key=lambda timer: timer.when()).owner)
    name = "a callback" if owner is None else owner.label
    return (
        f"{name} should have continued more than {STUCK_AFTER_S:g} s ago (late timers: {len(late):,}); "
        "compare the state's size with its limit, and see the actor's log"
    )
