"""An upgrade whose dry run loses a node says that nothing was upgraded."""

import time

import pytest

import rayrdma
from rayrdma.actors.objects.replica.runner import LocalReplica
from tests.simulation.actors import ledger_class


@pytest.mark.world(nodes=3)
def test_an_upgrade_can_be_repeated_after_a_node_was_lost(world):
    ledger = rayrdma.replicated(ledger_class(0)).remote()
    time.sleep(1)
    world.lose_node(world.kernel.nodes[2])
    with pytest.raises(rayrdma.EnvironmentProblem, match="nothing was upgraded"):
        ledger.upgrade(ledger_class(1))
    ledger.upgrade(ledger_class(1))
    assert ledger.class_version() == 1


def test_an_upgrade_is_refused_while_no_replica_has_a_snapshot(world, monkeypatch):
    ledger = rayrdma.replicated(ledger_class(0)).remote()
    monkeypatch.setattr(LocalReplica, "snapshot", lambda replica: None)
    with pytest.raises(rayrdma.EnvironmentProblem, match="nothing was upgraded, because no replica is running"):
        ledger.upgrade(ledger_class(1))
