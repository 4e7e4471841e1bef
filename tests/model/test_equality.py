"""Which decisions agree."""

from typing import Any

import numpy as np
import pytest

from rayrdma import Experiment, Protocol, Record, explore, k_set_agreement
from rayrdma.laboratory.studies.exploration.exhaustion import explore_all
from rayrdma.model.equality import same_value, value_key


class Pair(Record):
    one: Any
    other: Any = None


@pytest.mark.parametrize(
    ("one", "other", "is_same"),
    [
        ({"a": 1, "b": 2}, {"b": 2, "a": 1}, True),
        (Pair([{1: 1, 2: 2}]), Pair(({2: 2, 1: 1},)), True),
        ({0, 8, 16}, {16, 8, 0}, True),
        (2**127, 2**127 + 0, True),
        (np.int64(1), 1, True),
        (float("nan"), float("nan"), True),
        (0.0, -0.0, True),
        ([np.True_], [True], True),
        ({1}, [1], False),
        (1, 1.0, False),
        (1, True, False),
        ("a", b"a", False),
        ([1, 2], [2, 1], False),
        ({"a": 1, "b": 2}, {"a": 2, "b": 1}, False),
        (2**127, 2**127 + 1, False),
    ],
)
def test_values_are_the_same_if_they_are_equal_and_of_one_type(one, other, is_same):
    assert same_value(one, other) == (value_key(one) == value_key(other)) == is_same


class EqualDicts(Protocol):
    name = "equal-dicts"
    needs_memories = elects = False
    problem = k_set_agreement(1)[:1]

    async def propose(self, value):
        n, me = self.process.n, self.process.id
        self.process.decide({f"p{(me + k) % n}": 1 for k in range(n)})


def test_equal_dicts_agree():
    result = Experiment(EqualDicts).run()
    assert result.verdict == "decided"
    assert " and " not in result.reason


class BallotAsSlot(Protocol):
    name = "ballot-as-slot"
    needs_memories = elects = False

    async def propose(self, value):
        self.process.decide(value, slot=self.process.id + 1)


def test_different_decisions_in_slots_that_never_overlap_show_no_agreement():
    result = Experiment(BallotAsSlot).run()
    assert result.verdict == "unknown"
    assert "p0 and p1 decided in no common slot" in result.reason
    (line,) = explore(BallotAsSlot, 50).untested
    assert "decided in no common slot" in line
    assert Experiment(BallotAsSlot, ["a"] * 3).run().verdict == "decided"


class RacesInSlotOne(Protocol):
    """Each process decides the first value that it hears, and then all agree on the second slot."""

    name = "races-in-slot-one"
    needs_memories = elects = False
    messages = (Pair,)

    async def propose(self, value):
        self.process.broadcast(Pair(value))
        self.process.decide((await self.process.receive(Pair))[1].one, slot=1)
        self.process.decide("v0", slot=2)


def test_an_exhaustive_search_compares_every_slot():
    assert explore_all(RacesInSlotOne).verdict == "violated"


def test_a_chain_of_common_slots_shows_agreement():
    class Skips(BallotAsSlot):
        async def propose(self, value):
            for slot in (self.process.id + 1, self.process.id + 2):
                self.process.decide(f"v{slot % 3}", slot=slot)

    assert Experiment(Skips).run().verdict == "decided"
