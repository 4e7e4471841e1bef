"""A takeover is not refused on behalf of a concurrent restore that did not ask for one."""

import time

import pytest

import rayrdma
from tests.simulated import in_client


class Visits:
    count = 0

    def add(self):
        self.count += 1
        return self.count


def get(path, take_over):
    rayrdma.init(path)
    return rayrdma.get_actor("visits", take_over=take_over).add()


def take_over_later(path):
    time.sleep(0.3)
    return get(path, True)


@pytest.mark.parametrize("pool", [None, "pool"])
def test_a_takeover_outlasts_a_restore_that_is_refused(world, pool):
    rayrdma.init(world.disk.path)
    assert rayrdma.replicated(Visits).options(name="visits", pool=pool).remote().add() == 1
    world.start_another_cluster([node := world.kernel.add_node()])
    refused = in_client(world, get, world.disk.path, False, node=node)
    assert in_client(world, take_over_later, world.disk.path, node=node).result() == 2
    with pytest.raises(rayrdma.EnvironmentProblem, match="take_over=True"):
        refused.result()
