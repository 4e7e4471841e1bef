"""Measure the talk's "RDMA Scale" claim: Hybrid Ben-Or (HBO) on sparse shared-memory graphs.

Each graph runs at its exact crash bound, with the worst survivors found, and with one more crash. If crashes can split
the survivors into two sides that share no memory (P18's SM-cut), a smaller quorum leads to two different decisions. The
module also tests protocols beyond the talk, which reach the highest tolerance that a graph allows, for crashes and for
Byzantine faults.
"""

from __future__ import annotations

import random
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import cache

from rayrdma.clusters.attack import attack
from rayrdma.clusters.tolerance import hbo_tolerance, partition_bound
from rayrdma.clusters.topology import Topology, make_topology
from rayrdma.laboratory.faults.behaviour import Behaviour
from rayrdma.laboratory.faults.byzantine import attacks_on
from rayrdma.laboratory.faults.byzantine.generic import Silent
from rayrdma.laboratory.faults.byzantine.graph import TwoNeighbourhoods, split_into_sides
from rayrdma.laboratory.faults.plan import After, Crash
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.laboratory.results.result import BLOCKED, DECIDED, VIOLATED
from rayrdma.laboratory.simulator.schedule import Jitter, Schedule, SplitJitter
from rayrdma.model.graph import Graph
from rayrdma.model.protocol import Protocol
from rayrdma.protocols.hybrid_ben_or import HybridBenOr
from rayrdma.protocols.mixed_consensus import MixedConsensus
from rayrdma.protocols.mm_broadcast import byzantine_tolerance
from rayrdma.protocols.mm_paxos import MMPaxos, MMPaxosOptimal
from rayrdma.protocols.mm_robust_paxos import MMRobustPaxos

from .bounds import AT, LATEST_CRASH_DELAYS, PAST, Bound

CUT_HOLD_DELAYS = 1_000
"""The time, in delays, until which messages across a cut are held back: longer than either side needs to decide."""
BYZANTINE_RUN_STRIDE = 10
"""Byzantine agreement on a graph runs one in this many schedules, because each has thousands of events."""


class ForcedHybridBenOr(HybridBenOr):
    """Deliberately unsafe HBO that accepts half of the processes as a quorum instead of a majority."""

    name = "hybrid-ben-or-with-half"

    def enough(self, count: int) -> bool:
        return 2 * count >= self.process.n


@dataclass(frozen=True)
class GraphBound(Bound):
    """A `Bound` on a shared-memory graph, with a fixed set of survivors.

    Attributes:
        survivors: the processes that do not crash.
        divided: one side of an SM-cut. Its processes propose 0, all others propose 1, and messages between the sides
            are held back. If empty, the inputs are random.
    """

    graph: Graph = field(kw_only=True)
    survivors: tuple[int, ...] = field(kw_only=True)
    divided: tuple[int, ...] = field(kw_only=True, default=())

    def schedule_of(self, seed: int) -> Schedule | None:
        return SplitJitter(seed, self.divided, until=CUT_HOLD_DELAYS) if self.divided else None

    def scenario(self, seed: int) -> Scenario:
        """Build the scenario for one seed. Crashes happen at random moments at the bound, and at time 0 past it."""
        rng = random.Random(f"{self.protocol.name}/{self.graph.name}/{self.side}/{seed}")
        early = rng.random() < 0.5

        def moment() -> float | After:
            if self.side == PAST or early:
                return 0.0
            return (
                After("operation", rng.randrange(1, 20))
                if rng.random() < 0.5
                else float(rng.randrange(LATEST_CRASH_DELAYS))
            )

        n = self.processes
        return Scenario(
            protocol=self.protocol,
            inputs=tuple(int(p not in self.divided) if self.divided else rng.randrange(2) for p in range(n)),
            memories=n,
            faults=tuple(Crash(process=p, at=moment()) for p in range(n) if p not in self.survivors),
            seed=seed,
            schedule=self.schedule,
            graph=self.graph,
        )


class _SidesApart(Jitter):
    """Seeded random delays. Messages between two sides are held back, and those of other processes are not."""

    def __init__(self, seed: int, sides: Sequence[Collection[int]]) -> None:
        super().__init__(seed, n=1)
        self._side_of = {process: number for number, side in enumerate(sides) for process in side}

    def delay(self, process: int, memory: int, now: float) -> float:
        delay = super().delay(process, memory, now)
        is_across = memory < 0 and {self._side_of.get(process), self._side_of.get(-1 - memory)} == {0, 1}
        return max(delay, CUT_HOLD_DELAYS - now) if is_across else delay


