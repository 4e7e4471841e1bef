"""Locks, events, queues and executors that a test has created before its simulation."""

import ctypes
import hashlib
import queue
import sys
import threading
import time
from collections import OrderedDict, defaultdict
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from types import SimpleNamespace

import pytest

import rayrdma
from rayrdma.testing import Deadlock, SimulatedCluster, real_locks

LOCK, RLOCK = threading.Lock(), threading.RLock()
CONDITION, ON_LOCK = threading.Condition(), threading.Condition(LOCK)


class Service:
    __slots__ = ("__dict__", "slot")
    shared = threading.RLock()

    def __init__(self):
        self.condition, self.slot, self.by_key = threading.Condition(), threading.RLock(), {1: [threading.RLock()]}


SERVICE = Service()


@pytest.fixture(autouse=True)
def no_leftover_threads(monkeypatch):
    """Hide the threads that earlier tests have left. A thread that runs a test's code makes waits take real time."""
    frames = sys._current_frames
    left = frames().keys() - {threading.get_ident()}
    monkeypatch.setattr(
        sys, "_current_frames", lambda: {ident: f for ident, f in frames().items() if ident not in left}
    )


@pytest.fixture
def impatient(monkeypatch):
    monkeypatch.setattr(real_locks, "CHECK_INTERVAL_S", 0.01)
    monkeypatch.setattr(real_locks, "MAX_WAIT_FOR_THREADS_S", 0.01)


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


@pytest.mark.sampled
@pytest.mark.parametrize("factory", [threading.Lock, threading.RLock])
@pytest.mark.parametrize("kind", ["ordered", "filled", "empty"])
def test_an_older_lock_in_a_dict_subclass_excludes_other_callers(kind, factory):
    def hold():
        with locks["key"]:
            began = cluster.now
            time.sleep(5)
            return began

    filled = {} if kind == "empty" else {"key": factory()}
    locks = OrderedDict(filled) if kind == "ordered" else defaultdict(factory, filled)
    with SimulatedCluster() as cluster:
        first, second = sorted(cluster.run(hold, hold))
    assert second - first == pytest.approx(5, abs=0.01)
    assert type(locks["key"]) is type(factory())
    assert getattr(locks, "default_factory", factory) is factory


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


@pytest.mark.slow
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


@pytest.mark.sampled
@pytest.mark.parametrize("wait", ["enter", "acquire", "keyword", "get", "blocking_get", "condition"])
def test_a_wait_for_a_real_lock_gets_one_line(wait, impatient):
    def enter():
        with hidden[0]:
            pass

    def acquire():
        hidden[0].acquire()

    def keyword():
        hidden[0].acquire(blocking=True)

    def get():
        items.get()

    def blocking_get():
        items.get(block=True)

    def condition():
        with event._cond:
            pass

    hidden, items, event = (threading.Lock(),), queue.SimpleQueue(), threading.Event()
    expected = rf"^{wait} \(test_older_locks.py:\d+\) waits for a real lock or queue.*create it inside the `with` block"
    with hidden[0], event._cond, SimulatedCluster() as cluster, pytest.raises(rayrdma.UsageError, match=expected):
        cluster.run(locals()[wait])


@pytest.mark.slow
def test_slow_calls_and_waits_that_end_are_not_interrupted(impatient):
    slow = SimpleNamespace(get=partial(hashlib.pbkdf2_hmac, "sha256", b"a", b"b", 500_000))
    hidden, libc, native = (threading.Lock(),), ctypes.CDLL(None), ctypes.c_ulong()
    with hidden[0], SimulatedCluster():
        assert len(slow.get()) == 32
        assert not hidden[0].acquire(timeout=0.2)
        (thread := threading.Thread(target=libc.usleep, args=(200_000,))).start()
        thread.join()
        assert libc.pthread_create(ctypes.byref(native), None, libc.usleep, ctypes.c_void_p(200_000)) == 0
        assert libc.pthread_join(native, None) == 0


def test_nothing_is_interrupted_without_proc(impatient, monkeypatch, tmp_path):
    monkeypatch.setattr(real_locks, "THREADS", tmp_path / "missing")
    items = queue.SimpleQueue()
    (timer := threading.Timer(0.3, items.put, [1])).start()
    with SimulatedCluster():
        assert items.get() == 1
    timer.join()


@pytest.mark.sampled
@pytest.mark.parametrize(
    "path",
    [
        "CONDITION",
        "ON_LOCK",
        "SERVICE.shared",
        "SERVICE.condition",
        "SERVICE.slot",
        "SERVICE.by_key[1][0]",
        "local.condition",
        "rlock",
    ],
)
def test_an_older_condition_or_attribute_excludes_other_callers(path):
    def hold():
        with eval(path, globals(), {"local": local, "rlock": rlock}):
            began = cluster.now
            time.sleep(5)
            return began

    local, rlock = Service(), threading.RLock()
    before = eval(path), dict(vars(CONDITION))
    with SimulatedCluster() as cluster:
        first, second = sorted(cluster.run(hold, hold))
    assert second - first == pytest.approx(5, abs=0.01)
    assert before == (eval(path), vars(CONDITION))


@pytest.mark.parametrize("condition", [CONDITION, ON_LOCK], ids=["RLock", "Lock"])
def test_an_older_condition_notifies_callers_and_older_threads(condition):
    def wait(step):
        with condition:
            waiting.set()
            return condition.wait_for(lambda: step in steps)

    def notify(step):
        with condition:
            steps.append(step)
            condition.notify_all()

    steps, waiting = [], threading.Event()
    with ThreadPoolExecutor(1) as executor:
        older = executor.submit(lambda: wait(1) and wait(2))
        waiting.wait()
        try:
            with SimulatedCluster() as cluster:
                assert cluster.run(partial(wait, 1), lambda: time.sleep(0.05) or notify(1)) == [True, None]
        finally:
            notify(1), notify(2)
        assert older.result()


def test_an_older_rlock_as_an_argument_is_refused():
    rlock = threading.RLock()
    with SimulatedCluster() as cluster, pytest.raises(rayrdma.UsageError, match="argument is a real RLock"):
        cluster.run(partial(print, rlock))
