"""The checks of rules D1, D4 and D6 accept a correct history, and reject one that breaks the rule."""

import pytest

import rayrdma
from tests.simulation.actors import WORKFLOW_STEPS
from tests.simulation.history import Fault, Upgrade
from tests.simulation.leadership import Challenge, check_leadership
from tests.simulation.test_checks import Story
from tests.simulation.workflows import WORKFLOW_CHECKS, Step

OLD = Step("started", body=0, global_version=0, helper=0, version=0)
CARRIED_OVER = Step("finished", body=0, global_version=2, helper=1, version=2)


class Deployment(Story):
    def __init__(self, **options):
        super().__init__(has_workflows=True, **options)

    def run(self, kind, *steps):
        operation = self.write(kind=kind)
        for step in steps:
            self.record("a", "step", operation.id, *step)
        return self

    def accepted(self):
        for check in (*WORKFLOW_CHECKS, check_leadership):
            check(self)


@pytest.mark.parametrize(
    ("last_steps", "signature"),
    [
        ([], "did not take all its steps"),
        ([CARRIED_OVER] * 2, "repeated a step"),
        ([CARRIED_OVER._replace(body=1)], "continued in the wrong code"),
        ([CARRIED_OVER._replace(helper=0)], "called an old helper"),
        ([CARRIED_OVER._replace(global_version=0)], "read an old global"),
    ],
)
def test_a_workflow_across_an_upgrade(last_steps, signature):
    steps = [OLD._replace(name=name) for name in WORKFLOW_STEPS[:-1]]
    Deployment().run("run_workflow", *steps, CARRIED_OVER).accepted()
    Deployment().run("run_workflow", *steps, *last_steps).rejected(signature)


@pytest.mark.parametrize("lets_finish", [False, True])
def test_the_form_of_an_upgrade_decides_the_code_of_a_task_without_progress(lets_finish):
    story = Deployment()
    story.add("upgrade", "a", value=Upgrade(0, 2, lets_finish, 2))
    right, wrong = (0, 1) if lets_finish else (1, 0)
    story.run("start_nap", OLD, CARRIED_OVER._replace(body=right)).accepted()
    story.run("start_nap", OLD, CARRIED_OVER._replace(body=wrong)).rejected("wrong code")


@pytest.mark.parametrize("upgrade", [Upgrade(0, 1), Upgrade(0, 2, lets_finish=True)])
def test_a_refused_upgrade(upgrade):
    def refusal(method):
        return rayrdma.UsageError(f"nothing was upgraded, because {method} is waiting")

    story = Deployment()
    story.add("upgrade", "a", value=Upgrade(0, 2), error=refusal("run_workflow"))
    story.add("upgrade", "a", value=upgrade, error=refusal("hash_and_wait"))
    story.accepted()
    story.add("upgrade", "a", value=upgrade, error=refusal("run_workflow"))
    story.rejected("refused without a cause")


def test_an_evicted_task():
    story = Deployment().run("start_blocker")
    story.record("a", "gave up", 0)
    story.rejected("was not reported")
    story.failed_tasks["a"] = 1
    story.accepted()
    story.record("a", "call", 0)
    story.rejected("started again")


@pytest.mark.parametrize(
    ("nodes", "harmless", "harmful"),
    [
        (1, Fault("kill", 4.9, 4.9, "[first]"), Fault("pause", 4.0, 6.0, "[second]")),
        (1, Fault("pause", 1.0, 4.9, "[first]"), Fault("stalls", 1.0, 6.0)),
        (3, Fault("partition", 1.0, 4.9), Fault("partition", 4.0, 6.0)),
    ],
)
def test_a_deposed_leader(nodes, harmless, harmful):
    story = Deployment(nodes=nodes)
    story.challenges.append(Challenge(5.0, "first", "second", leads_since=2.0))
    story.faults.append(harmless)
    story.rejected("healthy leader was deposed")
    story.faults.append(harmful)
    story.accepted()


def test_a_joined_replica_leads_only_on_request():
    story = Deployment()
    story.challenges.append(Challenge(5.0, "first", "second", leads_since=2.0, client="c"))
    join = story.add("join", "a", value=False)
    story.rejected("healthy leader was deposed")
    join.value = True
    story.accepted()
