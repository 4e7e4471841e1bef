"""Every feature of a handle, as the first thing that a handle does after its actor was restored or moved.

A feature is a generator: it prepares its own handle, yields while the disruption happens, and then checks. One
disruption serves all features. As a program, this module takes all placements through the end of their Ray.
"""

from __future__ import annotations

import asyncio
import pickle
import sys
import threading
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from queue import SimpleQueue
from typing import Any

import pytest
import ray

import rayrdma
from rayrdma.framework.caller import call_router
from rayrdma.framework.common.background_failures import failures
from rayrdma.framework.directory.create import leave_pool
from rayrdma.model.errors import UsageError
from rayrdma.system.ray_support.cluster import ray_session
from tests.firewall import put_behind_firewall
from tests.leftovers import PATIENCE, wait_for

Steps = Iterator[None]
FEATURES: list[Callable[[Scene], Steps]] = []
PLACEMENTS = "alone", "pooled", "moved"


class Tally:
    def __init__(self) -> None:
        self.counts: dict[str, int] = {}
        self.kept: Any = None

    def add(self, key: str, amount: int = 1) -> int:
        self.counts[key] = self.counts.get(key, 0) + amount
        return self.counts[key]

    @rayrdma.read
    def count(self, key: str) -> int:
        return self.counts.get(key, 0)

    def keep(self, other: Any) -> None:
        self.kept = other

    @rayrdma.read
    def get_kept(self) -> Any:
        return self.kept

    def notify(self, key: str) -> None:
        rayrdma.send(self.kept.add, key)


class NextTally(Tally):
    @rayrdma.read
    def version(self) -> int:
        return 2


class Scene:
    """A tally, a queue and a lock in one placement, and a neighbour that stays in the pool.

    Args:
        same_ray: whether the process keeps its Ray. If not, a call that is blocked at the end of Ray raises an error.
    """

    def __init__(self, placement: str, same_ray: bool = True) -> None:
        self.placement, self.same_ray = placement, same_ray
        self._options: Any = {"replicas": 1} if placement == "alone" else {"pool": placement}
        self.made = self._make("tally", self._options)
        self.neighbour = self._make("neighbour", {"pool": placement}) if placement != "alone" else None
        self.actors = [self.made, self.queue()._actor, self.lock()._actor]
        self._running = {feature.__name__: feature(self) for feature in FEATURES}
        for steps in self._running.values():
            next(steps, None)

    def _make(self, name: str, options: Any) -> Any:
        return rayrdma.replicated(**options)(Tally).options(name=f"{self.placement}-{name}").remote()

    def tally(self, used: bool = True) -> Any:
        """Return a new handle, which knows nothing of what other handles have learned."""
        tally = rayrdma.get_actor(f"{self.placement}-tally")
        if used:
            tally.add("warm")
        return tally

    def queue(self) -> Any:
        return rayrdma.Queue(name=f"{self.placement}-queue", **self._options)

    def lock(self) -> Any:
        return rayrdma.Lock(f"{self.placement}-lock", lease=PATIENCE * 10, **self._options)

    def move(self) -> None:
        """Move the actors out of their pool, without their handles' knowledge."""
        with ThreadPoolExecutor() as threads:
            list(threads.map(lambda actor: leave_pool(actor._info, "a test"), self.actors))

    def check(self) -> dict[str, str]:
        """Return the features that fail, and stop the actors."""
        failed = {}
        for name, steps in self._running.items():
            try:
                next(steps, None)
            except (Exception, pytest.fail.Exception):
                failed[f"{self.placement}: {name}"] = traceback.format_exc()
        for actor in filter(None, (*self.actors, self.neighbour)):
            actor.stop(delete=True)
        return failed


def feature(function: Callable[[Scene], Steps]) -> Callable[[Scene], Steps]:
    FEATURES.append(function)
    return function


def calling(name: str, call: Callable[[Any], int], through_ray: bool = False) -> None:
    """Add a feature whose call increments a count of its own, exactly once."""

    def steps(scene: Scene) -> Steps:
        tally = scene.tally()
        if through_ray:  # as where a firewall leaves no other way
            put_behind_firewall(tally)
        assert call(tally) == 1
        yield
        assert [call(tally), call(tally)] == [2, 3]

    steps.__name__ = name
    feature(steps)


def reading(name: str, read: Callable[[Any], int]) -> None:
    def steps(scene: Scene) -> Steps:
        tally = scene.tally()
        tally.add(name, 7)
        wait_for(lambda: read(tally.count) == 7, "the replicas")
        yield
        assert read(tally.count) == 7

    steps.__name__ = name
    feature(steps)


calling("call", lambda tally: tally.add("call"))
calling("call with timeout", lambda tally: tally.add.options(timeout=PATIENCE)("timeout"))
calling("call with reference", lambda tally: tally.add(ray.put("reference")))
calling("call through Ray", lambda tally: tally.add("through Ray"), through_ray=True)
calling("remote", lambda tally: ray.get(tally.add.remote("remote")))
calling("async", lambda tally: asyncio.run(tally.add.call_async("async")))
reading("read", lambda count: count("read"))
reading("stale read", lambda count: count.options(stale=True)("stale read"))
reading("remote read", lambda count: ray.get(count.remote("remote read")))
reading("async read", lambda count: asyncio.run(count.call_async("async read")))


@feature
def async_calls_keep_their_order(scene: Scene) -> Steps:
    tally = scene.tally()
    yield

    async def calls() -> list[int]:
        return await asyncio.gather(*(tally.add.call_async("order") for _ in range(20)))

    assert asyncio.run(calls()) == list(range(1, 21))


