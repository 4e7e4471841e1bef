"""Byzantine agreement on a graph: it holds at the graph's bound, and the attack of the proof breaks it beyond that."""

import csv
import dataclasses
import random

import pytest

from rayrdma import (
    Byzantine,
    Crash,
    Experiment,
    Restart,
    RunConfig,
    ScalingConfig,
    Sweep,
    UsageError,
    explore,
    make_topology,
)
from rayrdma.clusters.topology import Topology
from rayrdma.laboratory.checks.registry import checks_for
from rayrdma.laboratory.faults.behaviour import Behaviour
from rayrdma.laboratory.faults.byzantine import BEHAVIOURS
from rayrdma.laboratory.faults.byzantine.graph import conflicting_header, split_into_sides, unjustified_decision
from rayrdma.laboratory.mutants import MUTANTS
from rayrdma.laboratory.simulator.explore.draw import Shape, draw
from rayrdma.laboratory.simulator.explore.hunt import hunt
from rayrdma.laboratory.studies.exploration.system import choose_shape
from rayrdma.model.regions import ENCODE
from rayrdma.model.signatures import Signed
from rayrdma.protocols.automaton import Received
from rayrdma.protocols.broadcast import ATTEST, SENT
from rayrdma.protocols.mm_robust_paxos import (
    COPY_BYTES,
    EVENT_BYTES,
    Announced,
    Attested,
    Certificate,
    MMRobustPaxos,
    max_messages,
)
from tests.schedules import schedules

NAME = MMRobustPaxos.name
GRAPHS = {
    "petersen": (make_topology("petersen"), 4),
    "star": (make_topology("star", processes=9), 4),
    "random-of-9": (make_topology("random-regular", processes=9, degree=4, seed=1), 4),
    "random-of-12": (make_topology("random-regular", processes=12, degree=4, seed=0), 5),
}
"""Each graph with its tolerance. Messages alone tolerate 3, 2, 2 and 3."""
ATTACKS = [name for name, each in BEHAVIOURS.items() if not each.attacks or MMRobustPaxos in each.attacks]


def run(topology, faults, **config):
    return Experiment(NAME, scaling=ScalingConfig(topology=topology), faults=faults, run=RunConfig(**config)).run()


def attackers(processes, behaviour):
    return [Byzantine(process, behaviour) for process in processes]


@pytest.mark.sampled
@pytest.mark.parametrize("name", GRAPHS)
def test_a_search_reaches_the_graphs_bound_and_finds_nothing(name):
    topology, tolerance = GRAPHS[name]
    shape = choose_shape(MMRobustPaxos, None, None, topology)
    drawn = (draw(MMRobustPaxos, seed, "swarm", shape=shape).case.scenario for seed in range(40))
    assert max(len(scenario.byzantine()) for scenario in drawn) == tolerance
    tally = hunt(MMRobustPaxos, schedules(5), "swarm", shape=shape)
    assert not tally.findings


@pytest.mark.sampled
@pytest.mark.parametrize("attack", ATTACKS)
def test_the_petersen_graph_decides_beside_four_attackers(attack):
    for seed in schedules(1):
        faults = attackers([0, *random.Random(seed).sample(range(1, 10), 3)], attack)
        result = run(make_topology("petersen"), faults, schedule="jitter", seed=seed)
        assert (result.verdict, result.promises) == ("decided", ""), (seed, result.reason)


def test_one_more_than_the_bound_makes_a_ring_disagree():
    ring = make_topology("ring", processes=10)
    assert run(ring, attackers((0, 1, 5), "two-neighbourhoods")).verdict == "decided"
    result = run(ring, attackers((0, 1, 5, 6), "two-neighbourhoods"))
    assert result.verdict == "violated"
    sides = {value: {id for id, each in result.decisions.items() if each == value} for value in ("v0", "another")}
    assert sorted(map(sorted, sides.values())) == [["p2", "p3", "p4"], ["p7", "p8", "p9"]]
    assert result.promises.endswith("f = 4 needs n > 3f or a graph that tolerates 8 crashes, and this one tolerates 6")


@pytest.mark.slow
def test_a_search_finds_that_attack_if_the_bound_is_overstated():
    """Six crashes can partition a ring of eight, so it tolerates two Byzantine processes, and not three."""
    graph = dataclasses.replace(make_topology("ring", processes=8).graph(), resilience=6)
    seeds = range(1880, 4000)  # one schedule in a hundred violates I1, and the first to disagree is this one
    tally = hunt(MMRobustPaxos, seeds, "swarm", shape=Shape(8, 8, graph, None, True), only={"agreement"})
    (finding,) = tally.findings.values()
    assert [each.name for each in finding.case.scenario.byzantine().values()] == ["two-neighbourhoods"] * 3


def test_half_of_the_processes_block_any_graph_and_the_result_says_why():
    result = run(make_topology("petersen"), [*attackers(range(4), "silent"), Crash(process=4)])
    assert result.verdict == "blocked"
    assert "needs 6 of 10 attestations, has 5" in result.reason
    assert result.promises.endswith("more than 4 of these 10 processes fail: f = 5 needs n > 2f")


