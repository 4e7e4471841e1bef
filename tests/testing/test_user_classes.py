"""Stored actors, pools and upgrades in the simulated world, for each place where a user may define a class."""

import gc
import importlib
import os
import subprocess
import sys
import time
import weakref
from dataclasses import dataclass

import pytest
from ray.exceptions import GetTimeoutError

import rayrdma
from rayrdma.framework.determinism.patches import ImportWatcher
from rayrdma.testing.world.world import World

ENVIRONMENT = {"RAYRDMA_STORAGE_PATH": "/simulated/storage"}
POOLS = pytest.mark.parametrize("pool", [None, "pool"], ids=["alone", "pooled"])
SHOP = """
import rayrdma
from rayrdma.framework.determinism.patches import ImportWatcher

def price():
    return {price}

@rayrdma.replicated
class Shop:
    def __init__(self):
        self.total = 0

    def sell(self):
        self.total += price()
        return self.total
"""
SCRIPT = """
from rayrdma.testing.world.world import World

with World(0, environ={"RAYRDMA_STORAGE_PATH": "/storage"}) as world:
    shops = [Shop.options(name=f"shop-{pool}", pool=pool).remote() for pool in (None, "pool")]
    assert [shop.sell() for shop in shops] == [1, 1]
    world.lose_power()
    world.kernel.sleep(10)
    world.start_cluster()
    assert [shop.sell() for shop in shops] == [2, 2]
"""


@dataclass
class Entry:
    amount: int


@rayrdma.replicated
class Ledger:
    def __init__(self):
        self.entries = []

    def add(self, entry):
        assert isinstance(entry, Entry)
        self.entries.append(entry)
        return self.entries

    def crash(self):
        os._exit(1)

    def hang(self):
        time.sleep(1000)


def restart(world):
    world.lose_power()
    world.kernel.sleep(10)
    world.start_cluster()


@pytest.mark.sampled
@POOLS
@pytest.mark.parametrize("nodes", [1, 3])
def test_a_class_of_the_test_module_survives_a_power_loss(pool, nodes):
    module, finders = sys.modules[__name__], list(sys.meta_path)
    with World(0, nodes, environ=ENVIRONMENT) as world:
        ledger = Ledger.options(name="ledger", pool=pool).remote()
        assert ledger.add(Entry(1)) == [Entry(1)]
        restart(world)
        assert ledger.add(Entry(2)) == [Entry(1), Entry(2)]
        restart(world)
        assert rayrdma.get_actor("ledger").add(Entry(3)) == [Entry(1), Entry(2), Entry(3)]
        assert sys.modules[__name__] is module
        # The replicas watch for the import of PyTorch, unless an earlier test has imported it.
        assert [each for each in sys.meta_path if each in finders or type(each) is not ImportWatcher] == finders
        assert not world.kernel.crashes
    assert (sys.modules[__name__], sys.meta_path) == (module, finders)


@POOLS
def test_a_local_class_is_upgraded_and_restored(pool):
    def version(step):
        @rayrdma.replicated
        class Tally:
            def __init__(self):
                self.count = 0

            def add(self):
                self.count += step
                return self.count

        return Tally

    with World(0, environ=ENVIRONMENT) as world:
        tally = version(1).options(name="tally", pool=pool).remote()
        assert tally.add() == 1
        tally.upgrade(version(10))
        assert tally.add() == 11
        restart(world)
        assert tally.add() == 21
        assert not world.kernel.crashes


@POOLS
def test_replicas_keep_their_version_of_a_module_until_an_upgrade(pool, tmp_path, monkeypatch):
    def deploy(price):
        (folder := tmp_path / str(price)).mkdir()
        (folder / "simulated_shop.py").write_text(SHOP.format(price=price))
        monkeypatch.syspath_prepend(folder)
        sys.modules.pop("simulated_shop", None)
        return importlib.import_module("simulated_shop").Shop

    try:
        with World(0, environ=ENVIRONMENT) as world:
            shop = deploy(1).options(name="shop", pool=pool).remote()
            assert shop.sell() == 1
            new = deploy(10)
            restart(world)
            assert shop.sell() == 2
            shop.upgrade(new)
            assert shop.sell() == 12
            assert not world.kernel.crashes
        assert sys.modules["simulated_shop"].Shop is new
    finally:
        del sys.modules["simulated_shop"]


@pytest.mark.slow
def test_a_class_of_a_script_survives_a_power_loss(tmp_path):
    (script := tmp_path / "script.py").write_text(SHOP.format(price=1) + SCRIPT)
    subprocess.run([sys.executable, "-W", "error", script], check=True)


@pytest.mark.slow
@pytest.mark.parametrize("method", ["crash", "hang"])
def test_a_method_that_crashes_or_hangs_spares_its_pool_and_the_test(method):
    with World(0) as world:
        guilty, other = (Ledger.options(pool="pool").remote() for _ in range(2))
        with pytest.raises(rayrdma.UsageError if method == "crash" else GetTimeoutError):
            getattr(guilty, method).options(timeout=20)()
        assert other.add(Entry(1)) == [Entry(1)]
        assert not world.kernel.crashes


def test_a_node_without_shared_memory_names_the_remedy():
    with World(0, 3) as world:
        world.host.fill_shared_memory(world.kernel.nodes[1])
        with pytest.raises(rayrdma.EnvironmentProblem, match="/dev/shm is full on node-1; free some space"):
            Ledger.remote()


def test_nothing_keeps_a_finished_world_alive():
    with World(0, environ=ENVIRONMENT) as world:
        Ledger.options(name="ledger").remote().add(Entry(1))
        kernel = weakref.ref(world.kernel)
    del world
    gc.collect()
    assert kernel() is None


def test_the_test_itself_can_join_an_actor_of_its_own_module():
    with World(0) as world:
        ledger = Ledger.remote()
        with ledger.join() as joined:
            assert joined.add(Entry(1)) == [Entry(1)]
        assert ledger.add(Entry(2)) == [Entry(1), Entry(2)]
        assert not world.kernel.crashes
