"""``rayrdma drop-coroutines`` changes nothing where it would lose an acknowledged change."""

import asyncio

import pytest

import rayrdma
from rayrdma.framework.core.coroutines.frames import code_index
from rayrdma.framework.persistence.backups import drop_coroutines

pytestmark = pytest.mark.world


class Till:
    def __init__(self):
        self.total = 0
        self.coins = asyncio.Queue()

    async def start(self):
        self.total += 1
        self.task = asyncio.create_task(self.collect())

    async def collect(self):
        for _ in range(5):
            coin = await self.coins.get()
            self.total += coin

    def insert(self, coin):
        self.coins.put_nowait(coin)

    @rayrdma.by_state
    def export(self):
        return self.total, self.task.cancelled()


def test_a_step_that_cannot_be_replayed_needs_the_python_that_stored_it(world, monkeypatch):
    till = rayrdma.replicated(Till).options(name="till", storage_path=world.disk.path).remote()
    till.start()
    till.insert(10)
    till.export()
    till.insert(100)
    with pytest.raises(rayrdma.EnvironmentProblem, match="stop that cluster first"):
        drop_coroutines(world.disk.path, "till")
    world.lose_power()
    with monkeypatch.context() as patched:
        patched.setattr(code_index, "MAGIC_NUMBER", b"next")
        with pytest.raises(rayrdma.EnvironmentProblem, match=r"has run since .*; run this command with the Python"):
            drop_coroutines(world.disk.path, "till")
    code_index.code_hash.cache_clear()
    drop_coroutines(world.disk.path, "till")
    world.start_cluster()
    assert rayrdma.get_actor("till", storage_path=world.disk.path).export() == (111, True)


def test_a_pooled_or_unknown_actor_is_refused(world):
    rayrdma.Dict("settings", storage_path=world.disk.path)["rate"] = 1
    world.lose_power()
    with pytest.raises(rayrdma.UsageError, match="has no coroutines"):
        drop_coroutines(world.disk.path, "settings")
    with pytest.raises(rayrdma.UsageError, match="there is no actor 'till'"):
        drop_coroutines(world.disk.path, "till")
