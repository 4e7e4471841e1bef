"""The loss of a node while an actor is being created."""

import time
from unittest.mock import Mock

import pytest

import rayrdma
from rayrdma.actors.objects.hosting.placement import choose_nodes
from rayrdma.actors.ray_support import nodes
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


def test_a_node_that_fails_during_the_choice_of_nodes_is_no_usage_error(monkeypatch):
    reachable = iter([("a", "b", "c")])
    monkeypatch.setattr(nodes, "this_node_id", lambda: "a")
    monkeypatch.setattr(nodes, "_nodes_not_draining", list)
    needs = Mock(first=lambda count, *_: next(reachable))  # a second probe could find fewer nodes
    assert choose_nodes(3, None, needs) == ("a", "b", "c")
