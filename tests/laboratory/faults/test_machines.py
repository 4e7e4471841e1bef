"""What befalls a machine, and a network that is cut: the same parties in words, in the simulator and in a replay."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rayrdma.actors.host.network import DelayedConnection, LiveNetwork
from rayrdma.clusters.placement import Placement
from rayrdma.laboratory.experiment import Experiment, RunConfig, ScalingConfig, replay
from rayrdma.laboratory.faults.network import Network
from rayrdma.laboratory.faults.parsing import parse_crashes, parse_partitions
from rayrdma.laboratory.faults.plan import Crash, Fault, MachineCrash, Partition, Pause, expand_node_faults
from rayrdma.laboratory.results.result import Result
from rayrdma.laboratory.simulator.kernel import Kernel
from rayrdma.laboratory.simulator.schedule import Constant, PartitionedSchedule
from rayrdma.model.errors import UsageError
from rayrdma.model.outcomes import ACK
from rayrdma.model.trace import TookEffect
from rayrdma.protocols import ProtectedMemoryPaxos
from rayrdma.transports.connection import PENDING

LEADER_APART = Partition((("node0",), ("node1", "node2")), 1, 60)
MACHINES = [["p0", "m0"], ["p1", "m1"], ["p2", "m2"]]


def run(*faults: Fault | MachineCrash, storage: Path | None = None, protocol: str = "protected-memory-paxos") -> Result:
    scaling = ScalingConfig(processes=3, machines=3)
    return Experiment(protocol, scaling=scaling, run=RunConfig(storage=storage), faults=faults).run()


@given(st.integers(1, 40), st.integers(0, 40), st.integers(1, 9), st.integers(1, 5) | st.none(), st.booleans())
def test_everybody_is_on_one_machine_and_no_machine_has_many_more(
    processes: int, memories: int, machines: int, per_actor: int | None, graph: bool
) -> None:
    placement = Placement.of(processes, memories, machines, per_actor, graph=graph)
    parties = placement.parties()
    everybody = [party for there in parties for party in there]
    assert sorted(everybody) == sorted([f"p{p}" for p in range(processes)] + [f"m{m}" for m in range(memories)])
    for letter, actors in (("p", placement.processes), ("m", placement.memories)):
        counts = [sum(party[0] == letter for party in there) for there in parties]
        assert max(counts) - min(counts) <= max(map(len, actors), default=0)


def test_partitions_and_lost_machines_in_words() -> None:
    text = "p0,m0|p1,p2@1-4;node0|node1,node2@6-8.5+0.5;node0>p1,m1@1-4"
    assert ";".join(map(str, parse_partitions(text))) == text
    assert parse_crashes("node2@1.5,p0@3") == [MachineCrash(2, 1.5), Crash(process=0, at=3)]


def test_a_machine_stands_for_its_parties() -> None:
    faults = expand_node_faults([MachineCrash(1, 2), LEADER_APART, Pause(0, 1, 2)], MACHINES)
    assert [str(fault) for fault in faults] == ["p1@2", "m1@2", "p0,m0|p1,m1,p2,m2@1-60", "p0@1-2"]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("p0|p1", "'p0|p1' is not a partition; write p0,m0|p1,p2,m1,m2@1-4"),
        ("p0@1-4", "a partition needs at least two sides"),
        ("p0|@1-4", "'' is not a valid name"),
        ("p0|x1@1-4", "'x1' is not a valid name; use p0"),
        ("p0|p1,p0@1-4", "names p0 twice"),
        ("p0|p1@4-1", "must end after it starts, so it cannot last from 4 to 1"),
        ("p0|p1@1-4+0", "a slow link needs extra latency"),
        ("p0>p1>p2@1-4", "a one-way partition has exactly two sides"),
    ],
)
def test_partitions_that_can_not_be(text: str, message: str) -> None:
    with pytest.raises(UsageError) as refused:
        parse_partitions(text)
    assert message in str(refused.value)


@pytest.mark.parametrize(
    ("machines", "fault", "message"),
    [
        (None, MachineCrash(0), "fault node0@0 names a node; give the number of nodes"),
        (3, MachineCrash(3), "fault node3@0 names node3, but the run has node0 to node2"),
        (1, Partition((("node0",), ("node1",)), 1, 2), "names node1, but the run has only node0"),
        (3, Partition((("p0",), ("m7",)), 1, 2), "names memory 7, but the run has m0 to m2"),
        (3, "node2@0", "a fault is given as text; pass a list of objects"),
        (3, MachineCrash(-1), "names node-1, but the run has node0 to node2"),
        (0, Pause(0, 1, 2), "a run needs at least one node, not 0"),
    ],
)
def test_machines_that_are_not_there(machines: int | None, fault: Fault | MachineCrash, message: str) -> None:
    with pytest.raises(UsageError) as refused:
        Experiment("disk-paxos", scaling=ScalingConfig(machines=machines), faults=[fault]).scenario()
    assert message in str(refused.value)


@pytest.mark.parametrize(
    ("kind", "arguments", "message"),
    [
        (Crash, ("ada",), "Crash(process='ada') takes no text; pass int | None"),
        (Crash, (0, None, "write:2"), "Crash(at='write:2') takes no text; pass float | After"),
        (MachineCrash, ("node0",), "MachineCrash(machine='node0') takes no text; pass int"),
        (Pause, (1, "3", "9"), "Pause(at='3') takes no text; pass float"),
        (Partition, ("node0|node1", 1, 2), "each side of a partition is a tuple of names"),
        (Partition, (("node0", "node1"), 1, 2), "each side of a partition is a tuple of names"),
        (Partition, (((0,), (1, 2)), 1, 2), "each side of a partition is a tuple of names"),
    ],
)
def test_a_fault_refuses_text_for_a_number_and_a_number_for_a_name(kind, arguments, message):
    with pytest.raises(UsageError) as refused:
        kind(*arguments)
    assert message in str(refused.value)


@pytest.mark.parametrize(
    ("placement", "machines", "expected"),
    [
        ("SPREAD", None, None),
        ("PACK", None, 1),
        ("STRICT_SPREAD", 5, 5),
    ],
)
def test_how_many_machines_a_placement_takes(placement: str, machines: int | None, expected: int | None) -> None:
    scaling = ScalingConfig(processes=3, memories=5, machines=machines, placement=placement)
    assert Experiment("disk-paxos", scaling=scaling).scenario().machines == expected


def test_a_placement_that_takes_another_number_of_machines() -> None:
    scaling = ScalingConfig(processes=3, memories=5, machines=3, placement="STRICT_SPREAD")
    with pytest.raises(UsageError, match="STRICT_SPREAD needs machines=5 here, not 3; omit machines"):
        Experiment("disk-paxos", scaling=scaling).scenario()


def test_what_a_cut_holds_up_and_who_is_not_concerned() -> None:
    network = Network([Partition((("p0", "m0"), ("p1",)), 2, 5), Partition((("p1",), ("m0",)), 2, 5, slow=0.5)])
    assert [network.extra_latency("p0", "p1", now) for now in (1, 2, 4, 5)] == [0, 3, 1, 0]
    assert network.extra_latency("m0", "p1", 3) == 2, "the longer of two"
    assert network.extra_latency("p0", "m0", 3) == network.extra_latency("p0", "p2", 3) == 0
    assert [network.leader(process, [0, 1, 2], 3) for process in range(3)] == [0, 1, 0]
    one_way = Network(parse_partitions("p0>p1@2-5"))
    assert (one_way.extra_latency("p0", "p1", 3), one_way.extra_latency("p1", "p0", 3)) == (2, 0)
    assert [one_way.leader(process, [0, 1], 3) for process in range(2)] == [0, 1]


@pytest.mark.parametrize(("cut", "takes_effect"), [("p0>m0@0-1000", False), ("m0>p0@0-1000", True)])
def test_one_way_an_operation_takes_effect_if_its_request_gets_through(cut: str, takes_effect: bool) -> None:
    """In the simulator, and at once or not in the links of live processes. Its answer is late both times."""
    cuts = parse_partitions(cut)
    schedule = PartitionedSchedule(Constant(), Network(cuts), 0)
    kernel = Kernel(ProtectedMemoryPaxos, ["v0"], 1, schedule, cuts, trace=True)
    kernel.run()
    kernel.close()
    effect = next(event.time for event in kernel.trace or () if isinstance(event, TookEffect))
    assert (effect < 1000) == takes_effect
    assert kernel.decisions[0].time >= 1000

    network = LiveNetwork(cuts)
    network.begin()
    memory = Mock(**{"post.return_value": ACK})
    link = DelayedConnection(memory, network, 0, 0, Mock())
    assert link.post(Mock()) is link.poll() is PENDING
    assert memory.post.called == takes_effect


def test_the_side_with_most_memories_goes_on_and_the_other_one_hears_of_it_later(tmp_path: Path) -> None:
    result = run(LEADER_APART, storage=tmp_path)
    (round,) = result.round_log
    assert result.verdict == "decided"
    assert round.first_decider in (1, 2), "p0 was cut off when it had written"
    assert result.machines == {f"node{number}": parties for number, parties in enumerate(MACHINES)}
    assert result.needed == []
    assert result.folder is not None
    assert replay(Path(result.folder) / "replay.json").decisions == result.decisions


def test_nobody_decides_while_all_are_apart() -> None:
    result = run(Partition((("node0",), ("node1",), ("node2",)), 0, 500), protocol="paxos")
    assert result.verdict == "decided"
    assert (result.first_decision_delays or 0) > 0
    everybody = run(MachineCrash(0, 1), MachineCrash(1, 1), protocol="paxos")
    assert everybody.verdict == "blocked"


def test_a_machine_that_has_too_much_is_named() -> None:
    result = Experiment("protected-memory-paxos", scaling=ScalingConfig(processes=3, machines=2)).run()
    assert result.needed == ["node0"], "two of three memories are there"
