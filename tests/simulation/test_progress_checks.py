"""The checks of innocent, abandoned and unreported work accept a correct history, and reject a wrong one."""

from types import SimpleNamespace

import pytest

from rayrdma import CallInfo
from rayrdma.framework.spec.status import MailStatus, TaskStatus
from tests.simulation import progress
from tests.simulation.history import Fault
from tests.simulation.test_checks import Story
from tests.simulation.trouble_actors import CRASH, HANG, Trouble, task_name
from tests.simulation.troubles import Misdeed, Report

CRASHED = "was cancelled, because it crashed its process twice"


class Troubled(Story):
    def accepted(self):
        progress.check_innocent_work(self)
        progress.check_nothing_starts_later(self)
        progress.check_dead_tasks_are_reported(self)
        progress.check_stuck_work_is_reported(self)


@pytest.mark.parametrize("error", [CRASHED, "was cancelled, because the state would take 9 bytes"])
def test_only_a_guilty_workflow_may_fail(error):
    story = Troubled()
    story.faults += [Fault("low_memory", 0, 9), Fault("crash", 1, 1), Fault("crash", 2, 2)]
    story.listed_calls.append(CallInfo("@task-2", "failed", "make_trouble", error=error))
    story.accepted()
    story.listed_calls.append(CallInfo("@task-3", "failed", "_nap", error=error))
    story.rejected("innocent work has failed")


def test_two_kills_explain_the_blame_for_a_crash():
    story = Troubled()
    story.listed_calls.append(CallInfo("@task-3", "failed", "run_steps", error=CRASHED))
    story.faults += [Fault("kill", 1, 1), Fault("kill", 2, 2)]
    story.accepted()


def test_no_shortage_explains_the_end_of_a_task_or_of_the_background_loop():
    story = Troubled()
    story.faults.append(Fault("full_shared_memory", 0, 9))
    story.write(kind="spawn")
    story.accepted()
    story.record("a", "gave up", 0)
    story.rejected("a background task was cancelled")
    story.closed_gates.add("a")
    story.rejected("the background loop has ended")


def test_starvation_does_not_explain_a_move_out_of_the_pool():
    story = Troubled()
    story.faults.append(Fault("starve", 0, 9))
    story.moved["p"] = "append_slowly takes 0.21 s"
    story.rejected("blamed as slow")
    story.faults.append(Fault("pause", 0, 9))
    story.accepted()


def test_each_kind_of_abandoned_work_is_noticed():
    def left(story, calls=(), receivers=()):
        status = SimpleNamespace(tasks=TaskStatus(dict(calls)), messages=MailStatus(receivers=[*receivers]))
        return progress.abandoned_work(story, status)

    story = Troubled()
    story.misdeeds.append(Misdeed(0, HANG, "worker", start=1, end=2))
    assert not left(story, {"pass_gate": 1}, [("step perform", 1, "")])
    assert left(story, calls={"await_hanging_step": 1})
    assert left(story, receivers=[("step hang_in_thread", 1, "")])
    story.misdeeds.append(Misdeed(0, HANG, "another worker", start=3))
    assert left(story)


def test_an_abandoned_step_must_not_start_again():
    story = Troubled()
    story.rested_at = 5
    story.misdeeds.append(Misdeed(0, HANG, "worker", start=1, end=2))
    story.accepted()
    story.misdeeds.append(Misdeed(0, HANG, "another worker", start=6))
    story.rejected("has started again")


def test_a_dead_task_must_be_listed_counted_and_exported():
    story = Troubled()
    story.write(kind="trouble", value=Trouble(CRASH))
    story.rejected("not listed")
    story.listed_calls.append(CallInfo("@task-2", "failed", "make_trouble", task_name(0), error=CRASHED))
    story.rejected("the status omits")
    story.failed_tasks["a"] = 1
    story.rejected("no alert")
    story.exported_failures = 1
    story.accepted()


def test_a_spinning_workflow_must_be_reported_in_every_way():
    story = Troubled()
    story.incomplete_reports.append(story.add("inspect", value=Report(in_status=True, in_alert=False, in_listing=True)))
    story.rejected("a workflow blocks the actor")
