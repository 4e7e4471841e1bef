"""The leader watches every kind of call: methods, coroutines, timers, callbacks, messages and transactions."""

import asyncio
import hashlib
import os
import queue
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext

import pytest
import ray

import rayrdma
from rayrdma.testing import SimulatedCluster

pytestmark = pytest.mark.world
seen = []


class Shop:
    def __init__(self, padding=0):
        self.records, self.calls = [[n] for n in range(padding)], 0

    def act(self, how):
        self.calls += 1
        if isinstance(how, int):
            os.write(how, b"x")
        elif how == "keep":
            seen.append(self.calls)
        elif how == "raise":
            raise KeyError(how)

    def by_message(self, how):
        rayrdma.send(self.act, how)

    def before_failing_message(self, how):
        rayrdma.send(self.act, how)
        rayrdma.send(self.act, "raise")

    def through(self, how, other):
        other.act(how)

    @rayrdma.read
    def count(self):
        return self.calls


class AsyncShop(Shop):
    async def at_once(self, how):
        self.act(how)

    async def after_timer(self, how):
        await asyncio.sleep(0.1)
        self.act(how)

    async def before_waiting(self, how):
        self.act(how)
        await asyncio.sleep(0.3)

    async def in_cleanup(self, how):
        try:
            await asyncio.sleep(0.3)
        finally:
            try:
                self.act(how)
            finally:
                self.act(how)

    async def in_callback(self, how):
        future = asyncio.get_running_loop().create_future()
        future.add_done_callback(lambda _: self.act(how))
        future.set_result(None)


@pytest.fixture
def file(tmp_path):
    with (tmp_path / "effects").open("wb") as opened:
        yield opened


def call(name):
    return lambda actor, other, how: getattr(actor, name)(how)


POOLED = {"pool": "shops"}
KINDS = {
    "method": (Shop, {}, call("act")),
    "message": (Shop, {}, call("by_message")),
    "coroutine": (AsyncShop, {}, call("at_once")),
    "timer": (AsyncShop, {}, call("after_timer")),
    "before waiting": (AsyncShop, {}, call("before_waiting")),
    "callback": (AsyncShop, {}, call("in_callback")),
    "pooled": (Shop, POOLED, call("act")),
    "nested": (Shop, POOLED, lambda actor, other, how: other.through(how, actor)),
    "transaction": (Shop, POOLED, lambda actor, other, how: rayrdma.transaction((actor.act, how), (other.act, ""))),
}
ROLLBACKS = {
    "atomic": (Shop, {"atomic": True}, call("before_failing_message")),
    "pooled atomic": (Shop, {"atomic": True, **POOLED}, call("before_failing_message")),
}


def warmed_up(cls, options, act, padding):
    actors = [rayrdma.replicated(**options)(cls).options(name=name).remote(padding) for name in ("shop", "other")]
    for _ in range(5):  # so that the next call is not due
        act(*actors, "")
    return actors


@pytest.mark.parametrize("padding", [0, pytest.param(20_000, marks=pytest.mark.slow)])
@pytest.mark.parametrize("kind", KINDS | ROLLBACKS)
def test_a_rare_effect_happens_once(kind, padding, file):
    cls, options, act = (KINDS | ROLLBACKS)[kind]
    with SimulatedCluster() as cluster:
        actors = warmed_up(cls, options, act, padding)
        act(*actors, file.fileno())
        cluster.advance(0.5)
        cluster.kill_leader(actors[0])
        act(*actors, "")
        cluster.advance(0.5)
        cluster.restart()
        assert (rayrdma.get_actor("shop").count(), os.fstat(file.fileno()).st_size) == (7, 1)


@pytest.mark.parametrize("kind", [kind for kind in KINDS if kind != "message"])
def test_a_rare_change_of_a_global_is_refused(kind):
    cls, options, act = KINDS[kind]
    with SimulatedCluster():
        actors = warmed_up(cls, options, act, 0)
        with pytest.raises(rayrdma.RayrdmaError, match="changes the global seen"):
            act(*actors, "keep")
        assert actors[0].count() == 5


def test_a_copy_of_a_waiting_call_neither_repeats_its_effect_nor_loses_the_call(file):
    with SimulatedCluster() as cluster:
        actor = rayrdma.replicated(AsyncShop).remote()
        waiting = [actor.in_cleanup.remote(file.fileno()), actor.before_waiting.remote(file.fileno())]
        cluster.advance(0.1)
        cluster.kill_leader(actor)
        assert (ray.get(waiting), os.fstat(file.fileno()).st_size) == ([None, None], 3)


STEPS = []


@rayrdma.step
def counted_step():
    STEPS.append(1)


class Stepper:
    def run(self):
        counted_step()
        return STEPS is not None


def test_what_a_step_changes_is_not_blamed_on_its_method():
    with SimulatedCluster():
        assert rayrdma.replicated(Stepper).remote().run()


class Sender:
    """The test leaves its objects in the standard library, because each replica has its own copy of this module."""

    def submit(self, descriptor):
        queue.older.submit(os.write, descriptor, b"x")

    def put(self):
        queue.older.put(1)