@dataclass(frozen=True)
class CutBound(Bound):
    """A `Bound` whose Byzantine processes separate two sides of a graph, between which messages are slow."""

    def schedule_of(self, seed: int) -> Schedule | None:
        assert self.graph is not None
        correct = [process for process in range(self.processes) if process not in self.lawless]
        return _SidesApart(seed, split_into_sides(self.graph, correct, len(correct) // 2))


@cache
def byzantine_graph_bounds() -> tuple[Bound, ...]:
    """Return the cases for Byzantine agreement on a graph: at the bound, and past each of its two conditions.

    One more Byzantine process is half of the Petersen graph, and blocks it. On a ring of ten, it cuts the others into
    two sides without a common memory, which decide different values.
    """
    petersen, ring = make_topology("petersen"), make_topology("ring", processes=10)
    return (
        _byzantine(Bound, petersen, AT, DECIDED, attacks_on(MMRobustPaxos)),
        _byzantine(Bound, petersen, PAST, BLOCKED, (Silent,)),
        replace(_byzantine(CutBound, ring, PAST, VIOLATED, (TwoNeighbourhoods,)), lawless=(0, 1, 5, 6)),
    )


def _byzantine(
    kind: type[Bound], topology: Topology, side: str, expected: str, behaviours: tuple[type[Behaviour], ...]
) -> Bound:
    n = topology.n
    crashes = partition_bound(topology).value
    count = byzantine_tolerance(n, crashes) + (side == PAST)
    return kind(
        MMRobustPaxos, side, n, n, 0, 0, expected,
        byzantine=count, behaviours=behaviours, one_in=BYZANTINE_RUN_STRIDE, graph=topology.graph(crashes),
    )  # fmt: skip


@cache
def graph_bounds() -> tuple[GraphBound, ...]:
    """Return all graph configurations to test. Their crash counts come from each graph's exact tolerance."""
    zoo = {name: make_topology(name, processes=8) for name in ("ring", "star", "hypercube")} | {
        "petersen": make_topology("petersen")
    }
    return (
        *(bound for of in (HybridBenOr, MMPaxos) for topology in zoo.values() for bound in _represented(of, topology)),
        *(
            bound
            for of in (MixedConsensus, MMPaxosOptimal)
            for name in ("star", "petersen", "ring")
            for bound in _connected(of, zoo[name])
        ),
        _divided(zoo["ring"]),
    )


def _represented(protocol: type[Protocol], topology: Topology) -> Iterator[GraphBound]:
    """Yield the cases at and past the bound for a protocol that, like HBO, needs a represented majority.

    The survivors represent themselves and their neighbours.
    """
    tolerance = hbo_tolerance(topology)
    f = tolerance.value
    yield _bound(protocol, topology, AT, f, attack(topology, topology.n - f), DECIDED)
    yield _bound(protocol, topology, PAST, f + 1, tolerance.witness, BLOCKED)


def _connected(protocol: type[Protocol], topology: Topology) -> Iterator[GraphBound]:
    """Yield the cases at and past the bound for a protocol that needs any two quorums to reach a common memory."""
    f = partition_bound(topology).value
    yield _bound(protocol, topology, AT, f, attack(topology, topology.n - f), DECIDED)
    if f < topology.n - 1:
        yield _bound(protocol, topology, PAST, f + 1, attack(topology, topology.n - f - 1), BLOCKED)


def _divided(topology: Topology) -> GraphBound:
    """Return the case that makes `ForcedHybridBenOr` disagree: two sides with no shared memory and slow messages."""
    cut = partition_bound(topology).witness
    assert cut is not None
    crashed = topology.n - len(cut.s) - len(cut.t)
    bound = _bound(ForcedHybridBenOr, topology, PAST, crashed, (*cut.s, *cut.t), VIOLATED)
    return replace(bound, divided=tuple(cut.s))


def _bound(
    protocol: type[Protocol], topology: Topology, side: str, crashed: int, survivors: Iterable[int], expected: str
) -> GraphBound:
    n, alive = topology.n, tuple(map(int, survivors))
    graph = topology.graph(partition_bound(topology).value if protocol.needs_resilience else None)
    return GraphBound(protocol, side, n, n, crashed, 0, expected, graph=graph, survivors=alive)
