"""m&m Paxos in the batch engine: the simulator takes the same course on the same draws, and the command tells it."""

from __future__ import annotations

from collections import Counter
from itertools import takewhile
from typing import Any

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from rayrdma.clusters.topology import Topology, make_topology
from rayrdma.laboratory.checks.registry import check
from rayrdma.laboratory.faults.plan import Crash
from rayrdma.laboratory.simulator.batch import kernels
from rayrdma.laboratory.simulator.batch.ballots import decide, ordered_responses
from rayrdma.laboratory.simulator.batch.population import Population
from rayrdma.laboratory.simulator.batch.shard import toss
from rayrdma.laboratory.simulator.kernel import Kernel
from rayrdma.laboratory.simulator.run import observe
from rayrdma.laboratory.simulator.schedule import LOST, Constant
from rayrdma.model.trace import Decided, Delivered, Sent
from rayrdma.protocols.mm_paxos import AcceptedBy, MMPaxos, Promised
from rayrdma.protocols.paxos import Accept
from tests.cli.command import Command
from tests.cli.conftest import rayrdma

__all__ = ["rayrdma"]

LONG = 10_000
"""Delays: longer than all answers take."""


class Patient(MMPaxos):
    """It speaks for neighbours after everybody has answered for itself."""

    name = "mm-paxos-patient"
    patience = LONG


class InThatOrder(Constant):
    """What comes to the leader takes as long as the batch run says; and who gets the request of a leader that dies."""

    detection = 3 * LONG

    def __init__(self, population: Population, seed: int) -> None:
        self._population, self._seed = population, seed
        self._leader = int(population.senders[0])
        self._reached = toss(seed, kernels.REACHED, 0, np.arange(population.n, dtype=np.int32))
        self._said: Counter[int] = Counter()
        self._orders: dict[int, dict[tuple[int, int], int]] = {}

    def delay(self, process: int, memory: int, now: int) -> int:
        if memory >= 0:
            return 1
        to = -1 - memory
        if process == 0 and not self._population.alive[0]:
            return 1 if self._reached[to] else LOST
        if to != self._leader:
            return 1
        reach = self._population.indices[self._population.indptr[process] : self._population.indptr[process + 1]]
        spoken = [process]
        if 2 * len(self._population.senders) <= self._population.n:
            spoken += [int(acceptor) for acceptor in reach if acceptor != process]
        asks = process == self._leader  # itself, too
        phase, number = divmod(self._said[process], len(spoken) + asks)
        self._said[process] += 1
        if asks and number == 0:
            return 1
        if phase not in self._orders:
            pairs = zip(
                *(each.tolist() for each in ordered_responses(self._population, self._seed, phase)), strict=True
            )
            self._orders[phase] = {pair: position for position, pair in enumerate(pairs)}
        return 1 + self._orders[phase].get((process, spoken[number - asks]), 0)


def population_of(topology: Topology, alive: Any) -> Population:
    return Population(np.array(alive, bool), np.zeros(topology.n, np.int8), *topology.closed())


@pytest.mark.slow
@given(
    n=st.integers(4, 64),
    degree=st.sampled_from((2, 3, 4, 6)),
    share=st.floats(0.05, 1),
    seed=st.integers(0, 2**40),
)
def test_both_engines_take_the_same_course(n: int, degree: int, share: float, seed: int) -> None:
    n += n * degree % 2
    if degree >= n:
        degree = 2
    topology = make_topology("random-regular", processes=n, degree=degree, seed=seed % 100)
    alive = np.random.default_rng(seed).random(n) < share
    alive[seed % n] = True
    population = population_of(topology, alive)
    batch = decide(population, seed)
    crashes = [Crash(process=p, at=0 if p else 1) for p in range(n) if not alive[p]]
    kernel = Kernel(
        Patient,
        [f"v{p}" for p in range(n)],
        n,
        InThatOrder(population, seed),
        crashes,
        graph=topology.graph(),
        trace=True,
    )
    kernel.run()
    observation = observe(kernel)
    assert check(observation) == []
    assert batch.violation is None
    trace = kernel.trace or []
    if not batch.taken[-1]:
        assert not observation.decisions
        lacks = f"represented {batch.represented} of {n}, needs > {n // 2}"
        assert lacks in observation.undecided[batch.leader]
        return
    first = observation.decisions[0]
    assert first.process == batch.leader
    # Who had spoken for neighbours when the first leader asked for it has a write and a read behind it.
    assert 0 <= first.depth - batch.delays <= (0 if alive[0] else 4)
    assert first.value == ("v0" if batch.adopted else f"v{batch.leader}")
    before = list(takewhile(lambda event: not isinstance(event, Decided), trace))
    accepts = [at for at, event in enumerate(before) if isinstance(event, Sent) and isinstance(event.message, Accept)]
    until = next(at for at in accepts if before[at].process == batch.leader)  # type: ignore[attr-defined]
    taken = [
        sum(isinstance(event, Delivered) and isinstance(event.message, kind) for event in part)
        for kind, part in ((Promised, before[:until]), (AcceptedBy, before[until:]))
        if kind is AcceptedBy or not alive[0]
    ]
    assert taken == batch.taken


@pytest.mark.parametrize(("alive", "delays"), [(600, 2), (400, 6)])
def test_a_living_first_leader_needs_one_phase(alive: int, delays: int) -> None:
    """A round trip, and one to neighbours' memories in between if half of the processes crashed."""
    topology = make_topology("random-regular", processes=1000, degree=8)
    decision = decide(population_of(topology, np.arange(1000) < alive), 3)
    assert (decision.delays, decision.leader, len(decision.sent)) == (delays, 0, 1)


def test_the_command_tells_a_decision(rayrdma: Command) -> None:
    run = ["scale", "--protocol", "mm-paxos", "--topology", "random-regular", "--degree", "16", "--processes", "2000"]
    finished = rayrdma(*run, "--crash", "random", "--fraction", "0.7")
    assert finished.code == 0
    assert finished.output.startswith("mm-paxos  decided\n")
    assert "memories had accepted the value of p0 when it crashed, and p" in finished.output
    told = rayrdma(*run, "--crash", "random", "--fraction", "0.98", "--json")
    assert told.code == 2
    assert told.json["reason"] == f"represented {told.json['represented']} of 2000, needs > 1000"
