"""m&m Paxos on graphs: one round trip, by local steps, and as many crashes as the graph tolerates."""

from __future__ import annotations

import dataclasses
import itertools

import pytest

from rayrdma.laboratory.faults.plan import After, Crash
from rayrdma.laboratory.results.diagram.quorums import Trace
from rayrdma.laboratory.simulator.schedule import Constant
from rayrdma.model.graph import Graph, complete
from rayrdma.model.operations import READ_REGION, WRITE
from rayrdma.model.permissions import everyone
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Region, Value
from rayrdma.model.trace import Issued, Responded, Sent, TookEffect
from rayrdma.protocols import MMPaxos, MMPaxosLinear, MMPaxosOptimal
from tests.protocols.mixed import RESILIENCE
from tests.schedules import schedules

from .bounds import graph
from .runs import all_but, no_edges, ring, run_on, star, values


@pytest.mark.parametrize("on", [ring(8), star(8), complete(4), no_edges(5)], ids=lambda on: on.name)
def test_the_first_leader_decides_after_one_round_trip(on: Graph) -> None:
    """While more than half of the processes live, each has answered for its own memory before any other one has."""
    outcome = run_on(MMPaxos, on, 0, inputs=values(on.n), by=Constant())
    assert outcome.violations() == []
    depths = {
        decided.process: (decided.value, decided.depth, decided.time) for decided in outcome.observation.decisions
    }
    assert depths == {0: ("v0", 2, 2), **dict.fromkeys(range(1, on.n), ("v0", 3, 3))}


def test_messages_are_as_many_as_processes_and_edges() -> None:
    """To everybody and back: once for each process and for each memory that it reaches."""
    for n in (8, 16, 32):
        outcome = run_on(MMPaxos, ring(n), 0, inputs=values(n), by=Constant())
        trace = outcome.kernel.trace or ()
        decided = next(decided.time for decided in outcome.observation.decisions)
        assert sum(isinstance(event, Sent) and event.time < decided for event in trace) == 2 * n


@pytest.mark.sampled
@pytest.mark.parametrize("name", ["star", "Petersen", "C_8", "no edges, n=5", "K_4"])
def test_the_other_quorum_tolerates_all_that_the_graph_can(name: str) -> None:
    n, f = graph(name).n, RESILIENCE[name]
    on = dataclasses.replace(graph(name), resilience=f)
    sets = list(itertools.combinations(range(n), n - f))
    for seed in schedules(40):
        alive = sets[seed % len(sets)]
        outcome = run_on(MMPaxosOptimal, on, seed, all_but(alive, n), inputs=values(n))
        assert outcome.violations() == [], outcome
        assert outcome.decided(), outcome
    if f < n - 1:
        outcome = run_on(MMPaxosOptimal, on, 0, all_but(sets[0][1:], n), inputs=values(n))
        assert not outcome.observation.decisions


def test_a_diagram_shows_who_was_counted() -> None:
    """Answers for different memories are of one phase."""
    outcome = run_on(MMPaxos, ring(5), 0, inputs=values(5), by=Constant())
    [first, *_] = Trace(outcome.kernel.trace or (), live=False).decision_quorums()
    assert len(first.parties) == 3


def test_a_memory_outlives_its_owner() -> None:
    """The first leader dies when its value is on two of four memories of a path; its neighbour finds it there."""
    path = Graph(((1,), (0, 2), (1, 3), (2,)), "path", 1)
    for seed in schedules(50):
        outcome = run_on(MMPaxos, path, seed, [Crash(process=0, at=seed % 9)], inputs=values(4))
        assert outcome.violations() == [], outcome
        assert outcome.decided(), outcome


class OwnMemory(Protocol):
    """Everybody writes and reads its own memory, and then its neighbour's."""

    name = "own-memory"
    needs_graph = steps_locally = True

    @classmethod
    def regions(cls, n: int) -> list[Region]:
        return [Region("board", registers=n, permission=everyone(n), of=int)]

    async def propose(self, value: Value) -> None:
        process = self.process
        await process.write(process.id, "board", process.id, 7)
        assert (await process.read_region(process.id, "board"))[process.id] == 7
        assert process.current.depth == 0
        assert await process.compare_and_swap(process.id, "board", process.id, 7, 8) == 7
        assert process.current.depth == 2
        await process.read(1 - process.id, "board", 0)
        assert process.current.depth == 4
        process.decide(value)


def test_a_local_step_takes_no_delay() -> None:
    """But a swap goes through the network card, also on one's own memory."""
    outcome = run_on(OwnMemory, complete(2), 0, inputs=["a", "a"], by=Constant())
    assert outcome.violations() == []
    assert outcome.decided()
    trace = outcome.kernel.trace or ()
    of_p0 = [event for event in trace if isinstance(event, Issued | TookEffect | Responded) and event.process == 0]
    assert [type(event) for event in of_p0[:6]] == [Issued, TookEffect, Responded] * 2
    assert {event.time for event in of_p0[:6]} == {0}
    assert [event.operation for event in of_p0 if isinstance(event, Issued)][:2] == [WRITE, READ_REGION]


@pytest.mark.parametrize("n", [20, 80])
def test_the_linear_form_has_no_square_even_with_a_takeover(n: int) -> None:
    phase = n + n + 2 * n  # requests, and a response for each process and each end of an edge
    for faults, phases in ([], 1), ([Crash(process=0)], 2):
        outcome = run_on(MMPaxosLinear, ring(n), 0, faults, inputs=values(n), by=Constant())
        assert outcome.decided()
        assert sum(isinstance(event, Sent) for event in outcome.kernel.trace or ()) <= phases * phase + n - 1
    assert [region.registers for region in MMPaxosLinear.regions(n)] == [1]


@pytest.mark.parametrize("sends", range(1, 14))
def test_all_decide_wherever_the_linear_leader_crashes_in_its_announcement(sends: int) -> None:
    for seed in schedules(5):
        outcome = run_on(MMPaxosLinear, ring(6), seed, [Crash(process=0, at=After("send", sends))], inputs=values(6))
        assert outcome.violations() == [], outcome
        assert outcome.decided(), outcome
