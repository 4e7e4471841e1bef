"""The classical mistakes in registers of optimal resilience and in the consensus over them."""

from __future__ import annotations

import random
from collections.abc import Iterable
from functools import cache
from pathlib import Path
from typing import Any

from rayrdma.clusters.topology import make_topology
from rayrdma.laboratory.checks.linearizability import check_linearizability
from rayrdma.laboratory.checks.mixed import c1_nobody_prefers_anything_else
from rayrdma.laboratory.checks.observation import Violation
from rayrdma.laboratory.checks.outcome import OUTCOME, termination
from rayrdma.laboratory.mutants.mutant import mutate
from rayrdma.model.graph import Graph, complete
from rayrdma.model.protocol import Protocol
from rayrdma.protocols import mixed_register
from rayrdma.protocols.mixed_consensus import MixedConsensus
from tests.fuzz import Run
from tests.mutation import SeededMutant
from tests.protocols.graphs.runs import all_but

from .mixed import Cliques, Script, graph, history, run_on

GRAPHS = tuple(map(graph, ("C_5", "star", "Petersen", "no edges, n=5")))
"""On three of these a process waits for nobody, on the last one it has nobody's memory."""
SMALL = (complete(2), complete(3), make_topology("none", processes=3).graph(1), graph("C_5"))


def at_the_bound(protocol: type[Protocol], graph: Graph, seed: int) -> Run:
    """Nobody or as many as are tolerated, at any moment."""
    rng = random.Random(seed)
    assert graph.resilience is not None
    faults = all_but(rng.sample(range(graph.n), graph.n - rng.choice((0, graph.resilience))), graph.n, rng)
    return run_on(protocol, graph, seed, faults, by=Cliques(seed, graph.n))


class RegisterMutant(SeededMutant):
    """A mistake in the registers: it counts as caught when they are not atomic, or not wait-free."""

    @cache  # noqa: B019 - there is a fixed number of mutants
    def build(self) -> type[Protocol]:
        wrong = mutate(mixed_register, self.name, self.edits, self.helpers)["MixedRegisters"]
        return type("Script", (Script,), {"registers": wrong})

    def first_caught(self, seeds: Iterable[int]) -> tuple[int, list[Violation]] | None:
        for seed in seeds:
            observation = at_the_bound(self.build(), GRAPHS[seed % len(GRAPHS)], seed).observation
            verdict = check_linearizability(history(observation))
            wrong = [] if verdict.linearizable else [Violation("atomicity", str(verdict))]
            if (never := termination(observation)) is not None:
                wrong.append(never)
            if wrong:
                return seed, wrong
        return None


HERE = Path(__file__).parent
REGISTERS = RegisterMutant.read(HERE / "mixed_register.diff", Script)


class ConsensusMutant(SeededMutant):
    """A mistake in the consensus, or in the registers under it: caught when C1 or an outcome is wrong, or it blocks."""

    def first_caught(self, seeds: Iterable[int]) -> tuple[int, list[Violation]] | None:
        for seed in seeds:
            observation = at_the_bound(self.build(), SMALL[seed % len(SMALL)], seed).observation
            checks = (*OUTCOME, c1_nobody_prefers_anything_else, termination)
            wrong = [violation for check in checks if (violation := check(observation)) is not None]
            if wrong:
                return seed, wrong
        return None


def over(name: str, budget: int) -> ConsensusMutant:
    """The consensus over registers with a mistake."""
    wrong: Any = next(mutant for mutant in REGISTERS if mutant.name == name).build()
    made = "self.registers = MixedRegisters(process)", "self.registers = Wrong(process)"
    return ConsensusMutant(
        MixedConsensus, f"a register {name}", (str(budget),), (made,), helpers={"Wrong": wrong.registers}
    )


CONSENSUS = (
    *ConsensusMutant.read(HERE / "mixed_consensus.diff", MixedConsensus),
    over("waits for one answer too few", budget=200),
    over("stores in its own memory only", budget=600),
    over("looks into its own memory only", budget=700),
    over("counts answers to older requests", budget=500),
    over("forgets what it knew for what it is told", budget=200),
)

BREAKS = {
    "R1": "forgets what it knew for what it is told",
    "R2": "does not count its writes",
    "R3": "says stored before the writes are acked",
    "R4": "looks into its own memory only",
    "R5": "counts answers to older requests",
}
"""A mistake that each invariant of the registers is broken by."""
