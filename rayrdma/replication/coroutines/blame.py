"""Names the task whose code is running, so that a crash or a hang ends that task and no other (rule W7 in `machine`).

One command may resume a thousand tasks, and the next leader may resume them in other commands. Blame therefore goes to
the task, whose number is the same on every replica.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from rayrdma.replication.coroutines.by_id import task_with_id
from rayrdma.replication.coroutines.call_table import CallOrigin
from rayrdma.replication.coroutines.event_loop.tasks import Task, state_of
from rayrdma.replication.coroutines.muting import CALLBACKS, with_kept_cleanup
from rayrdma.replication.coroutines.protocol import Tick
from rayrdma.replication.coroutines.scheduler import Scheduler
from rayrdma.replication.state_machine.execution import Execution


class Verdict(NamedTuple):
    """The decision that a task must be ended before it runs again.

    Attributes:
        task: the task's number.
        reason: why, as a clause that follows "because".
        is_cleanup: whether the task was at fault after it had been cancelled, so that it must be closed.
        cancelled_id: the id that an operator has named: the task's own, or its call's. Empty if there was no request.
        muted: the numbers of the tasks to mute in the tick that ends this one (see `muting`).
    """

    task: int
    reason: str
    is_cleanup: bool = False
    cancelled_id: str = ""
    muted: frozenset[int] = frozenset()


class StepMarker:
    """Marks each step of one command, while the leader executes it for the first time.

    Args:
        mark: has the parameters of `ExecutionMarkers.set_task`.
        is_tick: whether to look for a change outside the instance after each step.
    Attributes:
        stepped: the numbers of the tasks that have taken a step, and are older than the command.
        acted: the numbers of the tasks that answer for the steps with an outside effect, in order.
        culprit: the number of the task that answers for such a change, `CALLBACKS`, or None if there is no change.
    """

    def __init__(
        self, scheduler: Scheduler, execution: Execution, mark: Callable[[int, bool, str], None], is_tick: bool
    ) -> None:
        self._scheduler, self._execution = scheduler, execution
        self._is_tick = is_tick
        self._mark = mark
        self._first_new = scheduler.loop.next_number
        self._creators: dict[int, int] = {}  # who answers for each task that this command has created
        self._blamed = 0
        self.stepped: list[int] = []
        self.acted: list[int] = []
        self.culprit: int | None = None
        self._earlier_effect = ""

    def before_step(self, task: Task) -> None:
        """Mark the task that answers for a step."""
        scheduler = self._scheduler
        state = state_of(task)
        # The next leader does not have a task that this command has created. A closed task cannot be ended any further.
        is_known = state.number < self._first_new and not state.is_doomed
        if is_known:
            self._blamed = state.number
            self.stepped.append(state.number)
        else:
            self._blamed = self._creators.get(state.number, 0)
        workflow = _workflow_of(scheduler, task if is_known else scheduler.loop.tasks.get(self._blamed, task))
        aborted = scheduler.table.aborted
        self._mark(self._blamed, self._blamed in aborted or workflow.number in aborted, scheduler.id_of(workflow))
        if self._is_tick:  # only the first effect is recorded, so this lets the step record its own
            self._earlier_effect, self._execution.effect = self._execution.effect, ""

    def after_step(self, children: list[int]) -> None:
        """Clear the mark, and record who answers for the step's effects and for the tasks that it has created."""
        self._mark(0, False, "")
        if self._is_tick:
            if self._execution.effect and self._blamed:
                self.acted.append(self._blamed)
            self._execution.effect = self._earlier_effect or self._execution.effect
        if children:
            self._creators |= dict.fromkeys(children, self._blamed)

    def check_refusal(self, is_task: bool) -> None:
        """Set `culprit` if the step or the callback that has just run has changed something outside the instance."""
        if self._is_tick and self._scheduler.has_changed_outside():
            self.culprit = self._blamed if is_task else CALLBACKS


def ending_tick(scheduler: Scheduler, verdict: Verdict) -> Tick | None:
    """Return the tick that executes a verdict, or None if the task has ended."""
    task = scheduler.loop.tasks.get(verdict.task)
    if task is None:
        return None
    ended = [task]
    reason = with_kept_cleanup(verdict.reason) if verdict.muted else verdict.reason
    if verdict.is_cleanup:  # only a root can be closed
        ended += [family[0] for family in scheduler.roots().values() if task in family[1:]]
    elif verdict.cancelled_id:
        named = task_with_id(scheduler, verdict.cancelled_id)
        if named is None or named is task:
            return Tick(cancel_id=scheduler.id_of(task))
        # The operator has named the call, which may not even await this task. If it does, an error from the task would
        # turn the call's cancellation into a failure.
        return Tick(abort=[task.number, named.number], reason=reason)
    # Whoever awaits a guarded task gets the reason as an error. A task group would ignore a plain cancellation.
    guarded = [each.number for each in ended if not isinstance(each.origin, CallOrigin)]
    return Tick(abort=[each.number for each in ended], guarded=guarded, force=verdict.is_cleanup, reason=reason)


def _workflow_of(scheduler: Scheduler, task: Task) -> Task:
    """Return the unfinished call from which a task descends, or else the task itself."""
    return scheduler.calls.get(state_of(task).ticket, task)
