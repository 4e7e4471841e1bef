"""A multi-node actor stays reachable while the memory actor of one node is not running."""

import time

import pytest

import rayrdma
from tests.simulated import in_client
from tests.tally import Tally

pytestmark = pytest.mark.world(nodes=3)


def memory_actors(world):
    processes = world.ray.actor_processes().items()
    return {process.node.index: process for name, process in processes if "/memory-" in name}


def slowest_call(tally):
    slowest = 0
    for _ in range(10):
        started = time.monotonic()
        tally.add.options(timeout=5)()
        slowest = max(slowest, time.monotonic() - started)
        time.sleep(0.1)
    return slowest


@pytest.fixture
def tally(world):
    tally = Tally.options(name="tally").remote()
    time.sleep(1)
    assert tally.status().leader.pid == world.ray.actor_processes()["tally"].pid
    return tally


@pytest.mark.slow
@pytest.mark.parametrize("paused", [0, 1], ids=["leader's node", "follower's node"])
def test_callers_on_all_nodes_continue_while_a_memory_actor_is_paused(world, tally, paused):
    world.kernel.pause(memory_actors(world)[paused])
    callers = [in_client(world, slowest_call, tally, node=node) for node in world.kernel.nodes]
    assert max(caller.result() for caller in callers) < 1
    assert tally.get() == 30


@pytest.mark.slow
def test_a_follower_behind_a_paused_memory_actor_does_not_take_over(world, tally):
    changes = tally.status().leaders
    world.kernel.pause(memory_actors(world)[1])
    slowest_call(tally)
    assert all(replica.leaders[-1:] <= changes[-1:] for replica in tally.status().replicas.values())


def test_the_leader_stays_if_no_other_node_could_reach_a_majority(world, tally):
    for node in 0, 1:
        world.kernel.pause(memory_actors(world)[node])
    assert slowest_call(tally) < 1


@pytest.mark.slow
def test_a_remote_holder_keeps_its_lease_while_the_only_possible_leader_is_unreachable(world):
    lock = rayrdma.Lock("lock", lease=2, pool=None)

    def hold():
        lock.acquire()
        time.sleep(1)
        for node in 0, 1:
            world.kernel.pause(memory_actors(world)[node])
        time.sleep(5)
        for node in 0, 1:
            world.kernel.resume(memory_actors(world)[node])
        time.sleep(1)
        return lock.locked()

    assert in_client(world, hold, node=world.kernel.nodes[2]).result()


@pytest.mark.slow
def test_the_successor_keeps_the_lead_when_a_memory_actor_returns(world, tally):
    leader, memory_actor = tally.status().leader.pid, memory_actors(world)[0]
    world.kernel.pause(memory_actor)
    slowest_call(tally)
    successor = tally.status().leader.pid
    world.kernel.resume(memory_actor)
    slowest_call(tally)
    assert tally.status().leader.pid == successor != leader


@pytest.mark.slow
def test_two_replicas_behind_a_paused_memory_actor_do_not_elect_each_other(world, tally):
    memory_actor = memory_actors(world)[0]
    with tally.join():
        for seconds in 0.3, 0.4, 0.6, 1:
            world.kernel.pause(memory_actor)
            time.sleep(seconds)
            world.kernel.resume(memory_actor)
            time.sleep(0.5)
        world.kernel.pause(memory_actor)
        assert slowest_call(tally) < 0.5


@pytest.mark.slow
@pytest.mark.world(nodes=5)
def test_the_leader_stays_if_no_replica_is_reachable(world):
    tally = rayrdma.replicated(memories=5, replicas=2)(Tally.__wrapped__).remote()
    time.sleep(1)
    for node in 0, 1:
        world.kernel.pause(memory_actors(world)[node])
    assert max(slowest_call(tally) for _ in range(6)) < 0.5
