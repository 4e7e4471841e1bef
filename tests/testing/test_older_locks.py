"""Locks, events, queues and executors that a test has created before its simulation."""

import queue
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import rayrdma
from rayrdma.testing import Deadlock, SimulatedCluster

LOCK, RLOCK = threading.Lock(), threading.RLock()


@pytest.fixture(autouse=True)
def no_leftover_threads(monkeypatch):
    """Hide the threads that earlier tests have left. A thread that runs a test's code makes waits take real time."""
    frames = sys._current_frames
    left = frames().keys() - {threading.get_ident()}
    monkeypatch.setattr(
        sys, "_current_frames", lambda: {ident: f for ident, f in frames().items() if ident not in left}
    )


@pytest.mark.parametrize("kind", ["LOCK", "RLOCK", "semaphore"])
def test_an_older_lock_excludes_other_callers(kind):
    def hold():
        with globals().get(kind, semaphore):
            began = cluster.now
            time.sleep(5)
            return began

    semaphore, before = threading.Semaphore(), (LOCK, RLOCK)
    with SimulatedCluster() as cluster:
        first, second = sorted(cluster.run(hold, hold))
    assert second - first == pytest.approx(5, abs=0.01)
    assert before == (LOCK, RLOCK)


def test_a_global_lock_may_be_released_under_another_name():
    def release():
        time.sleep(5)
        alias.release()

    (alias := LOCK).acquire()
    with SimulatedCluster() as cluster:
        assert cluster.run(LOCK.acquire, release) == [True, None]
    LOCK.release()


def test_an_older_event_and_queue_wait_in_virtual_time():
    def produce():
        time.sleep(10)
        items.put(1)
        event.set()

    event, items = threading.Event(), queue.Queue()
    with SimulatedCluster() as cluster:
        assert cluster.run(event.wait, lambda: items.get(), produce) == [True, 1, None]
        with pytest.raises(queue.Empty):
            items.get(timeout=86400)
        assert cluster.now == pytest.approx(86410, abs=1)
        with pytest.raises(Deadlock, match=r"waits in Queue\.get"):
            items.get()


def test_an_older_executor_works_alongside_the_simulation():
    event, done = threading.Event(), threading.Event()
    with ThreadPoolExecutor(1) as executor:
        executor.submit(int).result()
        with SimulatedCluster() as cluster:
            assert cluster.run(executor.submit(event.wait).result, lambda: time.sleep(0.02) or event.set())[0]
            executor.submit(lambda: time.sleep(0.02) or done.set())
            assert done.wait()
            with pytest.raises(rayrdma.UsageError, match=r"use cluster\.run"):
                executor.submit(rayrdma.Counter().add).result()


@pytest.mark.parametrize("wait", ["enter", "acquire", "get"])
def test_a_wait_for_a_real_lock_gets_one_line(wait):
    def enter():
        with lock:
            pass

    def acquire():
        lock.acquire()

    def get():
        items.get()

    lock, items = threading.Lock(), queue.SimpleQueue()
    expected = rf"^{wait} \(test_older_locks.py:\d+\) waits for a real lock or queue.*create it inside the `with` block"
    with lock, SimulatedCluster() as cluster, pytest.raises(rayrdma.UsageError, match=expected):
        cluster.run(locals()[wait])
