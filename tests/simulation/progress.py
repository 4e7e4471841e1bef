"""The checks of three properties about work that has been accepted.

* *Innocent work finishes.* Once the faults end, every workflow, task and timer that is not itself at fault has finished
  or is still running. `check_timers`, `check_workflows` and `check_step_answers` cover the rest of this property.
* *Nothing outlives whoever wanted it.* At rest, no step, call or thread is left that nobody can collect, and none
  starts later.
* *Healthy means working.* If a background task has died or work is stuck, the status and an alert say so, and
  `list_calls` lists it.
"""

import math
import re

from rayrdma.framework.core.inspection.records import FAILED
from tests.simulation.checks import Violation, positions, require
from tests.simulation.clients import MAY_MOVE
from tests.simulation.configuration import WAITING_LEDGER
from tests.simulation.trouble_actors import CRASH, GUILTY_FUNCTIONS, RAISE, task_name

OTHERS_FAULT = re.compile("the state would take|crashed its process")
"""The reasons that blame a shortage or a crash. Only the workflows in `GUILTY_FUNCTIONS` crash, and none is large."""
SLOWNESS = re.compile(r"takes [\d.]+ s|did not return within")
"""The reasons for which a slow actor is moved out of its pool."""


def check_innocent_work(history):
    """No shortage, guilty workflow, busy node or absent head ends or blocks work that has been accepted."""
    for failure in history.listed_calls:
        is_victim = failure.function not in GUILTY_FUNCTIONS and OTHERS_FAULT.search(failure.error)
        require(not is_victim or _was_killed_twice(history, failure.error), "innocent work has failed", failure)
    require(not history.closed_gates, "innocent work has failed: the background loop has ended", *history.listed_calls)
    cancelled = {call for kind, call, *_ in history.ledgers.get(WAITING_LEDGER, []) if kind == "gave up"}
    for task in history.of_kind("spawn"):
        require(task.id not in cancelled, "innocent work has failed: a background task was cancelled", task)
    for name, reason in history.moved.items():
        is_slow = name == MAY_MOVE and "slow" in history.configuration.features
        # A paused thread cannot be told from one that sleeps. The simulated stalls are sleeps.
        seems_slow = history.faults_during(("pause", "stalls"), 0.0, math.inf)
        require(is_slow or seems_slow or not SLOWNESS.search(reason), "innocent work was blamed as slow", name, reason)
    for stack in history.waits_for_head:
        raise Violation("innocent work waits for Ray's head", stack)


def _was_killed_twice(history, error):
    """Return whether the nemesis explains the blame for a crash. The framework cannot tell a kill from a crash."""
    kinds = ("kill", "kill_client") if "join" in history.configuration.features else ("kill",)
    return "crashed" in error and len(history.faults_during(kinds, 0.0, math.inf)) >= 2


def abandoned_work(history, status):
    """Return what is left of the troubles, all of which have crashed, timed out or been cancelled by now."""
    tasks = [name for name in (*status.tasks.calls, *status.tasks.background) if name in GUILTY_FUNCTIONS]
    steps = [name for name, count, _ in status.messages.receivers if count and "hang_in_" in name]
    return [*tasks, *steps, *history.ongoing()]


def check_nothing_starts_later(history):
    """Once nothing was left of the troubles, none starts again, not even after a restart."""
    for misdeed in history.misdeeds:
        require(misdeed.start <= history.rested_at, "abandoned work has started again", misdeed)


def dead_tasks(history):
    """Return the operations whose background tasks have raised an exception or crashed their process."""
    began = positions(history)
    return [each for each in history.of_kind("trouble") if began[each.id] and each.value.act in (CRASH, RAISE)]


def check_dead_tasks_are_reported(history):
    """The status and the metric of `RayrdmaWorkflowFailed` count each task that has died, and the listing has it."""
    dead = dead_tasks(history)
    listed = {call.name for call in history.listed_calls if call.state == FAILED}
    for operation in dead:
        require(task_name(operation.id) in listed, "unreported trouble: a dead task is not listed", operation)
    require(history.failed_tasks[WAITING_LEDGER] >= len(dead), "unreported trouble: the status omits a task", *dead)
    require(history.exported_failures >= len(dead), "unreported trouble: no alert for a dead task", *dead)


def check_stuck_work_is_reported(history):
    """The status, the metric of `RayrdmaBackgroundJobFails` and the listing all show a workflow that spins."""
    for inspection in history.incomplete_reports:
        raise Violation("unreported trouble: a workflow blocks the actor", inspection)
