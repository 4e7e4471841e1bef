"""An actor whose shared-memory directory was emptied is not mistaken for a stopped one."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
import ray

import rayrdma
from rayrdma.framework.api.cluster_status import collect_statuses
from rayrdma.framework.caller.refs.actor_ref import ActorRef
from rayrdma.framework.caller.refs.endpoints import close_sessions_of_stopped_actors
from rayrdma.framework.hosting.manager_actor import ActorManager
from rayrdma.framework.hosting.memory_actor import LogMemoryHost
from rayrdma.framework.node.membership import Membership
from tests.framework.hosting.test_creation_faults import becomes_healthy, inject
from tests.simulated import in_client


class Tally:
    def __init__(self):
        self.count = 0

    def add(self):
        self.count += 1
        return self.count

    @rayrdma.read
    def slow_value(self):
        time.sleep(0.001)
        return self.count

    @rayrdma.read
    def value(self):
        return self.count


def check_reads_and_watches_continue(world, pool, node=0):
    tally, seen = rayrdma.replicated(Tally).options(name="tally", pool=pool).remote(), []
    tally.add()
    tally.value.on_change(seen.append)
    time.sleep(1)
    world.host.wipe(world.kernel.nodes[node])
    tally.value.on_change(seen.append)
    assert asyncio.run(tally.value.call_async()) == 1
    time.sleep(5)
    del seen[:]
    assert tally.add() == 2
    time.sleep(5)
    assert seen == [2, 2]


@pytest.mark.parametrize("pool", [None, "pool"])
def test_a_stored_actor_is_restored_although_an_open_connection_still_works(world, pool):
    rayrdma.init(world.disk.path)
    tally = rayrdma.replicated(Tally).options(name="tally", pool=pool).remote()
    tally.add()
    with ThreadPoolExecutor() as threads:
        in_flight = threads.submit(tally.slow_value)
        time.sleep(0.0005)
        world.host.wipe(world.kernel.nodes[0])
        close_sessions_of_stopped_actors()  # as another recovery does; it misses the session that is in use
        assert in_flight.result() == 1
    assert asyncio.run(tally.value.call_async()) == 1


@pytest.mark.slow
@pytest.mark.world(nodes=3)
@pytest.mark.parametrize("stored", [False, True])
@pytest.mark.parametrize("pool", [None, "pool"])
def test_an_actor_survives_on_its_other_nodes(world, pool, stored):
    if stored:
        rayrdma.init(world.disk.path)
    check_reads_and_watches_continue(world, pool)


@pytest.mark.slow
@pytest.mark.world(nodes=3)
def test_a_call_raises_if_the_other_nodes_have_no_majority(world):
    tally = rayrdma.replicated(Tally).remote()
    tally.add()
    time.sleep(1)
    for node in world.kernel.nodes[:2]:
        world.host.wipe(node)
    time.sleep(10)
    with pytest.raises(rayrdma.EnvironmentProblem):
        tally.add.options(timeout=30)()


@pytest.mark.sampled
@pytest.mark.world(nodes=3)
@pytest.mark.parametrize("pool", [None, "pool"])
def test_another_node_reports_the_status(world, pool):
    tally = rayrdma.replicated(Tally).options(name="tally", pool=pool).remote()
    tally.add()
    time.sleep(1)
    world.host.wipe(world.kernel.nodes[0])
    assert tally.status().name == "tally"
    assert "tally" in [status.name for status in collect_statuses(None)]


def test_a_request_for_the_status_restores_a_stored_actor(world):
    rayrdma.init(world.disk.path)
    tally = rayrdma.replicated(Tally).options(name="tally").remote()
    tally.add()
    world.host.wipe(world.kernel.nodes[0])
    assert tally.status().name == "tally"
    assert tally.value() == 1


def use_in_every_way(name):
    tally = rayrdma.get_actor(name)
    uses = [tally.value, tally.value.options(stale=True), lambda: asyncio.run(tally.value.call_async())]
    uses += [lambda: ray.get(tally.value.remote()), lambda: tally.status().name == name, lambda: not tally.upgrade()]
    return [use() for use in uses]


@pytest.mark.slow
@pytest.mark.world(nodes=3)
@pytest.mark.parametrize("node", [0, 1], ids=["manager's node", "replica's node"])
@pytest.mark.parametrize("spare", [False, True])
def test_the_gateway_of_an_emptied_node_keeps_serving(world, node, spare):
    def call_while_the_log_moves():
        tally = rayrdma.get_actor("tally")
        assert ray.get(tally.add.remote()) == 1
        world.host.wipe(world.kernel.nodes[node])
        assert use_in_every_way("tally") == [1] * 6
        gateway, calls = tally._info.gateways.current(), []
        for _ in range(15):
            calls.append(tally.add.remote())
            time.sleep(1)
        assert ray.get(gateway.versions.remote())  # it was not stopped, which would have failed a call in flight
        return ray.get(calls)

    tally = rayrdma.replicated(Tally).options(name="tally").remote()
    assert becomes_healthy(tally)
    if spare:
        world.add_node()
    assert in_client(world, call_while_the_log_moves, node=world.kernel.nodes[node]).result() == [*range(2, 17)]
    assert becomes_healthy(tally)
    assert len(tally.status().replicas) == 3
    tally.stop(delete=True)
    time.sleep(1)
    assert not world.ray.actor_processes()


@pytest.mark.slow
@pytest.mark.world(nodes=3)
@pytest.mark.parametrize("stored", [False, True])
def test_a_joined_process_calls_the_other_nodes(world, stored):
    tally = rayrdma.replicated(Tally).options(name="tally", storage_path=world.disk.path if stored else None).remote()
    with tally.join(leads=True) as joined:
        world.host.wipe(world.kernel.nodes[0])
        for count in range(1, 13):
            assert (joined.add(), joined.value()) == (count, count)
            time.sleep(1)


@pytest.mark.slow
@pytest.mark.world(nodes=3)
@pytest.mark.parametrize("emptied_again", [False, True])
def test_a_joined_process_restores_an_actor_that_every_node_has_lost(world, emptied_again):
    with rayrdma.replicated(Tally).options(name="tally", storage_path=world.disk.path).remote().join() as joined:
        joined.add()
        for node in world.kernel.nodes:
            world.host.wipe(node)
        time.sleep(3)
        if emptied_again:
            inject(world, (ActorRef, "fetch_full_spec"), partial(world.host.wipe, world.kernel.nodes[0]))
        assert joined.add() == 2


@pytest.mark.world(nodes=3)
def test_a_join_does_not_report_a_surviving_actor_as_stopped(world):
    tally = rayrdma.replicated(Tally).remote()
    assert becomes_healthy(tally)
    inject(world, (Membership, "register"), partial(world.host.wipe, world.kernel.nodes[0]))
    with pytest.raises(rayrdma.EnvironmentProblem, match="has just left this node"):
        tally.join()


@pytest.mark.slow
@pytest.mark.world(nodes=3)
@pytest.mark.parametrize("node", [0, 1])
@pytest.mark.parametrize(
    "step",
    [(LogMemoryHost, "take"), (LogMemoryHost, "settle"), (ActorManager, "_start_own_replica")],
    ids=["take", "settle", "replica"],
)
def test_a_creation_survives_an_emptied_node(world, step, node):
    inject(world, step, partial(world.host.wipe, world.kernel.nodes[node]))
    tally = rayrdma.replicated(Tally).remote()
    assert tally.add() == 1
    assert becomes_healthy(tally)


@pytest.mark.slow
@pytest.mark.world(nodes=3)
@pytest.mark.parametrize("step", ["covers", "settle"])
def test_a_move_ends_although_its_new_node_is_emptied(world, step):
    tally = rayrdma.replicated(Tally).remote()
    tally.add()
    inject(world, (LogMemoryHost, step), partial(world.host.wipe, world.add_node()))
    world.lose_node(world.kernel.nodes[2])
    assert becomes_healthy(tally)
    assert tally.value() == 1


@pytest.mark.sampled
@pytest.mark.parametrize("pool", [None, "pool"])
def test_a_watch_outlasts_a_restore_that_waits_for_the_disk(world, pool):
    rayrdma.init(world.disk.path)
    tally, seen = rayrdma.replicated(Tally).options(name="tally", pool=pool).remote(), []
    tally.value.on_change(seen.append)
    tally.value.on_change(seen.append)
    world.disk.full = True
    world.host.wipe(world.kernel.nodes[0])
    time.sleep(20)
    world.disk.full = False
    time.sleep(10)
    tally.add()
    time.sleep(1)
    assert seen == [1, 1]


@pytest.mark.slow
def test_an_actor_whose_pool_was_restored_is_found_although_another_pool_is_stalled(world):
    rayrdma.init(world.disk.path)
    tally = rayrdma.replicated(Tally).options(name="tally", pool="own").remote()
    tally.add()
    world.host.wipe(world.kernel.nodes[0])

    def restore_and_stall():
        assert rayrdma.get_actor("tally", storage_path=world.disk.path).value() == 1
        other = rayrdma.replicated(Tally, storage_path=world.disk.path).options(name="other", pool="another").remote()
        time.sleep(3)
        return [replica.pid for replica in other.status().replicas.values()]

    time.sleep(5)
    for pid in in_client(world, restore_and_stall).result():
        world.kernel.pause(world.kernel.processes[pid])
    with ThreadPoolExecutor() as threads:
        assert threads.submit(tally.value).result(timeout=1) == 1
