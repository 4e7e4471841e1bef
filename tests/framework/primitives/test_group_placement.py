"""A group's participants can run on any node."""

import pytest

import rayrdma
from tests.simulated import in_client


def agree(rank):
    return rayrdma.Group("group", processes=2).join(rank).agree("winner", rank)


@pytest.mark.world(nodes=4)
def test_a_participant_can_join_on_a_node_without_a_memory(world):
    shares = rayrdma.Group("group", processes=2)._info.log_directory().segments.shares
    (host,) = [share.host for share in shares if not share.memories]
    node = world.ray.actor_processes()[f"group/memory-{host}"].node
    assert in_client(world, agree, 1, node=node).result(30) == 1
    assert agree(0) == 1
