"""HBO and m&m Paxos on real actors: each process has its own memory, which only its neighbours reach."""

from __future__ import annotations

import pytest

from rayrdma.actors.coordinator import Coordinator
from rayrdma.clusters.topology import Topology, make_topology
from rayrdma.laboratory.checks.registry import check
from rayrdma.laboratory.experiment import Experiment, RunConfig, ScalingConfig
from rayrdma.laboratory.faults.plan import After, Crash
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.model.permissions import everyone
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Region
from rayrdma.protocols import BenOr, HybridBenOr, HybridBenOrCommonCoin, HybridBenOrRegisters, MMPaxos
from tests.protocols.graphs.test_protocols import Trespasser

pytestmark = pytest.mark.live

PETERSEN = make_topology("petersen")


def on(
    topology: Topology, protocol: type[Protocol], transport: str, crashes: tuple[Crash, ...] = (), **more: int
) -> Scenario:
    n = topology.n
    inputs = tuple(process % 2 for process in range(n))
    return Scenario(
        protocol, inputs, n, crashes, graph=topology.graph(), transport=transport, processes_per_actor=n // 2, **more
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("protocol", "transport"),
    [
        (HybridBenOr, "ray-channel"),
        (HybridBenOrRegisters, "shm"),
        (HybridBenOrCommonCoin, "ray-channel"),
        (MMPaxos, "shm"),
    ],
)
def test_rounds_on_a_ring(on_ray: str, protocol: type[Protocol], transport: str) -> None:
    with Coordinator.start(on(make_topology("ring", processes=6), protocol, transport, rounds=3)) as coordinator:
        assert coordinator.transports == {transport: 18}  # each process has its own memory and two others
        for observation in coordinator.rounds():
            assert check(observation) == []
            assert (observation.undecided, observation.holdup) == ({}, None)
            assert len(observation.decisions) == 6


@pytest.mark.slow
@pytest.mark.parametrize(("protocol", "delays", "rounds"), [("hybrid-ben-or", 6, 1), ("mm-paxos", 2, 0)])
def test_a_common_case_takes_the_delays_of_the_simulator(on_ray: str, protocol: str, delays: int, rounds: int) -> None:
    """A leader of m&m Paxos does not wait for an actor that is late. On a busy machine it is in every second round."""
    run = RunConfig("ray", "shm", rounds=50)
    scaling = ScalingConfig(topology=PETERSEN, processes_per_actor=5)
    result = Experiment(protocol, [1] * 10, scaling=scaling, run=run).run()
    assert (result.verdict, result.transports) == ("decided", {"shm": 40})
    assert min(round.first_decision_delays or 0 for round in result.round_log) == delays
    assert {round.rounds_taken for round in result.round_log} == {rounds}


@pytest.mark.slow
def test_two_survivors_of_ten_decide_on_the_petersen_graph(on_ray: str) -> None:
    crashes = tuple(Crash(process=process, at=0.0 if process % 2 else After("swap", 3)) for process in range(2, 10))
    with Coordinator.start(on(PETERSEN, HybridBenOr, "ray-channel", crashes)) as coordinator:
        observation = coordinator.run_round(1)
    assert check(observation) == []
    assert (observation.undecided, observation.holdup) == ({}, None)
    assert {0, 1} <= {decided.process for decided in observation.decisions}


@pytest.mark.slow
def test_one_survivor_of_ten_blocks_and_says_why(on_ray: str) -> None:
    crashes = tuple(Crash(process=process) for process in range(1, 10))
    scaling = ScalingConfig(topology=PETERSEN, processes_per_actor=5)
    run = RunConfig("ray", "shm")
    result = Experiment("hybrid-ben-or", scaling=scaling, run=run, faults=crashes).run()
    assert (result.verdict, result.reason) == ("blocked", "p0 represented 4 of 10, needs > 5")


@pytest.mark.slow
def test_the_owner_of_a_memory_is_killed_and_its_neighbours_go_on_with_it(on_ray: str) -> None:
    """The centre of a star dies by kill -9 after its first operation; each leaf still speaks for it."""
    star = make_topology("star", processes=4)
    scenario = Scenario(
        HybridBenOr, (0, 1, 0, 1), 4, (Crash(process=0, at=After("swap", 2)),), graph=star.graph(), transport="shm"
    )
    with Coordinator.start(scenario) as coordinator:
        observation = coordinator.run_round(1)
        assert coordinator.dead() == ([0], [])
    assert check(observation) == []
    assert {decided.process for decided in observation.decisions} == {1, 2, 3}


@pytest.mark.slow
def test_a_memory_refuses_whoever_is_no_neighbour(on_ray: str) -> None:
    """Whoever is no neighbour has no connection, and gets a NAK all the same."""
    ring = make_topology("ring", processes=6)
    scaling = ScalingConfig(topology=ring, processes_per_actor=3)
    result = Experiment(Trespasser, [1] * 6, scaling=scaling, run=RunConfig("ray", "ray-channel")).run()
    assert (result.verdict, len(result.decisions)) == ("decided", 6), result.reason


@pytest.mark.slow
def test_sixty_four_processes(on_ray: str) -> None:
    topology = make_topology("random-regular", processes=64, degree=4)
    with Coordinator.start(on(topology, HybridBenOrCommonCoin, "shm", rounds=2)) as coordinator:
        assert coordinator.transports == {"shm": 64 * 5}
        for observation in coordinator.rounds():
            assert check(observation) == []
            assert len(observation.decisions) == 64, observation.undecided


def test_ben_or_needs_messages_only(on_ray: str) -> None:
    with Coordinator.start(Scenario(BenOr, (0, 1, 1, 0, 1), 0, (Crash(process=0), Crash(process=1)))) as coordinator:
        observation = coordinator.run_round(1)
    assert check(observation) == []
    assert {decided.process for decided in observation.decisions} == {2, 3, 4}


class LongValues(Protocol):
    """Each process decides what it reads back after writing a value that is longer than ``short_bytes``."""

    name = "long-values"
    elects = False

    @classmethod
    def regions(cls, n):
        return [Region("cell", n, everyone(n), of=tuple[str, ...], register_bytes=10_000, short_bytes=100)]

    async def propose(self, value):
        await self.process.write(0, "cell", self.process.id, ("v0",) * 1000)
        self.process.decide((await self.process.read_region(0, "cell"))[self.process.id][-1])


@pytest.mark.slow
@pytest.mark.parametrize("transport", ["shm", "ray-channel"])
def test_a_value_may_be_longer_than_the_usual_size_of_its_region(on_ray, transport):
    scaling = ScalingConfig(2, 1, processes_per_actor=2)
    assert Experiment(LongValues, scaling=scaling, run=RunConfig("ray", transport, rounds=2)).run().verdict == "decided"
