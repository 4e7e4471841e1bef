"""The check of rule N2 accepts a correct history, and rejects one that breaks the rule."""

import pytest

from rayrdma.framework.core.coroutines.planner import CALLER_LOST
from rayrdma.framework.core.coroutines.protocol import CALLER_GAVE_UP, ON_REQUEST
from tests.simulation.history import Fault
from tests.simulation.named_actors import BLOCKER, Request
from tests.simulation.named_calls import TAKEN, UNKNOWN, Observation, check_named_calls
from tests.simulation.test_checks import Story

EVICTED = "no snapshot of the actor was possible"


class OneCall(Story):
    """A named call whose first caller has timed out. The ledger records ``states``."""

    def __init__(self, states=("waiting", "finished"), method="run_around_wait", **options):
        super().__init__(**options)
        self.request = Request("order", method)
        for state in states:
            self.record("a", "named", "order", 0, state, 0.0)
        self.see("waiting")

    def see(self, state, kind="call_blocking", variant=0, **fields):
        self.add(kind, "a", value=Observation(self.request._replace(variant=variant), state=state, **fields))
        return self

    def accepted(self):
        check_named_calls(self)


@pytest.mark.parametrize(
    ("states", "signature"),
    [
        (["finished", "finished"], "ran twice"),
        (["waiting", "waiting", "finished"], "ran twice"),
        (["waiting"], "never ended"),
        ([], "was forgotten"),
    ],
)
def test_an_id_without_exactly_one_run(states, signature):
    OneCall(states).rejected(signature)


@pytest.mark.parametrize(
    ("state", "fields", "signature"),
    [
        ("finished", {"head": (2, 0)}, "two outcomes"),
        ("failed", {}, "two outcomes"),
        (UNKNOWN, {"kind": "call_result"}, "was forgotten"),
        ("finished", {"variant": 1}, "accepted other arguments"),
        (TAKEN, {}, "refused its own arguments"),
    ],
)
def test_a_client_that_sees_something_else(state, fields, signature):
    story = OneCall()
    story.see("finished", head=story.head("a")).see(TAKEN, variant=1).accepted()
    story.see(state, **fields).rejected(signature)


def test_only_flush_seconds_excuses_a_lost_outcome_and_only_before_the_audit():
    def after_loss(flush_seconds):
        story = OneCall(stored=True, flush_seconds=flush_seconds)
        story.faults.append(Fault("lose_node", 3.1))
        return story

    after_loss(0.5).see("failed").accepted()
    after_loss(0.0).see("failed").rejected("two outcomes")
    after_loss(0.5).see("failed", is_final=True).rejected("two outcomes")


@pytest.mark.parametrize("reason", [CALLER_LOST, CALLER_GAVE_UP, ON_REQUEST, EVICTED])
def test_a_cancellation_without_a_cause(reason):
    story = OneCall(["cancelled"])
    story.faults.append(Fault("kill", 0.5))
    story.see("cancelled", cancellation=reason).rejected("without a cause")


def test_a_request_or_an_eviction_cancels_a_call_with_one_error():
    OneCall(["cancelled"], BLOCKER).see("cancelled", cancellation=EVICTED).accepted()
    story = OneCall(["cancelled"], BLOCKER).see("", "cancel_call")
    story.see("cancelled", cancellation=ON_REQUEST).accepted()
    story.see("cancelled", cancellation=EVICTED).rejected("two outcomes")
