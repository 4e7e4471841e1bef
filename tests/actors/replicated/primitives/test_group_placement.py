"""A group's participants can run on any node."""

import pytest

import rayrdma
from tests.simulated import in_client


def agree(rank):
    return rayrdma.Group("group", processes=2).join(rank).agree("winner", rank)


@pytest.mark.world(nodes=4)
def test_a_participant_can_join_on_a_node_without_a_memory(world):
    rayrdma.Group("group", processes=2)
    assert in_client(world, agree, 1, node=world.kernel.nodes[3]).result(30) == 1
    assert agree(0) == 1
