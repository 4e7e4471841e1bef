"""Stopping an actor ends its leader, which is no failover."""

import time

import pytest

import rayrdma


class Tally:
    def ping(self):
        return True


@pytest.mark.parametrize(
    "nodes", [pytest.param(1, marks=pytest.mark.world(nodes=1)), pytest.param(3, marks=pytest.mark.world(nodes=3))]
)
@pytest.mark.parametrize("kills", [0, 1])
def test_a_stop_logs_no_failover_wherever_the_leader_runs(world, caplog, nodes, kills):
    tally = rayrdma.replicated(Tally).remote()
    time.sleep(5)
    assert len(tally.status().machines) == nodes
    for _ in range(kills):
        pid = tally.status().leader.pid
        world.kernel.kill(world.kernel.processes[pid])
        assert tally.ping()
        time.sleep(5)
    rayrdma.stop_actor(tally)
    time.sleep(5)
    assert sum(message.startswith("failover of") for message in caplog.messages) == kills
