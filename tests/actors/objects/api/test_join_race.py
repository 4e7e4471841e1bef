"""A join moves its actor out of the pool while another thread uses the same handle."""

import rayrdma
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
