"""A replica that outlives its actor's shared memory does not pass for the owner of the storage."""

import time

import pytest

from tests.simulated import in_client
from tests.tally import Tally


def lead(tally):
    tally.join(leads=True)
    time.sleep(60)


@pytest.mark.sampled
@pytest.mark.world
@pytest.mark.parametrize("tenths", range(10))
def test_a_joined_leader_does_not_block_the_restore_after_shared_memory_was_emptied(world, tenths):
    tally = Tally.options(name="tally", storage_path=world.disk.path, flush_seconds=0.5).remote()
    assert tally.add() == 1
    joined = in_client(world, lead, tally)
    time.sleep(3 + tenths / 10)
    assert tally.status().joined == (joined.process.pid,)
    world.host.wipe(world.kernel.nodes[0])
    world.kernel.pause(joined.process)
    world.kernel.call_later(1.5, lambda: world.kernel.resume(joined.process))
    time.sleep(0.6)
    assert tally.get() == 1
