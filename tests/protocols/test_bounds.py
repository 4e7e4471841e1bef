"""What happens at the bounds, and one past them: who crashes when, why nobody decides, and that rounds go on.

`tests.laboratory.test_soak` holds the bounds themselves.
"""

from __future__ import annotations

import random

import pytest

from rayrdma.laboratory.checks.registry import check
from rayrdma.laboratory.faults.plan import Fault, Pause
from rayrdma.laboratory.simulator.kernel import Kernel, World
from rayrdma.laboratory.simulator.run import observe
from rayrdma.model.protocol import Protocol
from rayrdma.model.quorums import majority
from rayrdma.protocols import AlignedPaxos
from tests.fuzz import CRASH_TOLERANT, EVENT_LIMIT, random_crashes, schedule
from tests.schedules import schedules

from .bounds import (
    AT_THE_BOUND,
    MAJORITY_GONE,
    MEMORIES_GONE,
    PROCESSES_GONE,
    Bound,
)


@pytest.mark.sampled
@pytest.mark.parametrize("bound", [bound for bound in AT_THE_BOUND if bound.crashed_processes], ids=str)
def test_some_crash_after_they_decided_and_some_before(bound: Bound) -> None:
    """Else uniform agreement would never be at stake, or termination."""
    came = set()
    for seed in range(60):
        outcome = bound.run(seed)
        decided = {decision.process for decision in outcome.observation.decisions}
        came |= {process in decided for process in outcome.kernel.world.dead_processes}
    assert came == {True, False}


@pytest.mark.parametrize("bound", [*MEMORIES_GONE, *PROCESSES_GONE, *MAJORITY_GONE], ids=str)
def test_the_reason_names_who_is_missing(bound: Bound) -> None:
    memories, processes = (bound.m, bound.crashed_memories), (bound.n, bound.crashed_processes)
    together = bound.n + bound.m, bound.crashed_memories + bound.crashed_processes
    what, (all_of_them, crashed) = (
        ("agents", together)
        if bound in MAJORITY_GONE
        else ("memories", memories)
        if bound in MEMORIES_GONE
        else ("processes", processes)
    )
    undecided = bound.run(0).observation.undecided
    needs = f"needs {majority(all_of_them)} of {all_of_them} {what}, {all_of_them - crashed} alive"
    assert undecided[min(undecided)] == needs


def tolerable(protocol: type[Protocol], rng: random.Random, n: int, m: int) -> tuple[int, int]:
    if issubclass(protocol, AlignedPaxos):
        together = rng.randrange((n + m + 1) // 2)
        processes = rng.randint(max(0, together - m), min(together, n - 1))
        return processes, together - processes
    return rng.randrange(n if m else (n + 1) // 2), rng.randrange((m + 1) // 2) if m else 0


@pytest.mark.sampled
@pytest.mark.parametrize("protocol", CRASH_TOLERANT, ids=lambda protocol: protocol.name)
def test_rounds_on_the_same_parties(protocol: type[Protocol]) -> None:
    """As many crashes as the protocol tolerates, and pauses, over four rounds: every round is a good one."""
    for seed in schedules(20):
        rng = random.Random(seed)
        n, m = rng.choice((2, 3, 4)), rng.choice((3, 5)) if protocol.needs_memories else 0
        faults: list[Fault] = [
            *random_crashes(rng, n, m, *tolerable(protocol, rng, n, m)),
            *(Pause(process, at, at + 40) for process in range(n) if (at := rng.randrange(300)) < 150),
        ]
        world = World()
        for round in range(4):
            adversary = schedule(4 * seed + round, n, m)
            kernel = Kernel(protocol, [f"v{id}" for id in range(n)], m, adversary, faults, world=world, trace=True)
            kernel.run(EVENT_LIMIT)
            where = f"seed={seed}, round={round}, n={n}, m={m}, faults={','.join(map(str, faults))}"
            assert check(observe(kernel)) == [], where
            assert kernel.quiescent, where
            assert not kernel.undecided(), where
