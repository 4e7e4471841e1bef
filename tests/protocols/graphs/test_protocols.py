"""Ben-Or and HBO in the common case, their objects, and what the memories let whom do."""

from __future__ import annotations

from dataclasses import replace

import pytest

from rayrdma import Experiment, RunConfig, ScalingConfig, make_topology
from rayrdma.laboratory.faults.plan import After, Crash
from rayrdma.laboratory.simulator.schedule import Constant
from rayrdma.model.graph import Graph, complete
from rayrdma.model.outcomes import NAK
from rayrdma.model.permissions import everyone
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Region, Value
from rayrdma.model.trace import Issued, Noted
from rayrdma.protocols import BenOr, HybridBenOr, HybridBenOrRegisters, MMPaxos
from rayrdma.protocols.ben_or import DECIDED_IN
from rayrdma.protocols.hybrid_ben_or_registers import Overtaken
from tests.clusters.zoo import ZOO
from tests.schedules import schedules

from .bounds import TOLERATED, graph
from .runs import all_but, no_edges, ring, run_on, star


@pytest.mark.parametrize(
    ("protocol", "graph", "delays"),
    [
        (BenOr, no_edges(5), 2),
        (HybridBenOr, ring(8), 6),
        (HybridBenOr, star(5), 6),
        (HybridBenOr, complete(4), 6),
        (HybridBenOrRegisters, ring(5), 26),
        (HybridBenOrRegisters, complete(3), 26),
        (HybridBenOrRegisters, complete(5), 42),
    ],
    ids=lambda value: getattr(value, "name", value),
)
@pytest.mark.parametrize("value", [0, 1])
def test_if_inputs_agree_one_round_decides_them(
    protocol: type[Protocol], graph: Graph, delays: int, value: int
) -> None:
    outcome = run_on(protocol, graph, 0, inputs=[value] * graph.n, by=Constant())
    assert outcome.violations() == []
    assert outcome.decided()
    assert {(decided.value, decided.depth) for decided in outcome.observation.decisions} == {(value, delays)}
    assert {event.value for event in outcome.kernel.trace or () if isinstance(event, Noted)} == {1}
    assert outcome.observation.rounds_taken == 1


@pytest.mark.sampled
@pytest.mark.parametrize("protocol", [BenOr, HybridBenOr, HybridBenOrRegisters], ids=lambda protocol: protocol.name)
def test_inputs_that_agree_are_decided_in_the_first_round_whatever_the_schedule(protocol: type[Protocol]) -> None:
    for seed in schedules(50):
        value = seed // 2 % 2
        outcome = run_on(protocol, ring(5), seed, all_but({0, 2, 3}, 5), inputs=[value] * 5)
        assert outcome.decided(), outcome
        assert {decided.value for decided in outcome.observation.decisions} == {value}
        noted = [e for e in outcome.kernel.trace or () if isinstance(e, Noted) and e.what == DECIDED_IN]
        assert {event.value for event in noted} == {1}


def test_a_process_operates_only_where_it_reaches() -> None:
    for seed in schedules(20):
        outcome = run_on(HybridBenOr, ring(7), seed)
        issued = [event for event in outcome.kernel.trace or () if isinstance(event, Issued)]
        assert {(event.process, event.memory) for event in issued} == {
            (process, memory) for process in range(7) for memory in ((process - 1) % 7, process, (process + 1) % 7)
        }


class Trespasser(Protocol):
    """Everybody tries every memory, whether it may or not."""

    name = "trespasser"
    needs_graph = True
    binary = True

    @classmethod
    def regions(cls, n: int) -> list[Region]:
        return [Region("door", registers=n, permission=everyone(n), of=int)]

    async def propose(self, value: Value) -> None:
        process = self.process
        for memory in process.memories:
            answers = [
                await process.write(memory, "door", process.id, value),
                await process.read(memory, "door", process.id),
                await process.compare_and_swap(memory, "door", process.id, value, value),
                await process.read_region(memory, "door"),
            ]
            await process.change_permission(memory, "door", everyone(process.n))
            refused = [answer is NAK for answer in answers]
            assert refused == [memory not in process.reach] * 4
        process.decide(value)


def test_a_memory_refuses_whoever_is_no_neighbour() -> None:
    outcome = run_on(Trespasser, ring(6), 0, inputs=[1] * 6)
    assert outcome.violations() == []
    assert outcome.decided()


def test_a_decider_that_dies_while_it_tells_leaves_nobody_behind() -> None:
    """Whoever learns of a decision passes it on, once."""
    for seed in schedules(80):
        # It dies while it tells: after the messages of the first round, 2 x 5, and some of the four decisions.
        faults = [Crash(process=0, at=After("send", 11 + seed % 4))]
        outcome = run_on(BenOr, no_edges(5), seed, faults, inputs=[1] * 5)
        assert outcome.violations() == [], outcome
        assert outcome.decided(), outcome


def test_who_runs_out_of_objects_says_so(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(HybridBenOr, "last_round", 1)
    stuck = set()
    for seed in range(40):
        outcome = run_on(HybridBenOr, no_edges(3), seed)
        assert outcome.violations() == [], outcome
        stuck |= set(outcome.observation.undecided.values())
    assert stuck == {"needs objects for more than 1 rounds"}


def test_a_run_that_is_out_of_objects_has_no_verdict(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(HybridBenOr, "last_round", 1)
    result = Experiment(HybridBenOr, scaling=ScalingConfig(topology=make_topology("ring", processes=24))).run()
    assert (result.verdict, result.cause) == ("unknown", "round-limit")


class SmallRegisters(HybridBenOrRegisters):
    """Each register holds two attempts, so a process is often overtaken."""

    @classmethod
    def regions(cls, n: int) -> list[Region]:
        return [replace(region, register_bytes=7) for region in super().regions(n)]


class KeepsItsVote(SmallRegisters):
    async def collect(self, owner, phase, round, attempt):
        try:
            return await super().collect(owner, phase, round, attempt)
        except Overtaken as later:
            raise Overtaken(later.attempt, self.process.id % 2) from None


def test_attempts_that_outgrow_their_register_still_agree() -> None:
    for seed in schedules(200):
        outcome = run_on(SmallRegisters, complete(4), seed)
        assert outcome.violations() == [], outcome
        assert outcome.decided(), outcome


@pytest.mark.slow
def test_an_overtaken_process_must_adopt_the_later_vote() -> None:
    assert any(run_on(KeepsItsVote, complete(4), seed).violations() for seed in range(3000))


@pytest.mark.slow
def test_the_default_registers_suffice_for_any_number_of_attempts() -> None:
    result = Experiment(HybridBenOrRegisters, scaling=ScalingConfig(9), run=RunConfig(max_events=400_000)).run()
    assert result.verdict in ("decided", "unknown")


def test_the_table_names_the_whole_zoo() -> None:
    assert set(TOLERATED) == set(ZOO)


@pytest.mark.parametrize("protocol", [HybridBenOr, MMPaxos], ids=lambda protocol: protocol.name)
def test_memories_that_die_with_their_owners_take_the_point_away(protocol: type[Protocol]) -> None:
    """The survivor of a star's centre speaks for everybody, but not without their memories."""
    star = graph("star")
    crashes = [Crash(process=p) for p in range(1, star.n)]
    assert run_on(protocol, star, 0, crashes).decided()
    lost = run_on(protocol, star, 0, [*crashes, *(Crash(memory=p) for p in range(1, star.n))])
    assert list(lost.observation.undecided) == [0]
