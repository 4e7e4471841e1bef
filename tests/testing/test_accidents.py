"""What a user's test does by accident: unusual waits, signals, and an event loop of its own."""

import asyncio
import gc
import logging
import os
import signal
import time
from pathlib import Path
from queue import Empty
from threading import BrokenBarrierError
from types import SimpleNamespace

import pytest

import rayrdma
from rayrdma.framework.api import subscriptions
from rayrdma.framework.storage.folder import Folder
from rayrdma.framework.storage.operations import Append
from rayrdma.testing import Deadlock, SimulatedCluster
from rayrdma.testing.world.world import World


@pytest.mark.sampled
@pytest.mark.parametrize("method", ["get", "get_async"])
def test_a_primitives_own_method_can_deadlock(method, simulated_cluster):
    queue = rayrdma.Queue()
    with pytest.raises(Deadlock, match=f"^deadlock: a caller waits in Queue.{method} of"):
        simulated_cluster.run(queue.get if method == "get" else queue.get_async())


@pytest.mark.slow
def test_a_barriers_default_timeout_is_no_deadlock(simulated_cluster):
    with pytest.raises(BrokenBarrierError):
        rayrdma.Barrier(2, timeout=100).wait()


@pytest.mark.slow
def test_a_wait_in_to_thread_is_a_deadlock_only_without_a_timeout(simulated_cluster):
    queue = rayrdma.Queue()
    assert simulated_cluster.run(asyncio.to_thread(time.sleep, 100)) == [None]
    assert simulated_cluster.run(asyncio.to_thread(lambda: time.sleep(100))) == [None]

    async def get(**options):
        await asyncio.to_thread(queue.get, **options)

    with pytest.raises(Empty):
        simulated_cluster.run(get(timeout=100))
    with pytest.raises(Deadlock, match=r"waits in Queue\.get of"):
        simulated_cluster.run(get())


class Expired(BaseException):
    """Like the failure of pytest-timeout, this is not an `Exception`."""


@pytest.mark.parametrize("place", ["a fiber", "a fiber that catches it", "a timer"])
def test_a_signal_handlers_exception_stops_the_test(place):
    def expire(*_):
        raise Expired

    def receive():
        try:
            signal.raise_signal(signal.SIGALRM)
        except Expired:
            if place != "a fiber that catches it":
                raise

    previous = signal.signal(signal.SIGALRM, expire)
    try:
        with World(0) as world:
            kernel = world.kernel
            kernel.call_later(1, receive) if place == "a timer" else kernel.spawn(kernel.process, receive, "other")
            with pytest.raises(Expired):
                kernel.sleep(2)
            assert (kernel.aborted, kernel.crashes) == (True, [])
        assert signal.getsignal(signal.SIGALRM) is expire
    finally:
        signal.signal(signal.SIGALRM, previous)


def test_an_async_test_gets_one_line():
    async def test():
        with SimulatedCluster() as cluster:
            queue = rayrdma.Queue()
            for wait in lambda: queue.put_async(1), lambda: asyncio.sleep(1), lambda: asyncio.to_thread(int):
                with pytest.raises(rayrdma.UsageError, match="make the test a plain def"):
                    await wait()
            assert cluster.run(queue.put_async(2), queue.get_async()) == [None, 2]
        await asyncio.sleep(0.001)

    asyncio.run(test())


def test_a_killed_process_logs_nothing_when_the_block_ends(caplog):
    def serve():
        try:
            time.sleep(10)
        finally:
            logging.getLogger("rayrdma").warning("my files are closed")

    with World(0) as world:
        process = world.start_client(world.kernel.nodes[0], "client", serve)
        time.sleep(1)
        world.kernel.kill(process)
    logging.getLogger("rayrdma").warning("after the block")
    assert caplog.messages == ["after the block"]


def test_the_garbage_of_a_simulation_makes_no_real_system_call(monkeypatch):
    with World(0):
        folder = Folder(Path("/simulated/old"))
        folder.execute(Append("00000001/log", b"piece"))
    closed = []
    monkeypatch.setattr("rayrdma.framework.storage.folder.os", SimpleNamespace(getpid=os.getpid, close=closed.append))
    del folder
    assert not closed


@pytest.mark.parametrize("stalls", [0, 1], ids=["before its loop runs", "before it has a task"])
def test_a_process_that_is_killed_as_a_watch_starts_causes_no_warning(stalls, recwarn):
    async def watch():
        pytest.fail("the process was killed too late")

    def start():
        kernel.preemption, kernel.stalls = 0, stalls
        kernel.call_later(0, lambda: kernel.kill(process))
        subscriptions._thread.run(watch())

    with World(0) as world:
        kernel = world.kernel
        process = world.start_client(kernel.nodes[0], "client", start)
        time.sleep(1)
        assert (process.alive, kernel.crashes) == (False, [])
    world = kernel = process = None
    gc.collect()
    assert not [each for each in recwarn if "never awaited" in str(each.message)]
