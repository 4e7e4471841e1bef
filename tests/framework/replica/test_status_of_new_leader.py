"""The status of an actor is current even while a restarted leader is applying the log."""

import time

import pytest
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

import rayrdma
from rayrdma.system.ray_support.nodes import this_node_id


@rayrdma.replicated
class Slow:
    def work(self, seconds):
        time.sleep(seconds)

    def schedule(self):
        rayrdma.send(self.work, 0, after=3600)


@pytest.mark.world(nodes=3)
def test_a_leader_that_is_catching_up_does_not_hide_a_timer(world):
    here = NodeAffinitySchedulingStrategy(this_node_id(), soft=True)  # so that the restarted replica leads again
    slow = Slow.options(name="slow", scheduling_strategy=here).remote()
    for _ in range(8):
        slow.work(0.1)
    slow.schedule()
    time.sleep(1)
    world.kernel.kill(world.ray.actor_processes()["slow"])
    for _ in range(60):
        assert slow.status().messages.timers == 1
        time.sleep(0.05)
