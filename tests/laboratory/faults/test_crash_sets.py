"""Crashes of a fraction of the processes, the grouping of many processes, and their short descriptions."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from rich.console import Console

from rayrdma import After, Byzantine, Crash, CrashSet, Experiment, RunConfig, ScalingConfig, UsageError, make_topology
from rayrdma.clusters.placement import Placement
from rayrdma.laboratory.faults.listing import list_faults
from rayrdma.laboratory.faults.parsing import parse_partitions
from rayrdma.laboratory.results.recording import Recording
from rayrdma.laboratory.results.terminal import show_result
from rayrdma.laboratory.simulator.engine import simulate
from rayrdma.laboratory.studies.scale.run import ScaleConfig, choose_survivors
from tests.cli.command import Command

RING = make_topology("ring", processes=20)


def faults_of(*faults):
    return (
        Experiment("mm-paxos", scaling=ScalingConfig(topology=RING), run=RunConfig(seed=3), faults=faults)
        .scenario()
        .faults
    )


@pytest.mark.parametrize(("choice", "fraction"), [("random", 0.6), ("worst", 0.6), ("worst", None)])
def test_a_set_is_that_of_rayrdma_scale(choice, fraction):
    alive, _ = choose_survivors(ScaleConfig(RING, choice, fraction, seed=3))
    assert faults_of(CrashSet(choice, fraction)) == tuple(Crash(process=id) for id in range(20) if not alive[id])


def test_random_sets_add_up():
    late = After("send", 1)
    faults = faults_of(CrashSet("random", 0.5), Crash(process=0), Byzantine(1, "silent"), CrashSet("random", 0.3, late))
    assert len({fault.process for fault in faults}) == 18
    assert [fault.at for fault in faults[2:]] == [0] * 10 + [late] * 6


def test_a_run_with_a_set_is_replayed(capsys, tmp_path):
    options = "--topology", "petersen", "--crash", "random@1", "--fraction", 0.6, "--json", "--out", tmp_path
    result = Command(capsys)("run", "mm-paxos-linear", *options).json
    assert (len(result["faults"]), len(result["decisions"])) == (6, 4)
    assert Command(capsys)("replay", f"{result['folder']}/replay.json").code == 0


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ("--crash random", "as in random:0.6"),
        ("--crash random:60", "less than 1"),
        ("--crash random:60%", "random:0.6@0"),
        ("--crash random:0.6,random:0.6", "leave none"),
        ("--crash worst", "give a topology"),
        ("--fraction 0.5", "--fraction needs"),
        ("--processes 1000000 --topology ring --engine ray", "rayrdma scale"),
        ("--processes 100000 --engine ray", "select a sparse graph"),
    ],
)
def test_wrong_usage_is_one_line(capsys, options, text):
    Command(capsys).fails(64, [text], "run", "mm-paxos-linear", *options.split())


@given(st.integers(1, 2000), st.lists(st.integers(0, 64), min_size=1, max_size=20))
def test_the_cores_decide_the_actors_but_not_the_nodes(n, cores):
    placement = Placement.of(n, n, len(cores), None, graph=True)
    processes, memories = placement.actors(cores)
    for node, parties in enumerate(placement.parties()):
        for letter, actors in ("p", processes), ("m", memories):
            groups = [group.members for group in actors if group.machine == node]
            names = [f"{letter}{member}" for members in groups for member in members]
            assert sorted(names) == sorted(party for party in parties if party[0] == letter)
            assert len(groups) == len(names) if letter == "p" and n < 8 else len(groups) <= max(1, cores[node])


@pytest.mark.parametrize(
    ("n", "memories", "cores", "faulty", "actors"),
    [
        (3, 3, 2, (), (3, 3)),
        (7, None, 2, (), (7, 1)),
        (7, None, 2, (4,), (7, 2)),
        (16, None, 2, (), (2, 2)),
        (16, None, 64, (), (16, 2)),
        (16, None, 2, (0, 5), (4, 3)),
        (17, None, 2, (0, 5), (2, 2)),
    ],
)
def test_a_party_has_its_own_actor_in_a_small_run_or_for_a_fault(n, memories, cores, faulty, actors):
    groups = Placement.of(n, memories or n, 1, None, graph=memories is None).actors([cores], faulty, faulty)
    assert tuple(map(len, groups)) == actors
    assert all(([member], 0) in each for each in groups for member in faulty) == (n <= 16)


def test_a_thousand_processes_use_every_core():
    processes, _ = Placement.of(1000, 0, 3, None, graph=False).actors([4, 2, 1])
    assert sorted(group.machine for group in processes) == [0, 0, 0, 0, 1, 1, 2]


def test_many_faults_are_merged():
    many = [f"p{id}" for id in range(100) if id != 50]
    listed = list_faults([*(f"{name}@0" for name in many), "m1@2", f"p50|{','.join(many)}@1-2"])
    assert listed == "99 processes (p0-p49, p51-p99)@0, m1@2, p50|99 processes (p0-p49, p51-p99)@1-2"
    assert list_faults(["p0@0", "p1@0"]) == "p0@0, p1@0"


def test_a_partition_takes_ranges():
    assert parse_partitions("p0-p2, m1-m1|p7@0-3")[0].sides == (("p0", "p1", "p2", "m1"), ("p7",))
    for wrong in "p2-p0", "p0-m2", "p0-p99999999999":
        with pytest.raises(UsageError, match="is not a valid name"):
            parse_partitions(f"{wrong}|p7@0-3")


@pytest.mark.parametrize(("absent", "row"), [([2], "p2"), (range(2, 50), "each of 48 processes (p2-p49)")])
def test_the_summary_names_those_who_were_cut_off(capsys, absent, row):
    experiment = Experiment("paxos")
    observation = next(simulate(experiment.scenario())).observation
    recording = Recording(experiment.scenario(), "ray", None)
    recording.add(replace(observation, absent=dict.fromkeys(absent, "was cut off")))
    show_result(Console(), recording.result())
    assert f"undecided {row} was cut off" in " ".join(capsys.readouterr().out.split())
