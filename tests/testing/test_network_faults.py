"""Replicated actors on the simulated network: asynchronous calls and watches across failovers and partitions."""

import asyncio

import pytest

from rayrdma.testing.world.world import World
from tests.tally import Tally


def leader_of(world, tally):
    for _ in range(100):  # the status lags behind a failover
        if (leader := tally.status().leader) is not None and leader.pid in world.kernel.processes:
            return world.kernel.processes[leader.pid]
        world.kernel.sleep(0.05)
    raise AssertionError(f"no leader in {tally.status()}")


def move_leader_off_the_first_node(world, tally):
    """Return a leader on another node than the test's, so that calls go over TCP."""
    while (leader := leader_of(world, tally)).node is world.kernel.nodes[0]:
        world.kernel.kill(leader)
        tally.get()
    return leader


def add_during(world, tally, fault):
    """Make pipelined and blocking calls while `fault` strikes. Each must execute once, and a watch must follow."""
    first, seen = tally.get(), []
    stop = tally.get.on_change(seen.append)

    async def add_several():
        return [await tally.add.call_async() for _ in range(10)]

    async def main():
        world.kernel.call_later(0.002 * world.kernel.random.random(), fault)
        blocking = asyncio.to_thread(lambda: [tally.add() for _ in range(10)])
        return await asyncio.gather(add_several(), add_several(), add_several(), blocking)

    results = asyncio.run(main())
    assert all(each == sorted(each) for each in results)
    assert sorted(total for each in results for total in each) == list(range(first + 1, first + 41))
    deadline = world.kernel.now + 10
    while seen[-1:] != [first + 40] and world.kernel.now < deadline:
        world.kernel.sleep(0.05)
    assert seen == sorted(set(seen))
    assert seen[-1] == first + 40
    stop()


def run(seed, nodes, fault):
    with World(seed, nodes) as world:
        tally = Tally.remote()
        leader = move_leader_off_the_first_node(world, tally) if nodes > 1 else leader_of(world, tally)
        strike = {
            "kill": lambda: world.kernel.kill(leader),
            "pause": lambda: world.kernel.pause(leader),
            "reset": lambda: world.network.reset_connections(leader.node),
            "partition": lambda: world.network.partition([leader.node]),
            "lose node": lambda: world.lose_node(leader.node),
        }
        add_during(world, tally, strike[fault])
        world.network.heal()
        world.kernel.resume(leader)
        add_during(world, tally, lambda: None)
        assert world.kernel.crashes == []
        return world.kernel.digest


@pytest.mark.sampled
@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_calls_and_watches_survive_a_failover_on_one_node(fault):
    run(1, 1, fault)


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["kill", "pause", "reset", "partition", "lose node"])
def test_calls_and_watches_survive_the_failure_of_a_remote_leader(fault):
    run(1, 3, fault)


@pytest.mark.slow
def test_a_partition_replays_exactly():
    assert run(2, 3, "partition") == run(2, 3, "partition")
