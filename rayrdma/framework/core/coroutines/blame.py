"""Names the task whose code is running, so that a crash or a hang ends that task and no other (rule W7 in `machine`).

One command may resume a thousand tasks, and the next leader may resume them in other commands. Blame therefore goes to
the task, whose number is the same on every replica.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from rayrdma.framework.core.coroutines.by_id import task_with_id
from rayrdma.framework.core.coroutines.call_table import CallOrigin
from rayrdma.framework.core.coroutines.callbacks import SKIPPED, Callback, describe, find_spent
from rayrdma.framework.core.coroutines.event_loop.tasks import Task, state_of
from rayrdma.framework.core.coroutines.muting import with_kept_cleanup
from rayrdma.framework.core.coroutines.protocol import CallCancelled, Tick
from rayrdma.framework.core.coroutines.scheduler import Scheduler
from rayrdma.framework.core.state_machine.execution import Execution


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


class Steps(NamedTuple):
    """What has run in a command. It outlives the command's rollback.

    Attributes:
        stepped: the numbers of the tasks that have taken a step, and are older than the command.
        acted: the numbers of the tasks that answer for the steps with an outside effect, in order.
        culprit: the task that answers for a change outside the instance, or else the callback; None without a change.
        spent: the callbacks that must not run again if the command is refused.
    """

    stepped: tuple[int, ...] = ()
    acted: tuple[int, ...] = ()
    culprit: int | Callback | None = None
    spent: tuple[Callback, ...] = ()


class StepMarker:
    """Marks each step of one command, while the leader executes it for the first time.

    Args:
        mark: has the parameters of `ExecutionMarkers.set_task`.
        resumes_work: whether the command only resumes accepted work, so that no caller answers for its refusal.
            Then each step is checked for effects, and for changes outside the instance.
        spent: the callbacks to skip, each with the refusal of the command in which it has run.
    Attributes:
        skipped: those of them that were due.
    """

    def __init__(
        self,
        scheduler: Scheduler,
        execution: Execution,
        mark: Callable[[int, bool, str], None],
        resumes_work: bool,
        spent: dict[Callback, str],
    ) -> None:
        self._scheduler, self._execution = scheduler, execution
        self._resumes_work = resumes_work
        self._mark = mark
        self._spent = spent
        self._first_new = scheduler.loop.next_number
        self._creators: dict[int, int | Callback] = {}  # who answers for each task that this command has created
        self._triggers: dict[int, tuple[int | Callback, int]] = {}  # `_blamed` and `_workflow`, by a handle's id
        self._blamed: int | Callback = 0
        self._workflow = 0
        self._calls: set[int] = set()  # the numbers of the workflows so far that are calls
        self._stepped: list[int] = []
        self._acted: list[int] = []
        self._callbacks: list[Callback] = []  # those that have had an effect, or have made such a change
        self.culprit: int | Callback | None = None
        self.skipped: list[Callback] = []
        self._earlier_effect = ""

    def steps(self) -> Steps:
        """Return what has run."""
        return Steps(tuple(self._stepped), tuple(self._acted), self.culprit, (*self._callbacks, *self.skipped))

    def before_step(self, task: Task) -> None:
        """Mark the task that answers for a step."""
        scheduler = self._scheduler
        state = state_of(task)
        # The next leader does not have a task that this command has created. A closed task cannot be ended any further.
        if state.number < self._first_new and not state.is_doomed:
            self._blamed = number = state.number
            self._stepped.append(number)
        else:
            self._blamed = self._creators.get(state.number, 0)
            number = self._blamed if isinstance(self._blamed, int) else 0
            task = scheduler.loop.tasks.get(number, task)
        workflow = _workflow_of(scheduler, task)
        self._workflow = workflow.number if workflow.number < self._first_new else 0
        aborted = scheduler.table.aborted
        self._mark(number, number in aborted or workflow.number in aborted, scheduler.id_of(workflow))
        if self._resumes_work:
            self._hide_effect()
            if isinstance(workflow.origin, CallOrigin):
                self._calls.add(workflow.number)

    def after_step(self, children: list[int]) -> None:
        """Clear the mark, and record who answers for the step's effects and for the tasks that it has created."""
        self._mark(0, False, "")
        if self._resumes_work:
            self._blame_effect()
        if children:
            self._creators |= dict.fromkeys(children, self._blamed)

    def on_callback(self, handle: Any) -> None:
        """Record what has made a callback due."""
        self._triggers[id(handle)] = self._blamed, self._workflow

    def run_callback(self, handle: Any) -> None:
        """Run a callback, unless it would repeat what it has done in a refused command."""
        scheduler = self._scheduler
        trigger, self._workflow = self._triggers.pop(id(handle), (0, 0))
        if not (self._resumes_work or self._spent):
            return scheduler.loop.run_callback(handle)
        callback = self._blamed = describe(handle, trigger, self._workflow)
        if (spent := find_spent(handle, callback, self._spent)) is not None:
            self.skipped.append(spent)
            self._execution.effect = self._execution.effect or SKIPPED  # a replay would run it
            reason = f"{callback.name} is not run again, because {self._spent[spent]}"
            return scheduler.on_callback_error(CallCancelled(reason))
        first_new = scheduler.loop.next_number
        self._hide_effect()
        try:
            scheduler.loop.run_callback(handle)
        finally:
            self._blame_effect()
        self._creators |= dict.fromkeys(range(first_new, scheduler.loop.next_number), callback)
        return None

    def _hide_effect(self) -> None:
        """Let the next step or callback record its own effect. Otherwise only a command's first one is recorded."""
        self._earlier_effect, self._execution.effect = self._execution.effect, ""

    def _blame_effect(self) -> None:
        if self._execution.effect and self._resumes_work and (number := self._accuse()):
            self._acted.append(number)
        self._execution.effect = self._earlier_effect or self._execution.effect

    def _accuse(self) -> int:
        """Return the number of the task that must end if what has just run is rolled back; 0 if there is none."""
        if isinstance(self._blamed, int):
            return self._blamed
        self._callbacks.append(self._blamed)
        # A call may wait for the callback, and must not end as if that had run. A background task often serves many.
        return self._workflow if self._workflow in self._calls else 0

    def check_refusal(self) -> None:
        """Set `culprit` if the step or the callback that has just run has changed something outside the instance."""
        if self._resumes_work:
            self._hide_effect()  # the check runs the finalizers that the step has left in cycles
            has_changed = self._scheduler.has_changed_outside()
            self._blame_effect()
            if has_changed:
                self.culprit = self._accuse() or self._blamed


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
