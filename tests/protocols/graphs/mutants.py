"""The classical mistakes in Ben-Or, in HBO and in its objects."""

from __future__ import annotations

import inspect
import random
from collections.abc import Iterable
from functools import cache
from pathlib import Path

from rayrdma.laboratory.checks.observation import Violation
from rayrdma.laboratory.checks.outcome import termination
from rayrdma.model.graph import Graph
from rayrdma.model.protocol import Protocol
from rayrdma.protocols.ben_or import BenOr
from rayrdma.protocols.hybrid_ben_or import HybridBenOr
from rayrdma.protocols.hybrid_ben_or_registers import HybridBenOrRegisters
from tests.fuzz import Run
from tests.mutation import SeededMutant

from .runs import all_but, no_edges, ring, run_on, star

TOLERATED: tuple[tuple[Graph, int], ...] = ((ring(6), 4), (star(6), 3), (no_edges(6), 2), (ring(5), 4))
"""Small graphs, and how many crashes HBO tolerates on them."""


def at_the_bound(protocol: type[Protocol], seed: int) -> Run:
    """Nobody crashes, or as many as are tolerated, from the start or at any moment."""
    graph, tolerated = TOLERATED[seed % len(TOLERATED)]
    rng = random.Random(f"survivors/{seed}")
    crashes = rng.choice((0, tolerated))
    survivors = rng.sample(range(graph.n), graph.n - crashes)
    return run_on(protocol, graph, seed, all_but(survivors, graph.n, rng if rng.random() < 0.5 else None))


class GraphMutant(SeededMutant):
    """A mistake that is looked for at the bound of small graphs, where everybody alive has to decide."""

    def first_caught(self, seeds: Iterable[int]) -> tuple[int, list[Violation]] | None:
        for seed in seeds:
            outcome = at_the_bound(self.build(), seed)
            never = termination(outcome.observation)
            violations = [*outcome.violations(), *([never] if never is not None else [])]
            if violations:
                return seed, violations
        return None


class RoundsMutant(GraphMutant):
    """A mistake in Ben-Or's rounds, looked for in HBO, which has the same."""

    @cache  # noqa: B019 - there is a fixed number of mutants
    def build(self) -> type[Protocol]:
        wrong = {name: value for name, value in vars(super().build()).items() if inspect.isfunction(value)}
        del wrong["__init__"]  # it is the honest one
        own = {name: value for name, value in wrong.items() if name not in vars(HybridBenOr)}
        return type("HybridBenOr", (HybridBenOr,), own)


HERE = Path(__file__).parent
MUTANTS: tuple[SeededMutant, ...] = (
    *RoundsMutant.read(HERE / "ben_or.diff", BenOr),
    *GraphMutant.read(HERE / "hybrid_ben_or.diff", HybridBenOr),
    *GraphMutant.read(HERE / "hybrid_ben_or_registers.diff", HybridBenOrRegisters),
)