@feature
def threads_share_a_handle(scene: Scene) -> Steps:
    tally = scene.tally()
    yield
    with ThreadPoolExecutor(4) as threads:
        assert sorted(threads.map(tally.add, 4 * ["threads"])) == [1, 2, 3, 4]


def watching(name: str, before: bool, through_ray: bool = False) -> None:
    def steps(scene: Scene) -> Steps:
        tally, heard = scene.tally(), SimpleQueue()
        if through_ray:
            put_behind_firewall(tally)
        stop = tally.count.on_change(heard.put, name) if before else None
        yield
        stop = stop or tally.count.on_change(heard.put, name)
        try:
            scene.tally().add(name)
            assert heard.get(timeout=PATIENCE) == 1
        finally:
            stop()

    steps.__name__ = name
    feature(steps)


watching("running watch", before=True)
watching("running watch through Ray", before=True, through_ray=True)
watching("new watch", before=False)


@feature
def status(scene: Scene) -> Steps:
    tally = scene.tally()
    yield
    assert bool(tally.status().pool) == (scene.placement == "pooled")
    wait_for(lambda: not failures(tally._info.spec.origin), "the watches to report success")


@feature
def pickled_handle(scene: Scene) -> Steps:
    pickled = pickle.dumps(scene.tally())
    yield
    assert pickle.loads(pickled).add("pickled") == 1
    assert ray.get(pickle.loads(pickled).add.remote("pickled")) == 2
    assert asyncio.run(pickle.loads(pickled).add.call_async("pickled")) == 3


@feature
def handle_in_state(scene: Scene) -> Steps:
    holder = scene.neighbour or scene.tally()
    holder.keep(scene.tally())
    yield
    assert holder.get_kept().add("kept") == 1
    holder.notify("kept")
    wait_for(lambda: holder.get_kept().count("kept") == 2, "the message")


@feature
def together(scene: Scene) -> Steps:
    pairs = [(scene.tally(), scene.tally()) for _ in range(2)]
    yield
    pairs[1][0].count("together")  # only one of this pair has noticed
    for done, (one, other) in enumerate(pairs):
        if scene.placement == "pooled":
            assert rayrdma.transaction((one.add, "together"), (other.add, "together")) == [2 * done + 1, 2 * done + 2]
        else:
            with pytest.raises(UsageError, match="is not in the pool"):
                rayrdma.transaction((one.add, "together"), (other.add, "together"))


def blocked(scene: Scene, call: Callable[[], Any]) -> Callable[[], Any]:
    """Start a call that blocks through the disruption, and return a function that waits for its result."""
    outcome: Future[Any] = Future()

    def run() -> None:
        try:
            outcome.set_result(call())
        except Exception as error:
            outcome.set_exception(error)

    if not scene.same_ray:
        return call
    threading.Thread(target=run, daemon=True).start()
    return lambda: outcome.result(PATIENCE)


@feature
def queue(scene: Scene) -> Steps:
    putter, getter, async_getter, taker = (scene.queue() for _ in range(4))
    pickled = pickle.dumps(getter)

    def take() -> int:
        with taker.take() as item:
            return item

    taken = blocked(scene, take)
    yield
    putter.put(0)
    assert taken() == 0
    putter.put_nowait_batch([1, 2, 3])
    assert [getter.get(), asyncio.run(async_getter.get_async()), pickle.loads(pickled).get()] == [1, 2, 3]


@feature
def lock(scene: Scene) -> Steps:
    holder, renewer, impatient, waiter = (scene.lock() for _ in range(4))
    token = holder.acquire()
    acquired = blocked(scene, waiter.acquire)
    yield
    assert renewer._renew(holder._held[0].holder, holder.lease), "what the renewal thread calls"
    assert not impatient.acquire(timeout=0.05)
    holder.release()
    assert acquired() > token
    waiter.release()


@feature
def join(scene: Scene) -> Steps:
    tally = scene.tally()
    joined = scene.tally().join() if scene.placement == "alone" else None
    yield
    if joined is not None:
        with joined:
            assert [joined.add("joined"), joined.count("joined")] == [1, 1]
    with tally.join() as joined:  # a pooled actor leaves its pool here, so the features below cross a second move
        assert joined.add("join") == 1


@feature
def upgrade(scene: Scene) -> Steps:
    tally = scene.tally()
    yield
    tally.upgrade(NextTally)
    assert (tally.version(), tally.count("call")) == (2, 3)


@feature
def stop(scene: Scene) -> Steps:
    tally = scene.tally()
    yield
    tally.stop(delete=True)
    with pytest.raises(ValueError, match="there is no replicated actor"):
        scene.tally(used=False)


def across_rays(storage_path: str) -> dict[str, str]:
    """Return the features that fail in the next Ray."""
    call_router.PROBE_AFTER_IDLE_S = 0.0
    with ray_session():
        rayrdma.init(storage_path=storage_path)
        scenes = [Scene(placement, same_ray=False) for placement in PLACEMENTS]
        scenes[-1].move()
    origin = scenes[0].made._info.spec.origin
    wait_for(lambda: any("on_change" in job for job in failures(origin)), "the watches to report their failure")
    with ray_session():
        return {name: error for scene in scenes for name, error in scene.check().items()}


if __name__ == "__main__":
    from tests.framework import handle_features  # the replicas import the classes by this name

    for name, error in (failed := handle_features.across_rays(sys.argv[1])).items():
        print(name, error, file=sys.stderr)
    sys.exit(bool(failed))
