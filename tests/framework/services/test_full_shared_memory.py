"""An actor's messages to itself survive a /dev/shm that is full for a while."""

import time

import pytest

import rayrdma


class Alarm:
    def __init__(self):
        self.data = b""

    def start(self):
        rayrdma.send(self.ring, after=1.0)

    def ring(self):
        self.data += bytes(10_000)

    @rayrdma.read
    def size(self):
        return len(self.data)


@pytest.mark.sampled
@pytest.mark.parametrize("pool", [None, "p"])
def test_a_timer_waits_until_shared_memory_has_space(world, pool):
    alarm, node = rayrdma.replicated(Alarm).options(name="alarm", pool=pool).remote(), world.kernel.nodes[0]
    alarm.start()
    world.host.fill_shared_memory(node, True)
    time.sleep(3)
    assert alarm.size() == 0
    world.host.fill_shared_memory(node, False)
    time.sleep(8)
    assert alarm.size() == 10_000
