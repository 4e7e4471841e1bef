"""HBO and m&m Paxos at their bound and one past it, on every graph of the zoo: over survivor sets."""

from __future__ import annotations

import itertools
import random
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache
from typing import ClassVar

from rayrdma.model.graph import Graph
from rayrdma.model.protocol import Protocol
from rayrdma.protocols import MMPaxosLinear
from rayrdma.protocols.hybrid_ben_or import HybridBenOr
from rayrdma.protocols.mm_paxos import MMPaxos
from tests.clusters.zoo import ZOO
from tests.fuzz import Run

from .runs import all_but, run_on

TOLERATED = {
    "K_4": 3, "K_5": 4, "K_8": 7, "no edges, n=5": 2, "no edges, n=8": 3, "C_5": 4, "C_6": 4, "C_8": 5, "C_9": 6,
    "C_12": 7, "C_16": 9, "2 x K_3 + bridge": 3, "2 x K_4 + bridge": 4, "2 x K_5 + bridge": 5, "2 x K_3": 2, "Q_3": 6,
    "Q_4": 13, "Petersen": 8, "K_3,3": 5, "star": 4, "circulant 13 {1,5}": 11, "torus 4x4": 13, "clusters 5+1+1": 4,
}  # fmt: skip
"""How many crashes: the table of 10.4."""
PAST = [name for name, tolerated in TOLERATED.items() if tolerated < ZOO[name].n - 1]
"""Where one more can crash and leave somebody."""


@cache
def graph(name: str) -> Graph:
    return ZOO[name].graph()


@cache
def worst_survivors(name: str, count: int) -> tuple[int, ...]:
    """Of all sets of ``count`` processes, one that represents as few as can be."""
    reach = [sum(1 << other for other in graph(name).closed(p)) for p in range(graph(name).n)]

    def represented(survivors: tuple[int, ...]) -> int:
        union = 0
        for survivor in survivors:
            union |= reach[survivor]
        return union.bit_count()

    return min(itertools.combinations(range(graph(name).n), count), key=represented)


@dataclass(frozen=True)
class GraphBound:
    """One row: a graph of the zoo, and whether as many processes crash as HBO tolerates on it, or one more."""

    name: str
    tolerated: bool
    schedules: int = 20
    protocol: ClassVar[type[Protocol]] = HybridBenOr

    def __str__(self) -> str:
        return f"{self.protocol.name} {'at' if self.tolerated else 'past'} its bound on {self.name}"

    def run(self, seed: int) -> Run:
        """At the bound they crash before the start, or at any moment, and the worst ones survive, or any.

        Past it they crash before the start, and those survive who represent no majority.
        """
        rng = random.Random(f"{self.name}/{seed}")
        n, count = graph(self.name).n, survivors(self.name, self.tolerated)
        alive: Sequence[int] = worst_survivors(self.name, count)
        if self.tolerated and rng.random() < 0.5:
            alive = rng.sample(range(n), count)
        at_any_moment = rng if self.tolerated and rng.random() < 0.5 else None
        return run_on(self.protocol, graph(self.name), seed, all_but(alive, n, at_any_moment))

    def reason(self) -> str:
        represented = len(graph(self.name).represented(worst_survivors(self.name, survivors(self.name, False))))
        return f"represented {represented} of {graph(self.name).n}, needs > {graph(self.name).n // 2}"

    def verdict(self, seed: int, outcome: Run) -> str:
        """``decided``, ``blocked`` for the right reason, or what is wrong with it."""
        if violations := outcome.violations():
            return f"violated {violations[0]}"
        if self.tolerated:
            return "decided" if outcome.decided() else "wrong: it blocked"
        reasons = set(outcome.observation.undecided.values())
        blocked = (
            outcome.kernel.quiescent
            and not outcome.observation.decisions
            and any(self.reason() in reason for reason in reasons)
        )
        return "blocked" if blocked else f"wrong: {reasons}, not {self.reason()}"


def survivors(name: str, tolerated: bool) -> int:
    return graph(name).n - TOLERATED[name] - (not tolerated)


class MMBound(GraphBound):
    """The same of m&m Paxos."""

    protocol = MMPaxos


class LinearBound(GraphBound):
    protocol = MMPaxosLinear


GRAPH_BOUNDS = [
    bound
    for of in (GraphBound, MMBound, LinearBound)
    for bound in (*(of(name, True) for name in TOLERATED), *(of(name, False) for name in PAST))
]
