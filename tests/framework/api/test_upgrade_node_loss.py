"""An upgrade survives a move of its actor, and the loss of a process during its dry run."""

import time
from functools import partial
from unittest.mock import Mock

import pytest
import ray

import rayrdma
from rayrdma.framework.api import upgrade
from rayrdma.framework.node.errors import ActorStopped
from rayrdma.framework.replica.runner import LocalReplica
from tests.simulation.actors import ledger_class


@pytest.mark.slow
@pytest.mark.world(nodes=3)
def test_an_upgrade_waits_for_the_recovery_from_a_lost_node(world):
    ledger = rayrdma.replicated(ledger_class(0)).remote()
    time.sleep(1)
    world.lose_node(world.kernel.nodes[2])
    ledger.upgrade(ledger_class(1))
    assert ledger.class_version() == 1


def test_an_upgrade_is_refused_while_no_replica_has_a_snapshot(world, monkeypatch):
    ledger = rayrdma.replicated(ledger_class(0)).remote()
    monkeypatch.setattr(LocalReplica, "snapshot", lambda replica: None)
    with pytest.raises(rayrdma.EnvironmentProblem, match="nothing was upgraded, because no replica is running"):
        ledger.upgrade(ledger_class(1), timeout=3)


def test_an_upgrade_times_out_if_the_actor_hangs_once_it_has_no_snapshot(world, monkeypatch):
    def pause_and_find_none(name):
        for process in world.ray.actor_processes().values():
            world.kernel.pause(process)
            world.kernel.call_later(20, partial(world.kernel.resume, process))
        return {}

    ledger = rayrdma.replicated(ledger_class(0)).remote()
    monkeypatch.setattr(upgrade, "gateways_of", pause_and_find_none)
    began = time.monotonic()
    with pytest.raises(rayrdma.EnvironmentProblem, match="nothing was upgraded, because no replica is running"):
        ledger.upgrade(ledger_class(1), timeout=3)
    assert time.monotonic() - began < 10  # simulated seconds


def test_a_dry_run_ignores_a_replica_that_lags_behind_the_previous_upgrade(world, monkeypatch):
    class First:
        def get_units(self):
            return self.units

    class Second(First):
        @classmethod
        def migrate(cls, old):
            new = cls()
            new.unit = "kg"
            return new

    class Third(First):
        @classmethod
        def migrate(cls, old):
            new = cls()
            new.units = [old["unit"]]
            return new

    tally = rayrdma.replicated(First).options(name="tally").remote()
    outdated = [ray.get(upgrade.gateways_of("tally")["tally"].snapshot.remote())]
    assert outdated[0]
    tally.upgrade(Second)
    snapshot = LocalReplica.snapshot
    monkeypatch.setattr(LocalReplica, "snapshot", lambda replica: outdated.pop() if outdated else snapshot(replica))
    tally.upgrade(Third)
    assert not outdated
    assert tally.get_units() == ["kg"]


@pytest.mark.slow
@pytest.mark.parametrize("fault", [{"return_value": None}, {"side_effect": ActorStopped}], ids=["restart", "stop"])
def test_an_interrupted_dry_run_is_repeated_until_the_timeout(world, fault):
    ledger = rayrdma.replicated(ledger_class(0)).remote()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(LocalReplica, "snapshot", Mock(**fault))
        world.kernel.call_later(8, patch.undo)
        with pytest.raises(rayrdma.EnvironmentProblem, match=r"^nothing was upgraded, .*; try again\Z"):
            ledger.upgrade(ledger_class(1), timeout=3)
        assert ledger.class_version() == 0
        ledger.upgrade(ledger_class(1))
    assert ledger.class_version() == 1


@pytest.mark.slow
@pytest.mark.world(nodes=3)
def test_an_upgrade_survives_a_gateway_that_is_stopped_in_its_dry_run(world, monkeypatch):
    def list_and_stop(name):
        monkeypatch.setattr(upgrade, "gateways_of", gateways_of)
        gateways = gateways_of(name)
        ray.kill([*gateways.values()][-1])  # as the manager does when the log leaves a node
        return gateways

    ledger, gateways_of = rayrdma.replicated(ledger_class(0)).remote(), upgrade.gateways_of
    monkeypatch.setattr(upgrade, "gateways_of", list_and_stop)
    ledger.upgrade(ledger_class(1))
    assert ledger.class_version() == 1


def test_an_upgrade_follows_a_move_that_another_thread_has_followed_first(world, monkeypatch):
    def move_and_bundle(*args):
        with ledger.join():
            return bundle_upgrade(*args)

    ledger, bundle_upgrade = rayrdma.replicated(ledger_class(0)).options(pool="pool").remote(), upgrade.bundle_upgrade
    monkeypatch.setattr(upgrade, "bundle_upgrade", move_and_bundle)
    ledger.upgrade(ledger_class(1))
    assert ledger.class_version() == 1


@pytest.mark.sampled
@pytest.mark.parametrize("timeout", [60, 3], ids=["shorter than the timeout", "longer than the timeout"])
def test_a_return_to_the_first_version_waits_for_a_paused_actor(world, timeout):
    ledger = rayrdma.replicated(ledger_class(0)).remote()
    ledger.upgrade(ledger_class(1))

    def pause_and_attempt(*args):
        for process in world.ray.actor_processes().values():
            world.kernel.pause(process)
            world.kernel.call_later(4, partial(world.kernel.resume, process))
        return attempt(*args)

    attempt = upgrade._upgrade_class
    world.linker.patch(upgrade, "_upgrade_class", pause_and_attempt)
    ledger.upgrade(ledger_class(0), timeout=timeout)
    assert ledger.class_version() == 0
