"""A ``.remote()`` read keeps its place among the calls of its thread."""

import asyncio
import contextlib
import os
import sys
import threading

import cloudpickle
import pytest
import ray
from ray.exceptions import TaskCancelledError

import rayrdma
from rayrdma.framework.caller.remote.ray_hooks import SWITCH
from rayrdma.framework.core.executor.executor import Executor
from rayrdma.testing.world.ray_objects import SimulatedObjectRef
from tests.simulated import restart_cluster


class Tally:
    def __init__(self):
        self.total = 0

    def add(self):
        self.total += 1
        return self.total

    @rayrdma.read
    def noise(self):
        return os.getpid()

    @rayrdma.read
    def get(self, fails=False):
        if fails:
            raise KeyError(self.total)
        return self.total


@pytest.fixture(params=["stand-alone", "stored", "pooled"])
def tally(request, world):
    if request.param == "stored":
        rayrdma.init(world.disk.path)
    handle = rayrdma.replicated(Tally).options(name="tally", pool="p" if request.param == "pooled" else None).remote()
    yield handle
    handle.stop(delete=True)


WRITES = {
    "remote": lambda tally: ray.get(tally.add.remote()),
    "direct": lambda tally: tally.add(),
    "async": lambda tally: asyncio.run(tally.add.call_async()),
}


@pytest.mark.sampled
@pytest.mark.parametrize("write", WRITES)
def test_a_write_does_not_overtake_a_read(tally, write):
    for total in range(10):
        read = tally.get.remote()
        assert (WRITES[write](tally), ray.get(read)) == (total + 1, total)


@pytest.mark.sampled
def test_reads_and_writes_keep_their_order_across_a_failover(world, tally):
    leader = world.kernel.processes[tally.status().leader.pid]
    calls = [method.remote() for _ in range(20) for method in (tally.add, tally.add, tally.get)]
    world.kernel.kill(leader)
    assert ray.get(calls) == [total + step for total in range(0, 40, 2) for step in (1, 2, 2)]


@pytest.mark.sampled
def test_reads_keep_their_order_while_another_handle_writes(tally):
    other = rayrdma.get_actor("tally")
    writer = threading.Thread(target=lambda: [other.add() for _ in range(100)])
    writer.start()
    totals = []
    while writer.is_alive():
        totals += ray.get([tally.get.remote() for _ in range(4)])
    assert totals == sorted(totals)


def test_a_failed_read_does_not_fail_the_next_write(tally):
    read, write = tally.get.remote(fails=True), tally.add.remote()
    assert ray.get(write) == 1
    with pytest.raises(KeyError, match="0"):
        ray.get(read)


def test_a_read_with_no_other_call_in_flight_takes_no_slot(world):
    tally = rayrdma.replicated(Tally).remote()
    ray.get(tally.add.remote())
    world.kernel.sleep(0.5)  # the command may be resent once, which takes a slot
    applied = tally.status().applied
    assert [ray.get(tally.get.remote()) for _ in range(10)] == [1] * 10
    assert tally.status().applied == applied


def test_a_logged_read_may_return_something_else_when_it_is_replayed(world):
    world.linker.patch(Executor, "_digest_after", lambda *call: 0)  # a matching digest would excuse the difference
    rayrdma.init(world.disk.path)
    tally = rayrdma.replicated(Tally).options(name="tally").remote()
    ray.get([tally.add.remote(), tally.noise.remote()])
    restart_cluster(world)
    rayrdma.init(world.disk.path)
    assert rayrdma.get_actor("tally").get() == 1


def test_a_write_waits_for_a_read_although_the_write_before_it_was_cancelled(world, tally):
    argument = SimulatedObjectRef(world.kernel, "a slow task")
    world.kernel.call_later(1.0, lambda: argument.resolve(cloudpickle.dumps(False)))
    read = tally.get.remote(argument)
    ray.cancel(tally.add.remote())
    tally.add()
    assert ray.get(read) == 0


@pytest.mark.sampled
@pytest.mark.parametrize("hooks", ["0", "1"])
def test_a_write_is_either_reported_as_cancelled_or_seen_by_the_next_read(world, tally, hooks):
    os.environ[SWITCH] = hooks
    total = 0
    for pause_s in 0, 1e-5, 1e-4, 1e-3, 0.1:
        written = tally.add.remote()
        world.kernel.sleep(pause_s)
        sys.modules["ray"].cancel(written)  # the user's function; in this module, `ray` is the framework's
        seen = tally.get()
        with contextlib.suppress(TaskCancelledError):
            total = ray.get(written)
        assert tally.get() == seen == total
