"""Runs under attack: seeded schedules, Byzantine processes, and whether the attack changed anything at all."""

from __future__ import annotations

import random
from collections.abc import Sequence

from rayrdma.laboratory.checks.outcome import termination
from rayrdma.laboratory.faults.behaviour import Behaviour
from rayrdma.laboratory.faults.plan import Byzantine, Fault
from rayrdma.laboratory.simulator.kernel import Kernel, World
from rayrdma.laboratory.simulator.run import observe
from rayrdma.laboratory.simulator.schedule import Adversary, Jitter, Schedule
from rayrdma.model.protocol import Protocol
from tests.fuzz import Run

EVENT_LIMIT = 200_000


def schedule(seed: int, n: int, m: int) -> Schedule:
    """Chaos for a while, then a timely network."""
    return Jitter(seed, n, until=60) if seed % 4 == 3 else Adversary(seed, n, m)


def lawless(seed: int, n: int, behaviours: Sequence[type[Behaviour]]) -> list[Fault]:
    """Each of the behaviours at a process of its own; mostly the first or the second leader is one of them."""
    rng = random.Random(seed)
    processes = rng.sample(range(n), len(behaviours))
    leader = (0, 1, rng.randrange(n))[seed % 3]
    if leader not in processes:
        processes[0] = leader
    return [Byzantine(process, behaviour) for process, behaviour in zip(processes, behaviours, strict=True)]


def attack(
    protocol: type[Protocol],
    n: int,
    m: int,
    seed: int,
    faults: Sequence[Fault],
    *,
    instance: int = 0,
    world: World | None = None,
    trace: bool = True,
) -> Run:
    kernel = Kernel(
        protocol,
        [f"v{id}" for id in range(n)],
        m,
        schedule(seed, n, m),
        faults,
        seed=str(seed),
        instance=instance,
        world=world,
        trace=trace,
    )
    kernel.run(EVENT_LIMIT)
    kernel.close()
    return Run(seed, faults, kernel, observe(kernel))


def all_decided(outcome: Run) -> bool:
    """Every correct process has decided; a Byzantine one may go on."""
    return not outcome.kernel.undecided() and termination(outcome.observation) is None