def test_work_for_an_older_thread_is_submitted_once(file, monkeypatch):
    with ThreadPoolExecutor(1) as pool:
        pool.submit(int).result()
        monkeypatch.setattr(queue, "older", pool, raising=False)
        with SimulatedCluster() as cluster:
            actor = rayrdma.replicated(Sender).remote()
            for _ in range(3):
                actor.submit(file.fileno())
            cluster.advance(0.5)
    assert os.fstat(file.fileno()).st_size == 3


@pytest.mark.parametrize("kind", ["Queue", "SimpleQueue"])
def test_an_item_is_put_in_a_queue_once(kind, monkeypatch):
    with SimulatedCluster() as cluster:
        monkeypatch.setattr(queue, "older", getattr(queue, kind)(), raising=False)
        rayrdma.replicated(Sender).remote().put()
        cluster.advance(0.5)
        assert queue.older.qsize() == 1


class Waiter(Shop):
    async def act_at(self, deadline, *hows):
        await asyncio.sleep(deadline - time.time())
        for how in hows:
            self.act(how)

    async def act_after_task(self, hows):
        await pause.remote()
        for how in hows:
            self.act(how)

    async def act_after_tasks(self, *plans):
        results = asyncio.gather(*map(self.act_after_task, plans), return_exceptions=True)
        await asyncio.sleep(0.01)
        time.sleep(5)  # so that the tasks' results arrive together
        return await results

    @rayrdma.read
    def now(self):
        return time.time()


@ray.remote(num_cpus=0)
def pause():
    time.sleep(1)


@pytest.mark.parametrize("earlier_calls", [0, 5])
@pytest.mark.parametrize("plan", ["both", "both write", "write both", "keep write", "write keep write", "none both"])
def test_a_refused_timer_repeats_no_effect_and_ends_no_other_call(plan, earlier_calls, file):
    hows = {"both": [file.fileno(), "keep"], "write": [file.fileno()], "keep": ["keep"], "none": []}
    with SimulatedCluster():
        actor, steps = rayrdma.replicated(Waiter).remote(), plan.split()
        for _ in range(earlier_calls):  # so that the next tick is not due
            actor.act_at(actor.now() + 0.1)
        deadline = actor.now() + 1
        calls = [actor.act_at.remote(deadline + index * 1e-5, *hows[step]) for index, step in enumerate(steps)]
        for step, waiting in zip(steps, calls, strict=True):
            with pytest.raises(Exception, match="the global seen") if "keep" in hows[step] else nullcontext():
                ray.get(waiting)
        assert actor.count() == steps.count("write")
    assert os.fstat(file.fileno()).st_size == steps.count("write") + steps.count("both")


@pytest.mark.versions
@pytest.mark.parametrize("earlier_calls", [0, 5])
def test_results_that_are_refused_together_repeat_no_effect(earlier_calls, file):
    with SimulatedCluster():
        actor = rayrdma.replicated(Waiter).remote()
        for _ in range(earlier_calls):
            actor.act_after_tasks([])
        errors = actor.act_after_tasks(*[[file.fileno(), "keep"]] * 8)
    assert all("the global seen" in str(error) for error in errors)
    assert os.fstat(file.fileno()).st_size == 8


class Downloader(Shop):
    def download(self, descriptor):
        self.act(descriptor)
        self.records.append(bytes(1_000_000))

    async def after_timer(self, descriptor):
        await asyncio.sleep(0.1)
        self.download(descriptor)

    async def after_task(self, descriptor):
        await pause.remote()
        self.download(descriptor)

    async def after_yielding(self, descriptor):
        for _ in range(600):
            await asyncio.sleep(0)
        self.download(descriptor)

    async def act_later(self, descriptor):
        await asyncio.sleep(0.1)
        self.act(descriptor)

    async def block(self):
        checksum = hashlib.sha256()
        await asyncio.sleep(0.01)
        self.records.append(0)
        await asyncio.sleep(1)
        return checksum.name

    async def wait(self):
        await asyncio.sleep(0.2)
        return "done"


@pytest.mark.parametrize("method", ["after_timer", "after_task", "after_yielding"])
def test_a_step_that_is_rolled_back_for_its_size_repeats_no_effect(method, file):
    with SimulatedCluster(storage=False) as cluster:
        actor = rayrdma.replicated(state_bytes=100_000)(Downloader).remote()
        other, call = actor.wait.remote(), getattr(actor, method).remote(file.fileno())
        cluster.advance(8)
        assert (os.fstat(file.fileno()).st_size, actor.count(), ray.get(other)) == (1, 0, "done")
        with pytest.raises(Exception, match=r"the state would take.*except for its I/O"):
            ray.get(call, timeout=1)


def test_a_first_effect_beside_a_blocker_happens_once(file):
    with SimulatedCluster(storage=False):
        actor = rayrdma.replicated(Downloader).remote()
        blocker = actor.block.remote()
        actor.act_later(file.fileno())
        assert os.fstat(file.fileno()).st_size == 1
        with pytest.raises(rayrdma.CallCancelled, match="only the leader can run"):
            ray.get(blocker)
