"""Cheap Quorum: two delays and one signature, or an abort that keeps what anybody decided (P19, section 4.2)."""

from __future__ import annotations

import random
from collections import Counter

import pytest

from rayrdma.laboratory.faults.byzantine import attacks_on
from rayrdma.laboratory.simulator.schedule import Constant
from rayrdma.model.trace import Decided, Issued
from rayrdma.protocols.cheap_quorum import LEADER, CheapQuorum
from tests.fuzz import run

from .attacks import attack, lawless


@pytest.mark.parametrize("n", [3, 5, 7])
def test_the_common_case(n: int) -> None:
    outcome = run(CheapQuorum, n, 3, 0, by=Constant())
    assert outcome.violations() == []
    decisions = outcome.observation.decisions
    assert [(decided.process, decided.depth, decided.time) for decided in decisions] == [
        (0, 2, 2),
        *((follower, 10, 10) for follower in range(1, n)),
    ]
    trace = outcome.observation.trace or ()
    first = next(place for place, event in enumerate(trace) if isinstance(event, Decided))
    leaders = [event for event in trace[:first] if isinstance(event, Issued) and event.process == LEADER]
    assert [event.region for event in leaders] == ["leaders-value"] * 3, "one write a memory, and nothing else"


def test_the_leader_decides_with_one_signature() -> None:
    made = []

    class Counting(CheapQuorum):
        name = "counting"

        async def follow(self) -> bool:
            made.append((self.process.id, self.process.decided, self.process.signatures.made))
            return await super().follow()

    run(Counting, 3, 3, 0, by=Constant())
    assert (0, True, 1) in made


@pytest.mark.slow
def test_sometimes_all_decide_sometimes_only_the_leader_and_sometimes_nobody() -> None:
    """Else the schedules would show little about aborts."""
    came: Counter[str] = Counter()
    for seed in range(600):
        attackers = lawless(seed, 3, [random.Random(seed).choice(attacks_on(CheapQuorum))]) if seed % 2 else ()
        outcome = attack(CheapQuorum, 3, 3, seed, attackers)
        decided = {event.process for event in outcome.observation.decisions}
        aborted = bool(outcome.observation.undecided)
        came["only the leader decides, others abort"] += decided == {LEADER} and aborted
        came["a follower decides, others abort"] += bool(decided - {LEADER}) and aborted
        came["nobody decides"] += not decided
        came["all decide"] += bool(decided) and not aborted
    print(dict(came))
    assert min(came.values()) >= 5, came
