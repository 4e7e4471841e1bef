"""The loss of a node while an actor is being created."""

import time
from unittest.mock import Mock

import pytest

import rayrdma
from rayrdma.framework.hosting import creation
from rayrdma.framework.hosting.placement import choose_nodes
from rayrdma.framework.node import port_check
from rayrdma.system.ray_support import nodes
from tests.simulated import in_client
from tests.tally import Tally


def create():
    return Tally.options(name="visits", get_if_exists=True).remote().add()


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
    monkeypatch.setattr("rayrdma.framework.hosting.placement.nodes_with_gpus", set)
    monkeypatch.setattr("rayrdma.framework.hosting.placement.addresses", dict)
    needs = Mock(first=lambda count, *_: next(reachable))  # a second probe could find fewer nodes
    assert choose_nodes("visits", 3, None, needs) == ("a", "b", "c")


@pytest.mark.slow
@pytest.mark.world(nodes=3)
@pytest.mark.parametrize("fault", ["lost node", "killed memory", "emptied /dev/shm"])
def test_a_fault_before_the_check_of_the_ports_does_not_stop_an_actor_that_is_in_use(world, monkeypatch, fault):
    require_class = creation.require_class

    def use_and_then_fail(*args):
        assert rayrdma.get_actor("visits").add() == 1
        memory = next(each for each in world.kernel.processes.values() if each.name == "visits/memory-1")
        if fault == "lost node":
            world.lose_node(memory.node)
        elif fault == "killed memory":
            world.kernel.kill(memory)
        else:
            world.host.wipe(world.kernel.nodes[0])
        return require_class(*args)

    monkeypatch.setattr(creation, "require_class", use_and_then_fail)
    assert create() == 2


@pytest.mark.world(nodes=3)
def test_a_firewall_fails_the_creation(world, monkeypatch):
    monkeypatch.setattr(port_check, "probe_port", lambda share, seconds: TimeoutError("timed out"))
    with pytest.raises(rayrdma.EnvironmentProblem, match="open all TCP ports"):
        create()
    assert not nodes.actor_names()


@pytest.mark.slow
@pytest.mark.world(nodes=3)
def test_a_repair_does_not_recreate_what_stop_has_removed(world):
    """The first round of repairs runs just after the creation."""
    for delay_ms in range(0, 30, 3):
        actor = rayrdma.Counter("brief", pool=None)
        world.kernel.sleep(delay_ms / 1000)
        actor.stop()
        world.kernel.sleep(0.1)
        assert not nodes.actor_names()
