"""The costs of live runs equal those derived by hand, and those of their traces."""

import pytest

from rayrdma import After, Costs, Crash, Experiment, RunConfig, ScalingConfig, make_topology
from rayrdma.actors.coordinator import Coordinator
from rayrdma.actors.ledger import Ledger, count_costs
from tests.laboratory.costs import count_by_hand, unsigned

live = pytest.mark.live, pytest.mark.slow, pytest.mark.usefixtures("on_ray")


def on_ray(test):
    for mark in live:
        test = mark(test)
    return test


@on_ray
@pytest.mark.parametrize("transport", ["shm", "ray-channel"])
def test_untraced_counts_equal_the_simulators(transport):
    """Over shm, the leader's writes take the fast path, which no trace ever sees."""
    live = Experiment("protected-memory-paxos", run=RunConfig("ray", transport, rounds=3)).run()
    simulated = Experiment("protected-memory-paxos").run()
    assert (live.costs, live.first_decision_costs) == (simulated.costs, simulated.first_decision_costs)


@on_ray
def test_disk_paxos_decides_after_a_write_and_a_read_of_a_majority():
    costs = Experiment("disk-paxos", run=RunConfig("ray")).run().first_decision_costs
    assert costs in [Costs(0, 0, count, 0, disks, 0, 0, count, 0, disks) for count, disks in ((4, 2), (5, 3), (6, 3))]


@on_ray
def test_paxos_decides_after_the_replies_of_a_majority():
    result = Experiment("paxos", scaling=ScalingConfig(5), run=RunConfig("ray")).run()
    assert 5 + 3 <= result.first_decision_costs.messages <= 5 + 5
    assert result.first_decision_costs.max_messages == 5 + 1
    assert result.costs.messages - 5 * 4 in range(5 + 3, 5 + 5 + 1)  # a slow acceptor may learn the decision first


@on_ray
@pytest.mark.parametrize("per_actor", [1, 10])
@pytest.mark.parametrize("name", ["paxos", "disk-paxos", "protected-memory-paxos", "hybrid-ben-or", "fast-and-robust"])
def test_the_counts_are_those_of_the_trace(name, per_actor):
    graph = make_topology("ring", processes=4) if name == "hybrid-ben-or" else None
    scaling = ScalingConfig(topology=graph, processes_per_actor=per_actor)
    faults = [Crash(process=0, at=After("operation", 1))]
    scenario = Experiment(name, scaling=scaling, faults=faults, run=RunConfig("ray", trace=True)).scenario()
    with Coordinator.start(scenario) as coordinator:
        observation = coordinator.run_round(1)
    until_end, until_decision = observation._count_costs()
    assert unsigned(until_end) == count_by_hand(observation)
    assert until_end.signatures == sum(made for made, _ in observation.signatures.values())
    traced = count_by_hand(observation, until_decision=True)
    if per_actor == 10:
        assert unsigned(until_decision) == traced
    else:  # a turn that was in progress in another actor counts in full
        assert traced.messages <= until_decision.messages <= until_end.messages
        assert traced.memory_operations <= until_decision.memory_operations <= until_end.memory_operations


@on_ray
def test_a_planned_kill_loses_no_counts():
    faults = [Crash(process=0, at=After("write", 1))]
    result = Experiment("protected-memory-paxos", faults=faults, run=RunConfig("ray")).run()
    assert (result.verdict, result.costs.uncounted, result.losses) == ("decided", 0, [])


def spending(origin_ns, turns, decided_ns=None):
    ledger = Ledger(0, None, may_decide=True)
    for began_ns in turns:
        ledger.messages += 1
        ledger.record(began_ns, 0)
    if decided_ns is not None:
        ledger.mark_decision(decided_ns)
    return ledger.spending(100, origin_ns)


def test_the_turns_of_other_nodes_are_placed_by_the_wall_clock():
    decider, other = spending(1000, [0], decided_ns=50), spending(1030, [0, 10, 25, 60])
    until_end, until_decision = count_costs([decider, other], 0)
    assert (until_end.messages, until_decision.messages) == (5, 3)


@pytest.mark.parametrize(("origin_ns", "corrected_ns"), [(5, 1000), (1020, 1020), (10**9, 1050)])
def test_a_wrong_clock_is_moved_into_the_coordinators_call(origin_ns, corrected_ns):
    assert spending(origin_ns, []).within(1000, 1150).origin_ns == corrected_ns
