"""A join moves its actor out of the pool while another thread uses the same handle."""

import ray

import rayrdma
from rayrdma.actors.objects.api import upgrade
from rayrdma.actors.objects.directory.call_router import CallRouter
from tests.simulation.actors import ledger_class


def test_another_join_moves_the_actor_first(world, monkeypatch):
    def join_meanwhile(router):
        monkeypatch.undo()
        with ledger.join() as other:
            other.append(1)

    ledger = rayrdma.replicated(ledger_class(0)).options(pool="pool").remote()
    monkeypatch.setattr(CallRouter, "wait_for_ray_calls", join_meanwhile)
    with ledger.join() as replica:
        assert replica.history() == [("call", 1)]


def test_an_upgrade_through_ray_follows_the_move(world, monkeypatch):
    def join_meanwhile(*args):
        monkeypatch.undo()
        code = upgrade.bundle_upgrade(*args)
        with rayrdma.get_actor("ledger").join():
            pass
        in_flight.append(old_calls.call("append", (1,), {}))  # the upgrade must queue behind it
        return code

    ledger, in_flight = rayrdma.replicated(ledger_class(0)).options(name="ledger", pool="pool").remote(), []
    old_calls = ledger._router.remote_calls
    monkeypatch.setattr(upgrade, "bundle_upgrade", join_meanwhile)
    ledger.upgrade(ledger_class(1))
    assert ray.get(in_flight)[0][0] == 1
    assert ledger.class_version() == 1
    assert ray.get(old_calls.call("append", (2,), {}))[0] == 2  # the upgrade has left no gap in the session
