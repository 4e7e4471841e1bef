"""A takeover does not fail because of a concurrent restore that did not ask for one."""

import threading
import time

import pytest

import rayrdma
from rayrdma.framework.hosting import manager_actor
from tests.simulated import in_client, restart_cluster
from tests.tally import Tally


def get(path, take_over):
    rayrdma.init(path)
    return rayrdma.get_actor("visits", take_over=take_over).add()


def take_over_later(path):
    time.sleep(0.3)
    return get(path, True)


@pytest.mark.parametrize("pool", [None, "pool"])
def test_a_takeover_outlasts_a_restore_that_is_refused(world, pool):
    rayrdma.init(world.disk.path)
    assert Tally.options(name="visits", pool=pool).remote().add() == 1
    world.start_another_cluster([node := world.kernel.add_node()])
    refused = in_client(world, get, world.disk.path, False, node=node)
    assert in_client(world, take_over_later, world.disk.path, node=node).result() == 2
    with pytest.raises(rayrdma.EnvironmentProblem, match="take_over=True"):
        refused.result()


@pytest.mark.parametrize("pool", [None, "pool"])
def test_a_takeover_outlasts_another_cluster_that_claims_the_actor_meanwhile(world, pool, monkeypatch):
    rayrdma.init(world.disk.path)
    assert Tally.options(name="visits", pool=pool).remote().add() == 1
    restart_cluster(world)
    world.start_another_cluster([node := world.kernel.add_node()])
    write_first_heartbeat = manager_actor.write_first_heartbeat
    claimed, overtaken = threading.Event(), threading.Event()

    def hold_up_the_first_restore(spec):
        if not claimed.is_set():
            claimed.set()
            overtaken.wait()
        write_first_heartbeat(spec)

    monkeypatch.setattr(manager_actor, "write_first_heartbeat", hold_up_the_first_restore)
    takeover = in_client(world, get, world.disk.path, True, node=node)
    assert claimed.wait(30)
    assert get(world.disk.path, False) == 2
    overtaken.set()
    assert takeover.result() == 3


@pytest.mark.sampled
@pytest.mark.parametrize(("flush_seconds", "paused"), [(0, False), (1, False), (1, True)])
def test_a_deposed_cluster_serves_no_read_that_misses_a_call_in_the_new_one(world, flush_seconds, paused):
    rayrdma.init(world.disk.path, flush_seconds=flush_seconds)
    visits = Tally.options(name="visits").remote()
    assert visits.get() == 0
    deposed = list(world.ray.actor_processes().values()) * paused
    for process in deposed:
        world.kernel.pause(process)
    world.start_another_cluster([node := world.kernel.add_node()])
    assert in_client(world, get, world.disk.path, True, node=node).result() == 1
    for process in deposed:
        world.kernel.resume(process)
    with pytest.raises(rayrdma.EnvironmentProblem):
        visits.get()
