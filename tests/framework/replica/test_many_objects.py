"""No replica compares a small state of many objects in the foreground, even after it or another one has died."""

import asyncio
import os
import time

import pytest

import rayrdma
from rayrdma.framework.core.coroutines import validation
from rayrdma.testing.world import forks

pytestmark = pytest.mark.world


class Rows:
    count = 0

    async def start(self):
        self.rows, self.task = [*range(60_000)], asyncio.create_task(self._wait())

    async def _wait(self):
        await asyncio.Event().wait()

    def add(self, padding):
        self.count += 1
        return self.count


@pytest.mark.slow
def test_every_snapshot_is_checked_in_a_fork(world):
    active, is_forked, fork, fingerprint = [], set(), forks._ForkedCall.__init__, validation.fingerprint
    world.linker.patch(forks._ForkedCall, "__init__", lambda *args: active.append(1) or fork(*args) or active.clear())
    world.linker.patch(validation, "fingerprint", lambda *args: is_forked.add(bool(active)) or fingerprint(*args))
    actor = rayrdma.replicated(Rows).remote()
    actor.start()
    for count in range(1, 2000):
        assert actor.add(bytes(400)) == count
        time.sleep(0.005)
        if count % 700 == 0:
            os.kill(actor.status().leader.pid, 9)
    assert is_forked == {True}
