"""A caller waits for a leader that is only busy with other requests, and still leaves one that cannot serve it."""

import asyncio
import contextlib
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from ray.exceptions import GetTimeoutError

import rayrdma
from rayrdma.framework.caller.sessions.connections import Connections
from rayrdma.framework.core.client import failover
from rayrdma.framework.core.executor.stand_alone import StandAloneExecutor


@rayrdma.step
def work(seconds):
    time.sleep(seconds)


class Index:
    def __init__(self):
        self.added = 0

    def add(self, seconds=0):
        if seconds:
            work(seconds)
        self.added += 1
        return self.added

    @rayrdma.read
    def search(self, seconds):
        work(seconds)
        return self.added


@pytest.fixture
def index(world):
    index = rayrdma.replicated(Index).remote()
    for _ in range(70):  # the first calls get a dry run
        index.search(0)
    index.add()
    return index


@pytest.fixture
def runs(index, monkeypatch):
    """Return a list that gains an item whenever a replica executes a search."""
    runs, read = [], StandAloneExecutor.read

    def counted(self, method, arguments):
        if method.startswith("search"):
            runs.append(method)
        return read(self, method, arguments)

    monkeypatch.setattr(StandAloneExecutor, "read", counted)
    return runs


def seconds_of(function, *args):
    started_at = time.monotonic()
    function(*args)
    return time.monotonic() - started_at


def test_queued_reads_run_once_and_a_write_waits_only_for_the_queue(index, runs):
    with ThreadPoolExecutor(64) as threads:
        searches = [threads.submit(index.search, 0.05) for _ in range(128)]
        time.sleep(0.5)
        waited_s = seconds_of(index.add)
        assert {search.result() for search in searches} <= {1, 2}
    time.sleep(10)
    assert len(runs) == 128
    assert waited_s < 2 * 64 * 0.05


@pytest.mark.parametrize("in_loop", [False, True])
def test_a_slow_read_runs_once(index, runs, in_loop):
    async def search():
        return await index.search.remote(3)

    assert (asyncio.run(search()) if in_loop else index.search(3)) == 1
    time.sleep(10)
    assert len(runs) == 1


def test_a_read_whose_caller_has_left_is_skipped(index, runs):
    def search(seconds, timeout):
        with contextlib.suppress(GetTimeoutError):
            index.search.options(timeout=timeout)(seconds)

    with ThreadPoolExecutor(11) as threads:
        threads.submit(search, 1, 5)
        time.sleep(0.05)
        for _ in range(10):
            threads.submit(search, 0.5, 0.1)
    time.sleep(10)
    assert len(runs) == 1


def test_a_follower_serves_a_read_during_a_long_write(index):
    with ThreadPoolExecutor(1) as threads:
        threads.submit(index.add, 5)
        time.sleep(0.1)
        assert seconds_of(index.search, 0) < 0.5


def test_a_write_stays_with_a_leader_that_executes(index, monkeypatch):
    """A follower could only redirect it, and one that is catching up takes long to do that."""
    switches, switch = [], Connections.switch
    monkeypatch.setattr(Connections, "switch", lambda *args: switches.append(args) or switch(*args))
    assert index.add(1) == 2
    assert not switches


@pytest.mark.parametrize("method", ["search", "add"])
@pytest.mark.parametrize("fault", ["pause", "kill"])
def test_a_waiting_call_leaves_a_leader_that_fails(index, world, fault, method):
    leader = world.kernel.processes[index.status().leader.pid]
    with ThreadPoolExecutor(1) as threads:
        call = threads.submit(seconds_of, getattr(index, method), 1)
        time.sleep(0.9)
        getattr(world.kernel, fault)(leader)
        assert call.result() < 5 < failover.MAX_BUSY_WAIT_S
