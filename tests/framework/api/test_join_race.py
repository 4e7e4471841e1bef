"""A join races with other users of the same handle, and with the loss of a node."""

import time

import pytest
import ray

import rayrdma
from rayrdma.framework.api import upgrade
from rayrdma.framework.caller.call_router import CallRouter
from rayrdma.framework.caller.refs.gateway_selector import GatewaySelector
from rayrdma.framework.caller.refs.ray_actors import gateways_of
from rayrdma.version import FORMAT
from tests.simulation.actors import ledger_class


def test_another_join_moves_the_actor_first(world, monkeypatch):
    def join_meanwhile(router):
        monkeypatch.undo()
        with ledger.join() as other:
            other.append(1)

    ledger = rayrdma.replicated(ledger_class(0)).options(pool="pool").remote()
    monkeypatch.setattr(CallRouter, "wait_for_remote_calls", join_meanwhile)
    with ledger.join() as replica:
        assert [entry[:2] for entry in replica.history()] == [("call", 1)]


def test_an_upgrade_follows_the_move(world, monkeypatch):
    def join_meanwhile(*args):
        monkeypatch.undo()
        code = upgrade.bundle_upgrade(*args)
        with rayrdma.get_actor("ledger").join():
            pass
        in_flight.append(ledger.append.remote(1))
        return code

    ledger, in_flight = rayrdma.replicated(ledger_class(0)).options(name="ledger", pool="pool").remote(), []
    monkeypatch.setattr(upgrade, "bundle_upgrade", join_meanwhile)
    ledger.upgrade(ledger_class(1))
    assert ray.get(in_flight)[0][0] == 1
    assert ledger.class_version() == 1
    assert ray.get(ledger.append.remote(2))[0] == 2


@pytest.mark.slow
@pytest.mark.world(nodes=3)
def test_a_join_survives_the_loss_of_the_selected_gateways_node(world, monkeypatch):
    def lose_its_node(selector):
        monkeypatch.undo()
        world.lose_node(world.kernel.nodes[2])
        return next(each for each in node_of if node_of[each] == lost)

    ledger = rayrdma.replicated(ledger_class(0)).remote()
    time.sleep(1)
    gateways = gateways_of(ledger._router.ref.name).values()
    node_of = {each: ray.get(each.describe.remote(FORMAT))[1] for each in gateways}
    lost = next(node["NodeID"] for node in ray.nodes() if node["NodeManagerAddress"] == world.kernel.nodes[2].address)
    monkeypatch.setattr(GatewaySelector, "current", lose_its_node)
    with ledger.join() as replica:
        assert replica.append(1)[0] == 1


def test_a_join_whose_read_finds_the_actor_back_in_its_pool(world, monkeypatch):
    def restore_as_pooled(router):
        monkeypatch.undo()
        router.switch_to(pooled)  # as after a restore of a pool that had not stored the end of the move
        return b""

    ledger = rayrdma.replicated(ledger_class(0)).options(pool="pool").remote()
    pooled = ledger._router.ref
    with ledger.join() as replica:
        replica.append(1)
    monkeypatch.setattr(CallRouter, "refresh_version", restore_as_pooled)
    with ledger.join() as replica:
        assert [entry[:2] for entry in replica.history()] == [("call", 1)]
