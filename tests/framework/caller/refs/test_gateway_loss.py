"""A caller that uses another node's replica while the manager is paused survives the loss of that node."""

import time

import pytest
import ray

import rayrdma
from tests.simulation.actors import ledger_class


@pytest.mark.sampled
@pytest.mark.world(nodes=3)
@pytest.mark.parametrize("lost", [1, 2])
def test_calls_avoid_a_replica_whose_node_was_lost(world, lost):
    ledger = rayrdma.replicated(ledger_class(0)).options(name="ledger").remote()
    time.sleep(1)
    world.kernel.pause(manager := world.ray.actor_processes()["ledger"])
    assert ray.get(ledger.append.remote(1))[0] == 1
    world.lose_node(world.kernel.nodes[lost])
    world.kernel.resume(manager)
    time.sleep(0.01)
    assert ray.get(ledger.append.remote(2), timeout=5)[0] == 2
