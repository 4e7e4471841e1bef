"""An actor whose shared-memory directory was emptied is not mistaken for a stopped one."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import rayrdma
from rayrdma.actors.objects.api.cluster_status import collect_statuses
from rayrdma.actors.objects.hosting.gateway import Gateway
from rayrdma.actors.objects.node.errors import ActorStopped
from rayrdma.actors.objects.node.log_directory import LogDirectory
from rayrdma.actors.objects.refs.endpoints import close_sessions_of_stopped_actors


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


@pytest.mark.world(nodes=3)
@pytest.mark.parametrize("stored", [False, True])
@pytest.mark.parametrize("pool", [None, "pool"])
def test_an_actor_survives_on_its_other_nodes(world, pool, stored):
    if stored:
        rayrdma.init(world.disk.path)
    check_reads_and_watches_continue(world, pool)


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


def test_a_gateway_that_has_not_read_its_placement_yet_reports_the_loss(world):
    gateway = object.__new__(Gateway)
    gateway._spec, gateway._log_directory = rayrdma.replicated(Tally).remote()._info.spec, LogDirectory("emptied")
    with pytest.raises(ActorStopped), gateway._retry_on_node_loss():
        gateway._log_directory.check_available()
