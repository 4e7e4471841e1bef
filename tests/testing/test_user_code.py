"""How a simulation treats the user's own code: patches, the standard library's locks, and bugs in a class."""

import logging
import queue
import random
import subprocess
import sys
import threading
import time

import pytest

import rayrdma
from rayrdma.testing import Deadlock, SimulatedCluster
from tests.simulation.actors import SOURCES

LIMIT = 3
POOLS = pytest.mark.parametrize("pool", [None, "pool"], ids=["alone", "pooled"])


def indirect_limit():
    return LIMIT


@rayrdma.replicated
class Sample:
    def __init__(self):
        self.value, self.generator = 0, random.Random(0)

    def limits(self):
        return LIMIT, indirect_limit()

    def itself(self):
        return self

    def add(self):
        self.value += 1

    def roll(self):
        self.value = SOURCES["undeclared"]()

    @rayrdma.read
    def peek(self, is_careless):
        # A library changes the state from a line that has passed its dry run, which only a comparison can show.
        self.generator.getrandbits(is_careless)

    def fail(self):
        raise KeyError("bug")

    def schedule(self, method, **options):
        rayrdma.send(getattr(self, method), **options)

    @rayrdma.read
    def get(self):
        return self.value


@rayrdma.replicated
class Fragile:
    def __init__(self, flag):
        self.flag = flag

    def __setstate__(self, state):
        if state["flag"].exists():
            raise RuntimeError("cannot be loaded")
        vars(self).update(state)

    def ping(self):
        return "pong"


@pytest.mark.slow
@POOLS
def test_a_patch_lasts_no_longer_than_its_test(pool, monkeypatch):
    plain = Sample.__wrapped__
    members = dict(vars(plain))
    for limit in 1, 2, 3:
        with monkeypatch.context() as patch, SimulatedCluster():
            patch.setitem(globals(), "LIMIT", limit)
            sample = Sample.options(pool=pool).remote()
            patch.setitem(globals(), "LIMIT", 9)
            assert sample.limits() == (limit, 3)
            assert sample.itself().value == 0
            assert plain().limits() == (9, 9)
        assert plain().limits() == (3, 3)
        assert members.items() <= vars(plain).items()


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, 3])
def test_watchers_and_workers_do_not_prevent_skipping(nodes):
    def work():
        with jobs.take(timeout=4000) as job:
            return job, jobs.get()

    def produce():
        cluster.advance(3600)
        jobs.put(1)
        jobs.put(2)

    with SimulatedCluster(nodes=nodes) as cluster:
        sample, jobs, seen = Sample.remote(), rayrdma.Queue(), []
        sample.get.on_change(lambda value: seen.append((value, cluster.now - began)))
        began = cluster.now
        sample.schedule("add", after=1000)
        assert cluster.run(work, produce) == [(1, 2), None]
        assert seen == [(1, pytest.approx(1000, abs=0.3))]
        assert cluster._world.kernel.switches < 15_000


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["Queue", "SimpleQueue"])
def test_a_queue_of_the_standard_library_waits_in_virtual_time(kind, simulated_cluster):
    sample, changes = Sample.remote(), getattr(queue, kind)()
    sample.get.on_change(changes.put)
    sample.add()
    assert changes.get() == 1
    with pytest.raises(queue.Empty):
        changes.get(timeout=86400)
    assert simulated_cluster.now == pytest.approx(86400, abs=2)
    assert isinstance(changes, getattr(queue, kind))
    with pytest.raises(Deadlock, match=r"test_user_code.py:\d+\) waits in \w*Queue.get"):
        changes.get()


@pytest.mark.sampled
@pytest.mark.simulated_cluster(seeds=2)
@pytest.mark.parametrize("kind", ["Lock", "RLock", "Condition", "Semaphore"])
def test_a_lock_of_the_standard_library_excludes_other_callers(kind, simulated_cluster):
    def hold():
        with lock:
            began = simulated_cluster.now
            time.sleep(5)
            return began

    lock = getattr(threading, kind)()
    first, second = sorted(simulated_cluster.run(hold, hold))
    assert second - first == pytest.approx(5, abs=0.01)


def test_events_conditions_and_timeouts_are_virtual(simulated_cluster):
    def wait_nested():
        with condition, condition:
            return condition.wait_for(event.is_set, timeout=100)

    def signal():
        time.sleep(10)
        event.set()
        with condition:
            condition.notify()

    event, condition = threading.Event(), threading.Condition()
    assert simulated_cluster.run(event.wait, wait_nested, signal) == [True, True, None]
    assert not threading.Semaphore(0).acquire(timeout=1000)
    with condition:
        assert not condition.wait_for(bool, timeout=1000)
    assert simulated_cluster.now == pytest.approx(2010, abs=0.1)


