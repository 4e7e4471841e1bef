"""Liars on sparse graphs: none can say two things where 2f crashes can not partition the system; else one can."""

from __future__ import annotations

import dataclasses
import random
from collections.abc import Iterable

import pytest

from rayrdma.clusters.topology import make_topology
from rayrdma.laboratory.faults.behaviour import Behaviour
from rayrdma.laboratory.faults.byzantine.generic import Equivocate, SelectiveSilence, Silent
from rayrdma.laboratory.faults.plan import Byzantine
from rayrdma.laboratory.mutants.mutant import Mutant
from rayrdma.laboratory.simulator.schedule import Constant
from rayrdma.model.consensus import agreement
from rayrdma.model.graph import Graph, complete
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Value
from rayrdma.protocols.mm_broadcast import ATTEST, SAY, SENDER, Attested, MMBroadcast, Said
from tests.fuzz import Run
from tests.schedules import schedules

from .runs import ring, run_on, values

STAR = make_topology("star", processes=9).graph(8)
PETERSEN = make_topology("petersen").graph(9)
FAULTS = {STAR: 4, PETERSEN: 4, make_topology("ring", processes=8).graph(5): 2}
"""Messages alone survive 2, 3 and 2."""


@pytest.mark.sampled
@pytest.mark.parametrize("on", FAULTS, ids=lambda on: on.name)
def test_nobody_can_say_two_things(on: Graph) -> None:
    for seed in schedules(60):
        rng = random.Random(seed)
        liars = rng.sample(range(on.n), FAULTS[on])
        faults = [Byzantine(liar, rng.choice((Equivocate, SelectiveSilence, Silent))) for liar in liars]
        outcome = run_on(MMBroadcast, on, seed, faults, inputs=values(on.n))
        assert outcome.violations() == [], outcome
        decided = {decision.value for decision in outcome.observation.decisions}
        assert len(decided) <= 1
        if 0 not in liars:  # what a correct process says comes to everybody
            assert decided == {"v0"}
            assert outcome.observation.undecided == {}, outcome


def two_faces(*sides: tuple[int, ...], values: tuple[Value, Value] = ("one", "another")) -> type[Behaviour]:
    """The adversary of the proof: it says one thing to one side, and another to the other one."""

    class TwoFaces(Behaviour):
        name = "two-faces"

        async def run(self, value: Value) -> None:
            process = self.process
            for side, said in zip(sides, values, strict=True):
                for to in side:
                    if process.id == SENDER:
                        process.send(to, Said(process.sign(SAY, said)))
                    process.send(to, Attested(process.sign(ATTEST, said)))

    return TwoFaces


class Divided(Constant):
    """What one side says to the other one takes long."""

    def __init__(self, *sides: tuple[int, ...]) -> None:
        self._sides = sides

    def delay(self, process: int, memory: int, now: int) -> int:
        between = {side for side in self._sides if process in side or -1 - memory in side}
        return 1_000 if len(between) == 2 else 1


def divided(protocol: type[Protocol], on: Graph, liars: Iterable[int], *sides: tuple[int, ...]) -> Run:
    faults = [Byzantine(liar, two_faces(*sides)) for liar in liars]
    return run_on(protocol, on, 0, faults, inputs=values(on.n), by=Divided(*sides))


def test_past_the_bound_two_things_are_believed() -> None:
    """6 crashes can partition a ring of 8, so 3 liars are too many; told that they are not, it believes them."""
    wrongly = dataclasses.replace(ring(8), resilience=6)
    outcome = divided(MMBroadcast, wrongly, (0, 3, 4), (1, 2), (5, 6))
    assert {decision.value for decision in outcome.observation.decisions} == {"one", "another"}


def test_what_python_takes_for_equal_may_be_two_things() -> None:
    """1 and 1.0 are, in the memories and to whoever goes on with them."""
    compares = (("same(other.value, vote.value)", "other.value == vote.value"),)
    compares += (("same(other.value, said.value.value)", "other.value == said.value.value"),)
    careless = Mutant(MMBroadcast, "careless", (), compares).build()
    liar = [Byzantine(0, two_faces((1, 3), (2,), values=(1, 1.0)))]
    for protocol, agrees in ((MMBroadcast, True), (careless, False)):
        outcomes = [run_on(protocol, complete(4), seed, liar, inputs=values(4)) for seed in range(60)]
        assert all(agreement(outcome.observation) is None for outcome in outcomes) == agrees


LOOK = "        for copy in await process.read_region(memory, COPIES):\n"
WRITE = "        await process.write(memory, copy_of(process.id), 0, said)\n"
LOOK_FIRST = f"        copies = await process.read_region(memory, COPIES)\n{WRITE}        for copy in copies:\n"


@pytest.mark.parametrize(
    "edits",
    [
        ((WRITE + LOOK, LOOK_FIRST),),
        ((LOOK, "        for copy in ():\n"),),
        (("for memory in process.reach", "for memory in (process.id,)"),),
    ],
    ids=["it looks before it writes", "it does not look", "it looks into its own memory only"],
)
def test_a_mistake_lets_two_things_be_believed(edits: tuple[tuple[str, str], ...]) -> None:
    """Four of nine lie, and so few do no harm where all reach the memory of the star's centre."""
    liars, sides = (0, 3, 4, 5), ((1,), (2,))
    wrong = Mutant(MMBroadcast, "wrong", (), edits).build()
    assert agreement(divided(MMBroadcast, STAR, liars, *sides).observation) is None
    assert agreement(divided(wrong, STAR, liars, *sides).observation) is not None


def test_one_fixed_sender_may_need_less_than_the_condition() -> None:
    """The two that p0 could tell two things share a memory, though p0 shares none with them."""
    one_edge = Graph(((), (2,), (1,)), "one edge", resilience=2)
    liar = [Byzantine(0, two_faces((1,), (2,)))]
    for seed in schedules(30):
        assert agreement(run_on(MMBroadcast, one_edge, seed, liar, inputs=values(3)).observation) is None
