"""The checks of rules S1 to S4 accept a correct history, and reject one that breaks a rule."""

import pytest

from tests.simulation.history import Fault
from tests.simulation.step_actors import BLOCKING, Work
from tests.simulation.steps import STEP_CHECKS, Order, StepRun
from tests.simulation.test_checks import Story


class OneStep(Story):
    """An operation from second 10 to 11 with one step, whose first run returns 0. The ledger records ``outcomes``."""

    def __init__(self, form=BLOCKING, outcomes=(0,), kind="run_steps", fails=False, **options):
        super().__init__(**options)
        self.work = Work(0, form=form, fails=fails)
        self.run_at(10.1)
        for outcome in outcomes:
            self.record("a", "stepped", 0, 0, "key", outcome)
        self.write(kind=kind, at=(10, 11), value=Order("a", [self.work]))

    def run_at(self, time, key="key"):
        self.step_runs.append(StepRun(self.work, key, time, f"process {len(self.step_runs)}"))

    def accepted(self):
        for check in STEP_CHECKS:
            check(self)


@pytest.mark.parametrize(
    ("outcomes", "signature"),
    [([], "exactly once"), ([0, 0], "exactly once"), (["damaged padding"], "not what it returned")],
)
def test_an_answer_that_is_missing_repeated_or_damaged(outcomes, signature):
    OneStep().accepted()
    OneStep(outcomes=outcomes).rejected(signature)


def test_the_answer_of_a_run_with_other_arguments():
    story = OneStep(outcomes=[1])
    story.term_starts.append(10.2)
    story.run_at(10.5, "another key")
    story.rejected("not what it returned")


def test_a_failed_message_keeps_its_answer_unless_the_receiver_is_atomic():
    story = OneStep(kind="send_steps", fails=True)
    story.rejected("callback did not get the result")
    story.record("b", "step confirmed", 0, 0, "key", 0)
    story.accepted()
    OneStep(kind="send_steps", fails=True, atomic=("a",)).rejected("survived its rollback")


def test_a_reply_with_the_answer_of_another_run():
    story = OneStep(kind="send_steps")
    story.term_starts.append(10.2)
    story.run_at(10.5)
    story.record("b", "step confirmed", 0, 0, "key", 1)
    story.rejected("answer changed")


def test_a_step_is_given_up_only_after_three_lost_workers():
    story = OneStep("async", ["its process died 3 times"])
    for time in 10.2, 10.3, 10.4:
        story.rejected("not what it returned")
        story.faults.append(Fault("kill_step_worker", time, time))
    story.accepted()


def test_a_blocking_step_runs_again_only_with_a_new_leader():
    story = OneStep()
    story.run_at(10.5, "another key")
    story.faults.append(Fault("kill_step_worker", 10.2, 10.2))
    story.rejected("without a cause")
    story.term_starts.append(10.2)
    story.accepted()


def test_an_awaited_step_runs_again_once_per_loss_and_with_its_key():
    story = OneStep("async")
    for time in 10.3, 10.5:
        story.run_at(time)
        story.rejected("without a cause")
        story.faults.append(Fault("kill_step_worker", time - 0.1, time - 0.1))
        story.accepted()
    story.run_at(10.6, "another key")
    story.rejected("with another key")


def test_a_fault_does_not_explain_a_repeat_in_the_same_worker():
    story = OneStep("async")
    story.faults += [Fault("kill", 10.2, 10.2), Fault("pause", 10, 11)]
    story.step_runs.append(story.step_runs[0]._replace(time=10.5))
    story.rejected("without a cause")


def test_only_a_replaced_leader_runs_a_step_whose_answer_was_acknowledged():
    story = OneStep()
    story.term_starts.append(11.5)
    story.run_at(12)
    story.faults.append(Fault("pause", 11.2, 12))
    story.rejected("after its answer was logged")
    story.faults.append(Fault("pause", 10, 12))
    story.accepted()