def test_real_threads_and_libraries_keep_real_locks():
    def echo():
        with lock:
            time.sleep(0.02)
            replies.put(requests.get())

    def round_trip():
        (thread := threading.Thread(target=echo)).start()
        requests.put("ping")
        assert replies.get() == "ping"
        thread.join()

    before = dict(vars(threading)), dict(vars(queue))
    with SimulatedCluster():
        lock, requests, replies = threading.RLock(), queue.Queue(), queue.SimpleQueue()
        assert type(logging.Handler().lock).__module__ == "_thread"
        round_trip()
    round_trip()
    assert (vars(threading), vars(queue)) == before


@pytest.mark.slow
def test_an_unrelated_timer_does_not_hide_a_deadlock_of_locks(simulated_cluster):
    def take(first, second):
        with first:
            time.sleep(1)
            with second:
                pass

    Sample.remote().schedule("add", every=3600)
    a, b = rayrdma.Lock("a"), rayrdma.Lock("b")
    with pytest.raises(Deadlock, match=r"waits in Lock.*call cluster\.advance"):
        simulated_cluster.run(lambda: take(a, b), lambda: take(b, a))
    assert simulated_cluster.now < 100


@pytest.mark.sampled
@POOLS
@pytest.mark.parametrize("path", [None, "/elsewhere"])
def test_timers_fire_after_a_restart(pool, path, simulated_cluster):
    sample = Sample.options(name="sample", pool=pool, storage_path=path).remote()
    sample.schedule("add", every=3600)
    simulated_cluster.restart()
    simulated_cluster.advance(7300)
    assert sample.get() == 2


@pytest.mark.slow
def test_a_failed_restore_is_raised_at_the_next_use(simulated_cluster, tmp_path):
    fragile, sample = Fragile.options(name="fragile").remote(tmp_path / "flag"), Sample.options(name="other").remote()
    assert fragile.ping() == "pong"
    sample.schedule("add", after=60)
    (tmp_path / "flag").touch()
    simulated_cluster.restart()
    simulated_cluster.advance(60)
    assert sample.get() == 1
    with pytest.raises(Exception, match="cannot be loaded"):
        fragile.ping()


@pytest.mark.slow
@POOLS
def test_a_failed_timer_is_logged_once(pool, simulated_cluster, caplog):
    Sample.options(name="sample", pool=pool).remote().schedule("fail", after=5)
    simulated_cluster.advance(10)
    simulated_cluster.restart()
    simulated_cluster.advance(10)
    (message,) = caplog.messages
    assert message.startswith("the message or timer that called self.fail failed: KeyError: 'bug'\nTraceback")


@pytest.mark.sampled
@POOLS
@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("step", ["leave", "kill_leader", "restart"])
def test_a_read_that_changes_the_state_fails_the_test(pool, nodes, step):
    def run():
        with SimulatedCluster(nodes=nodes) as cluster:
            (dice := Sample.options(name="dice", pool=pool).remote()).add()
            for is_careless in False, False, False, False, True:  # the fifth call gets no dry run
                dice.peek(is_careless)
            if step != "leave":
                cluster.advance(10)
                cluster.restart() if step == "restart" else cluster.kill_leader(dice)
                pytest.fail("the difference went unnoticed")

    with pytest.raises(rayrdma.UsageError, match=r"the replicas of 'dice' \(.*Sample\) have different states"):
        run()


@pytest.mark.sampled
@POOLS
@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("seconds", [0, 0.05, 1000])
def test_a_nondeterministic_method_that_is_repaired_does_not(pool, nodes, seconds):
    with SimulatedCluster(nodes=nodes) as cluster:
        (dice := Sample.options(name="dice", pool=pool).remote()).schedule("roll", after=seconds / 2)
        dice.roll()
        cluster.advance(seconds)
        assert seconds < 1 or "Sample.roll" in dice.status().nondeterministic


@pytest.mark.slow
@pytest.mark.parametrize(("argument", "remedy"), [("seed=3", "seeds=[3]"), ("node=3", "one of seeds, faults, nodes")])
def test_an_unknown_argument_of_the_marker_gets_one_line(argument, remedy, tmp_path):
    test = f"import pytest\n@pytest.mark.simulated_cluster({argument})\ndef test(simulated_cluster): pass"
    (tmp_path / "test_it.py").write_text(test)
    ran = subprocess.run([sys.executable, "-m", "pytest"], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert f"has no argument '{argument[:4]}'; use {remedy}" in ran.stdout
