"""An actor whose creation cannot finish gives up its name."""

import time

import pytest

import rayrdma
from tests.actors.objects.directory.test_takeover_race import Visits
from tests.simulated import in_client


def create():
    return rayrdma.replicated(Visits).options(name="visits", get_if_exists=True).remote().add()


@pytest.mark.world(nodes=4)
def test_the_name_is_free_after_the_creator_and_the_manager_are_lost_with_their_node(world):
    in_client(world, create, node=(node := world.kernel.nodes[1]))
    while not any(process.name == "visits" for process in world.kernel.processes.values()):
        time.sleep(0.001)
    world.lose_node(node)
    time.sleep(70)
    assert create() == 1
