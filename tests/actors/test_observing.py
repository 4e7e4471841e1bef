"""What the reports of a round's processes add up to."""

import pytest

from rayrdma import Protocol
from rayrdma.actors.ledger import Ledger
from rayrdma.actors.observing import RoundRecord, observe
from rayrdma.actors.reports import InstanceReport, TimedDecision
from rayrdma.laboratory.checks.observation import Holdup
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.model.trace import Decided

MS = 1_000_000


class Plain(Protocol):
    name = "plain"
    needs_memories = elects = False

    async def propose(self, value):
        pass


class GoingOn(Plain):
    goes_on = True


def observed(reports, protocol=Plain, **record):
    return observe(Scenario(protocol, ("v",) * len(reports), 0), RoundRecord(reports, **record))


def decider(process, origin_ns, at_ns, depth):
    decisions = [TimedDecision(at_ns, Decided(at_ns / 1e9, process, "v", depth))]
    return InstanceReport(process, decisions, spending=Ledger(process, None, True).spending(at_ns, origin_ns))


@pytest.mark.parametrize(
    ("second", "first"),
    [((MS, 2000 * MS, 0), 0), ((50 * MS, MS, 0), 0), ((MS, MS, 9), 1), ((MS, 10 * MS + 1000, 0), 1)],
    ids=["later in fewer delays", "started later", "earlier in more delays", "within the error of the clocks"],
)
def test_on_several_nodes_the_first_decision_is_the_earliest(second, first):
    assert observed([decider(0, MS, 10 * MS, 1), decider(1, *second)]).decisions[0].process == first


WAITING = InstanceReport(0, waiting_for="a message")
HELPING = InstanceReport(0, has_finished=True, waiting_for="a timer")


@pytest.mark.parametrize(
    ("protocol", "report", "came_to_rest", "holdup", "undecided"),
    [
        (Plain, WAITING, True, None, {0: "a message"}),
        (Plain, WAITING, False, Holdup.STILL_ACTIVE, {}),
        (Plain, InstanceReport(0, waiting_for="a message", restarts=1), True, None, {0: "a message"}),
        (Plain, HELPING, False, Holdup.STILL_ACTIVE, {}),
        (GoingOn, HELPING, False, None, {}),
        (GoingOn, InstanceReport(0, has_finished=True, holdup=Holdup.OWN_CODE), False, Holdup.OWN_CODE, {}),
        (Plain, InstanceReport(0, holdup=Holdup.SLOW_ACTOR), True, Holdup.SLOW_ACTOR, {}),
    ],
)
def test_only_a_round_at_rest_has_undecided_processes(protocol, report, came_to_rest, holdup, undecided):
    observation = observed([report], protocol, came_to_rest=came_to_rest)
    assert (observation.holdup, observation.undecided) == (holdup, undecided)
