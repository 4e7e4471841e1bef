"""Views that are cut off show the mistakes of a view change, and twins those that take a liar."""

from __future__ import annotations

import pytest

from rayrdma.laboratory.faults.byzantine.twins import Twins
from rayrdma.laboratory.faults.plan import Byzantine, Restart
from rayrdma.laboratory.simulator.explore.draw import EXPLORED_FAULT_KINDS, draw
from rayrdma.laboratory.simulator.explore.hunt import hunt
from rayrdma.laboratory.simulator.explore.play import read_play, write_play
from rayrdma.laboratory.simulator.explore.views import CommonCase, ViewChooser, common_case
from rayrdma.laboratory.studies.exploration.exploration import explore
from rayrdma.model.trace import Restarted, Sent
from rayrdma.protocols import PBFT, Paxos
from rayrdma.protocols.pbft import COMMIT, Proposal, ViewChange
from rayrdma.protocols.views import Vote
from tests.protocols.published import Durable
from tests.protocols.tendermint import Amnesia, OldPolka, Tendermint
from tests.schedules import schedules

OLD_POLKA = 121
"""A seed that shows it."""


class NotesNothing(Tendermint):
    def __init__(self, process):
        super().__init__(process)
        process.note = lambda what, value: None


def in_views(protocol, seeds, kinds=EXPLORED_FAULT_KINDS):
    draws = (draw(protocol, seed, "swarm", kinds) for seed in seeds)
    return [one for one in draws if isinstance(one.choose, ViewChooser)]


def test_a_lock_that_is_forgotten_shows_in_many_schedules() -> None:
    """Without views it does in one of some thousands."""
    assert len(hunt(Amnesia, range(200), "swarm", enough=3).findings) == 3


def test_a_mistake_that_takes_three_rounds_is_found_and_told_as_a_play() -> None:
    (finding,) = hunt(OldPolka, range(OLD_POLKA, OLD_POLKA + 5_000), "swarm").findings.values()
    assert [violation.check for violation in read_play(write_play(finding), OldPolka).run().wrong] == ["agreement"]
    assert not hunt(Tendermint, [finding.case.scenario.seed, *schedules(50)], "swarm").findings


def test_the_common_case_tells_where_a_view_can_be_cut_off() -> None:
    """Each of four processes prevotes, and then precommits."""
    assert common_case(Tendermint, 4) == CommonCase(steps=8, locks=True, waits=True)
    assert common_case(NotesNothing, 4) == CommonCase(steps=8, locks=False, waits=True)


def test_only_who_could_note_locks_and_does_not_gets_a_hint() -> None:
    assert 'process.note("lock", value)' in explore(NotesNothing, "2", jobs=1).hint
    assert [explore(protocol, "2", jobs=1).hint for protocol in (Tendermint, PBFT, Paxos)] == [None] * 3


def test_views_are_for_protocols_without_omega() -> None:
    assert not in_views(Paxos, range(40))
    assert 0 < len(in_views(PBFT, range(40))) < 40


def test_a_process_restarts_between_two_views() -> None:
    one = next(one for one in in_views(Durable, range(99), ["restart"]) if one.case.scenario.faults)
    assert all(isinstance(fault, Restart) for fault in one.case.scenario.faults)
    assert any(isinstance(event, Restarted) for event in one.run().observation.trace)


@pytest.mark.parametrize(("kind", "twins"), [("byzantine", True), ("byzantine:silent", False)])
def test_twins_do_not_replace_a_behaviour_that_was_asked_for(kind: str, twins: bool) -> None:
    faults = [fault for one in in_views(Tendermint, range(40), [kind]) for fault in one.case.scenario.faults]
    assert {type(fault) for fault in faults} == {Byzantine}
    assert any(fault.does is Twins for fault in faults) == twins


@pytest.mark.slow
def test_twins_propose_twice_and_forget_their_locks() -> None:
    proposed_twice = forgot = False
    for one in in_views(PBFT, range(100), ["byzantine:twins"]):
        course = one.run()
        assert course.wrong == ()
        proposals, committed = set(), False
        for event in course.observation.trace:
            if isinstance(event, Sent) and event.process in course.observation.byzantine:
                message = event.message
                if isinstance(message, Proposal):
                    proposals.add(message.proposal.value)
                committed |= isinstance(message, Vote) and message.vote.role == COMMIT
                forgot |= committed and isinstance(message, ViewChange) and message.change.value.lock is None
        proposed_twice |= len(proposals) > len({ballot.view for ballot in proposals})
    assert (proposed_twice, forgot) == (True, True)
