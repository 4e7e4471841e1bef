"""Actors use the whole cluster: each has its creator's node, and others that its name selects."""

import time

import pytest

import rayrdma
from rayrdma.framework.directory.create import leave_pool
from rayrdma.system.needs import ANY
from rayrdma.system.ray_support.nodes import addresses, nodes_satisfying, this_node_id
from tests.simulated import restart_cluster
from tests.tally import Tally

pytestmark = pytest.mark.world(nodes=6)

CREATORS = {
    "pools": lambda name: Tally.options(pool=name).remote()._info,
    "named actors": lambda name: Tally.options(name=name).remote()._info,
    "unnamed actors": lambda name: Tally.remote()._info,
    "former members": lambda name: leave_pool(Tally.options(name=name, pool="shop").remote()._info, "a test"),
}


@pytest.mark.sampled
@pytest.mark.parametrize("create", CREATORS.values(), ids=CREATORS)
def test_the_actors_of_one_creator_do_not_share_three_nodes(world, create):
    placements = [create(f"shop-{number}").spec.machines for number in range(3)]
    assert {nodes[0] for nodes in placements} == {this_node_id()}
    assert all(list(nodes[1:]) == sorted(nodes[1:], key=addresses().get) for nodes in placements)
    assert len({node for nodes in placements for node in nodes}) > 3


@pytest.mark.slow
def test_an_actor_is_restored_on_the_same_hosts(world):
    def hosts(actor):
        return [addresses()[node] for node in actor._info.spec.machines]

    before = hosts(Tally.options(name="a", namespace="shop", storage_path=world.disk.path).remote())
    restart_cluster(world)
    assert hosts(rayrdma.get_actor("shop::a", storage_path=world.disk.path)) == before


@pytest.mark.slow
def test_the_next_node_in_the_order_of_the_name_replaces_a_lost_one(world):
    tally = Tally.options(name="tally").remote()
    first, lost, third, spare, *others = [addresses()[node] for node in nodes_satisfying(ANY, "tally")]
    assert spare != min(spare, *others), "the address order would choose the same node"
    world.lose_node(next(node for node in world.kernel.nodes if node.address == lost))
    time.sleep(80)
    assert {addresses()[share.machine] for share in tally._info.log_directory().segments.shares} == {
        first,
        third,
        spare,
    }
