"""What people keep in an actor survives a failover and a restore, and what cannot is reported at its first use."""

import os
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import PurePath

import numpy as np
import pytest

import rayrdma

each_kind = pytest.mark.parametrize("pool", [None, "shared"], ids=["stand-alone", "pooled"])
CALLS, SEEN, TABLE, SQUARE_CACHE = 0, {"a": 0}, [1, 2], {}


class Entry:
    def __init__(self, key, older):
        self.key, self.older = key, older


class Keeper:
    def __init__(self):
        self.flat, self.lock, self.newest = np.zeros(4), threading.Lock(), None
        self.layer, self.ready = self.flat[:2], threading.Event()

    def step(self):
        with self.lock:
            self.layer += 1
            self.ready.set()
            return self.flat.tolist()

    def extend(self, count):
        for key in range(count):
            self.newest = Entry(key, self.newest)

    @rayrdma.read
    def length(self):
        entry, length = self.newest, 0
        while entry is not None:
            entry, length = entry.older, length + 1
        return length

    def hold(self):
        self.lock.acquire()

    def count(self):
        global CALLS
        CALLS += 1

    def see(self):
        SEEN["a"] += 1

    def square(self, n):
        return SQUARE_CACHE.setdefault(n, n * n) + TABLE[0]


@pytest.mark.slow
@each_kind
@pytest.mark.parametrize("atomic", [False, True])
def test_views_locks_and_long_chains_survive_a_failover_and_a_restore(simulated_cluster, pool, atomic):
    keeper = rayrdma.replicated(pool=pool, atomic=atomic)(Keeper).options(name="keeper").remote()
    assert keeper.step() == [1, 1, 0, 0]
    keeper.extend(1500)
    simulated_cluster.kill_leader(keeper)
    assert keeper.step() == [2, 2, 0, 0]
    simulated_cluster.restart()
    assert keeper.length() == 1500
    assert keeper.step() == [3, 3, 0, 0]


@each_kind
def test_a_method_that_returns_with_its_lock_held_is_not_executed(simulated_cluster, pool):
    keeper = rayrdma.replicated(pool=pool)(Keeper).remote()
    with pytest.raises(rayrdma.UsageError, match=r"^Keeper.hold was not executed, because Keeper.lock .* is held"):
        keeper.hold()
    assert keeper.step() == [1, 1, 0, 0]


@pytest.mark.sampled
@each_kind
@pytest.mark.parametrize(("method", "name"), [("count", "CALLS"), ("see", "SEEN")])
def test_a_method_that_changes_a_global_is_refused(simulated_cluster, recwarn, pool, method, name):
    keeper = rayrdma.replicated(pool=pool)(Keeper).remote()
    assert keeper.square(3) == 10
    assert not recwarn.list
    with pytest.raises(rayrdma.UsageError, match=f"was not executed, because it changes the global {name}, .* in self"):
        getattr(keeper, method)()


MISSING = object()


class Slot:
    def __init__(self):
        self.value = MISSING

    def is_empty(self):
        return self.value is MISSING

    def count(self, seen=[]):  # noqa: B006
        seen.append(1)
        return len(seen)


@pytest.mark.sampled
@each_kind
def test_a_sentinel_survives_a_failover_and_a_restore(simulated_cluster, pool):
    slot = rayrdma.replicated(pool=pool)(Slot).options(name="slot").remote()
    assert slot.is_empty()
    simulated_cluster.kill_leader(slot)
    assert slot.is_empty()
    simulated_cluster.restart()
    assert slot.is_empty()


@each_kind
def test_a_method_that_changes_a_default_argument_is_refused(simulated_cluster, pool):
    slot = rayrdma.replicated(pool=pool)(Slot).remote()
    with pytest.raises(rayrdma.UsageError, match=r"changes the default of seen in Slot\.count, .* in self"):
        slot.count()


class Launcher:
    def configure(self, value):
        return [os.environ.update({name: value}) for name in ["SETTING_OF_A_TEST"]]


def test_a_method_that_changes_the_environment_is_refused(simulated_cluster, monkeypatch):
    monkeypatch.setenv("SETTING_OF_A_TEST", "old")
    launcher = rayrdma.replicated(Launcher).remote()
    launcher.configure("old")
    with pytest.raises(rayrdma.UsageError, match=r"it changes os\.environ, .* in the actor's runtime_env$"):
        launcher.configure("new")


class Bucket:
    def __init__(self, start):
        self.tokens, self.path = [], PurePath("tokens")
        start(self)


@pytest.mark.sampled
@each_kind
@pytest.mark.parametrize("uses", ["instance", "attribute", "closure", "nothing"])
def test_a_constructor_cannot_leave_a_thread_working_on_the_instance(simulated_cluster, pool, uses):
    def start(bucket):
        arguments = {"instance": [bucket], "attribute": [bucket.tokens]}.get(uses, [bucket.path])
        threads.append(threading.Timer(1e6, (lambda: bucket) if uses == "closure" else print, arguments))
        threads[0].start()

    threads, create = [], rayrdma.replicated(pool=pool)(Bucket).remote
    try:
        if uses == "nothing":
            create(start)
        else:
            with pytest.raises(rayrdma.UsageError, match=r"^Bucket.__init__ started a thread, .*rayrdma.send"):
                create(start)
    finally:
        threads[0].cancel()
        threads[0].join()


def test_a_constructor_cannot_leave_an_executor_working_on_the_instance(simulated_cluster):
    def work(bucket):
        done.wait()

    done = threading.Event()
    with ThreadPoolExecutor(1) as executor:
        try:
            with pytest.raises(rayrdma.UsageError, match="started a thread"):
                rayrdma.replicated(Bucket).remote(lambda bucket: executor.submit(work, bucket))
        finally:
            done.set()
