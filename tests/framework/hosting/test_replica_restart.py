"""A gateway starts a replica for the second time in the same process."""

import time

import pytest

import rayrdma
from tests.simulation.actors import Refused, ledger_class


def test_a_second_start_keeps_the_modules_of_the_first(world):
    ledger, node = rayrdma.replicated(ledger_class(0)).remote(), world.kernel.nodes[0]
    time.sleep(3)
    world.host.fill_shared_memory(node)  # each first start loads the class, and then fails
    for process in world.ray.actor_processes().values():
        world.kernel.kill(process)
    time.sleep(3)
    world.host.fill_shared_memory(node, False)
    with pytest.raises(Refused):  # and not a copy of that class, from a module that the replica has unloaded
        ledger.append_and_raise(1)