@pytest.mark.parametrize("protocol", [NAME, "mm-broadcast"])
def test_the_result_says_that_a_crashed_memory_may_block_the_run(protocol):
    result = Experiment(protocol, faults=[Crash(memory=1)]).run()
    assert (result.verdict, result.promises) == ("blocked", f"{protocol} may block if a memory crashes")


def test_a_crashed_memory_does_not_hide_the_note_about_a_restart():
    result = Experiment(NAME, faults=[Crash(memory=1), Restart(0, 3)]).run()
    assert result.promises == f"{NAME} promises nothing if processes restart"


def test_a_search_says_which_of_the_selected_faults_it_does_not_inject():
    found = explore(NAME, faults=["memory-crash", "crash"], budget=1)
    assert found.exit_code == 2
    assert found.untested[0].startswith(
        f"no schedule has a memory-crash fault, because {NAME} tolerates none in this system"
    )
    (line,) = explore("pbft", byzantine=["silent"], processes=3, budget=1).untested
    assert line.startswith("no schedule has a byzantine fault")
    assert not explore(NAME, budget=1).untested


def test_a_search_refuses_an_attack_that_names_its_process():
    with pytest.raises(UsageError, match="chooses the Byzantine processes itself; write silent instead of p0:silent"):
        explore(NAME, byzantine=["p0:silent"])


TWO_CLIQUES = Topology.from_edges(10, [(a, b) for a in range(10) for b in range(a) if (a < 5) == (b < 5)], "cliques")


@pytest.mark.parametrize("topology", [make_topology("none", processes=10), TWO_CLIQUES], ids=["no edges", "two parts"])
def test_a_disconnected_graph_has_the_bound_of_messages(topology):
    at_bound = run(topology, attackers((0, 1, 5), "two-neighbourhoods"))
    assert (at_bound.verdict, at_bound.promises) == ("decided", "")
    beyond = run(topology, attackers((0, 1, 5, 6), "two-neighbourhoods"))
    assert beyond.verdict == "violated"
    assert "more than 3 of these 10 processes fail: f = 4 needs n > 3f" in beyond.promises


@pytest.mark.parametrize("n", [1, 2])
def test_the_smallest_systems_decide(n):
    assert run(make_topology("none", processes=n), []).verdict == "decided"


def test_the_sides_have_no_common_memory_if_that_is_possible():
    ring = make_topology("ring", processes=10).graph()
    assert split_into_sides(ring, [2, 7, 3, 8, 4, 9], 3) == ({2, 3, 4}, {7, 8, 9})
    assert split_into_sides(ring, range(7), 2) == ({0, 1}, {4, 5, 6})
    assert split_into_sides(ring, range(7), 3) == ({0, 1, 2}, {3, 4, 5, 6})


def flooder(count):
    class Flooder(Behaviour):
        name = "flooder"

        async def run(self, value):
            process = self.process
            for number in range(1, count):
                header = conflicting_header(process.id, number)
                attestation = process.sign(ATTEST, header)
                process.send(0, Announced(process.sign(SENT, header)))
                process.send(0, Attested(attestation))
                process.send(0, Certificate(process.id, unjustified_decision(number), (attestation,) * 2))
                await process.sleep(1)

    return Flooder


def test_what_a_flooded_process_keeps_stops_growing(monkeypatch):
    protocols = []
    construct = MMRobustPaxos.__init__
    monkeypatch.setattr(MMRobustPaxos, "__init__", lambda *args: protocols.append(args[0]) or construct(*args))
    assert Experiment(NAME, faults=[Byzantine(2, flooder(20 * max_messages(3)))]).run().verdict == "decided"
    victim = next(each for each in protocols if each.process.id == 0)
    links = victim.transmitter.links
    assert sum(origin == 2 for origin, _ in links.copies) == max_messages(3)
    assert not any(origin == 2 for origin, _ in links.certificates)
    assert not any([links._unchecked, links._uncertified, *victim.process._inbox.values()])


def test_the_size_estimates_are_upper_bounds():
    n = 2_000
    copy = Signed(n, SENT, conflicting_header(n, max_messages(n)), bytes(64))
    assert len(ENCODE(copy)) <= COPY_BYTES
    assert len(ENCODE(Received(n, max_messages(n)))) <= EVENT_BYTES


def test_each_invariant_has_a_mutant_that_it_catches():
    """`tests/laboratory/mutants/test_caught.py` runs them."""
    names = (check.__name__ for check in checks_for(MMRobustPaxos))
    invariants = {name[:2].upper() for name in names if name[1].isdigit()}
    assert invariants == {f"I{number}" for number in range(1, 10)}
    assert invariants == {mutant.shows[0] for mutant in MUTANTS if mutant.protocol is MMRobustPaxos}


@pytest.mark.slow
def test_a_sweep_gives_it_the_byzantine_bound(tmp_path):
    Sweep([NAME, "mm-paxos"], topologies=["petersen"]).run(tmp_path)
    with open(tmp_path / "results.csv", newline="") as file:
        assert {row["protocol"]: row["tolerated"] for row in csv.DictReader(file)} == {NAME: "4", "mm-paxos": "8"}
