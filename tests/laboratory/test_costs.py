"""The costs of simulated runs equal those derived by hand, and those of their traces."""

import json

import pytest

from rayrdma import Byzantine, Costs, Crash, Experiment, RunConfig, ScalingConfig, make_topology
from rayrdma.laboratory.faults.byzantine import BEHAVIOURS
from rayrdma.laboratory.simulator.engine import simulate
from rayrdma.protocols import PROTOCOLS
from rayrdma.protocols.dissemination import Decision
from rayrdma.protocols.paxos import Accept, Accepted
from tests.laboratory.costs import count_by_hand, size, unsigned

DECISION = size(Decision("v0"))


def run(protocol, n, m=None, **options):
    return Experiment(protocol, scaling=ScalingConfig(n, m), **options).run()


@pytest.mark.parametrize("n", [3, 5, 20])
def test_paxos(n):
    """The leader asks all n, and each replies. Then each process tells the n - 1 others."""
    result = run("paxos", n)
    ask, reply = size(Accept(1, "v0")), size(Accepted(1))
    assert result.first_decision_costs == Costs(2 * n, n * (ask + reply), 0, 0, 0, n + 1, n * ask + reply, 0, 0, 0)
    told = (n - 1) * DECISION
    totals = 2 * n + n * (n - 1), n * (ask + reply + told), 0, 0, 0
    assert result.costs == Costs(*totals, 2 * n, n * ask + reply + told, 0, 0, 0)


@pytest.mark.parametrize(("n", "m"), [(2, 3), (5, 7)])
@pytest.mark.parametrize(("protocol", "per_memory"), [("disk-paxos", 2), ("protected-memory-paxos", 1)])
def test_protocols_with_memories(protocol, per_memory, n, m):
    """The leader writes each memory, and in Disk Paxos also reads it. Then each process tells the n - 1 others."""
    result = run(protocol, n, m)
    operations = per_memory * m
    assert result.first_decision_costs == Costs(0, 0, operations, 0, m, 0, 0, operations, 0, m)
    told = n - 1
    assert result.costs == Costs(
        n * told, n * told * DECISION, operations, 0, m, told, told * DECISION, operations, 0, m
    )


@pytest.mark.parametrize("name", PROTOCOLS)
def test_the_counts_are_those_of_the_trace(name):
    planned = Experiment(name, faults=[Crash(process=1, at=3)], run=RunConfig(schedule="jitter", seed=5, rounds=2))
    result = planned.run()
    last = [*simulate(planned.scenario())][result.rounds - 1].observation
    assert unsigned(result.costs) == count_by_hand(last)
    if last.decisions:
        assert unsigned(result.first_decision_costs) == count_by_hand(last, until_decision=True)


def test_connections_on_a_graph_are_its_edges_from_both_ends():
    result = Experiment("hybrid-ben-or", [1] * 10, scaling=ScalingConfig(topology=make_topology("petersen"))).run()
    assert (result.costs.connections, result.costs.max_connections) == (30, 3)


def test_the_fast_path_needs_one_signature_to_decide():
    result = Experiment("fast-and-robust").run()
    assert result.first_decision_costs.signatures == 1
    assert result.costs.signatures == sum(each["made"] for each in result.signatures.values()) > 1


def test_a_byzantine_process_does_not_count():
    planned = Experiment("pbft", faults=[Byzantine(3, BEHAVIOURS["equivocate"])])
    observation = next(simulate(planned.scenario())).observation
    assert unsigned(planned.run().costs) == count_by_hand(observation)
    assert observation.byzantine == {3}


def test_a_blocked_run_has_no_costs_until_a_decision():
    result = json.loads(run("paxos", 3, faults=[Crash(process=1), Crash(process=2)]).json())
    assert (result["costs"]["messages"], result["first_decision_costs"]) == (4, None)
