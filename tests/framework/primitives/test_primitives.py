"""The ready-made objects: as those that people know, from any process."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import threading
from operator import methodcaller
from pathlib import Path
from queue import SimpleQueue
from threading import BrokenBarrierError
from typing import Any

import pytest
import ray
from ray.util.queue import Empty, Full

import rayrdma
from rayrdma.model.errors import UsageError
from rayrdma.testing.world.world import World
from tests.leftovers import wait_for
from tests.simulated import in_client


@ray.remote(num_cpus=0)
def call_in_task(primitive: Any, method: str, *args: Any) -> Any:
    return getattr(primitive, method)(*args)


def call(world: World, primitive: Any, method: str, *args: Any) -> Any:
    """Call a method in another process, and return a future."""
    return in_client(world, methodcaller(method, *args), primitive)


@pytest.mark.live
def test_dict(on_ray: str) -> None:
    prices = rayrdma.Dict("prices")
    prices["apple"] = 3
    prices.update(pear=4, plum=[5, 6])
    assert dict(prices) == {"apple": 3, "pear": 4, "plum": [5, 6]}
    assert (prices.get("fig"), "fig" in prices, len(prices)) == (None, False, 3)
    assert (prices.setdefault("apple", 9), prices.setdefault("fig", 7), prices.pop("fig")) == (3, 7, 7)
    assert (prices.pop("fig", None), prices.popitem()) == (None, ("plum", [5, 6]))
    with pytest.raises(KeyError, match="fig"):
        prices["fig"]
    with pytest.raises(KeyError, match="fig"):
        del prices["fig"]
    assert ray.get(call_in_task.remote(prices, "get", "pear")) == 4
    assert rayrdma.Dict("prices") == {"apple": 3, "pear": 4}
    assert sorted(prices.values()) == [3, 4]
    assert (prices | {"pear": 5}, {"pear": 5} | prices) == ({"apple": 3, "pear": 5}, {"pear": 4, "apple": 3})
    same = prices
    prices |= [("pear", 6)]
    assert same["pear"] == 6
    prices.clear()
    assert not prices
    prices.stop()


def test_one_that_an_earlier_release_has_made_has_the_methods_of_today(clean_world: World) -> None:
    with pytest.MonkeyPatch.context() as earlier:
        earlier.setattr("rayrdma.framework.api.replicated_class.methods_of", lambda kind: {"get": False, "put": False})
        older = rayrdma.Queue(name="jobs", pool=None)
        assert "size" not in older._actor._info.spec.reads
        assert older.qsize() == 0
        assert older.dead_letters() == []
    assert rayrdma.Queue(name="jobs").qsize() == 0
    older.stop()


def test_queue(clean_world: World) -> None:
    queue = rayrdma.Queue(maxsize=2, name="jobs")
    queue.put(None)
    queue.put("b")
    assert (queue.full(), queue.qsize()) == (True, 2)
    with pytest.raises(Full):
        queue.put_nowait("c")
    with pytest.raises(Full):
        queue.put("c", timeout=0.01)
    waiting = call(clean_world, queue, "put", "c")
    assert [queue.get(), queue.get(), queue.get()] == [None, "b", "c"]
    waiting.result()
    waiting = call(clean_world, queue, "get")
    queue.put_nowait_batch([1])
    assert waiting.result() == 1
    with pytest.raises(Empty):
        queue.get_nowait_batch(1)
    for wrong in (lambda: queue.get(timeout=-1), lambda: queue.get_nowait_batch(-1)):
        with pytest.raises(ValueError, match=r"non-?negative"):
            wrong()
    assert queue.empty()
    assert repr(queue) == "<rayrdma.Queue at 'jobs': items=0/2>"
    queue.shutdown()
    assert repr(queue) == "<rayrdma.Queue at 'jobs': no response>"


def work(jobs: rayrdma.Queue, done: rayrdma.Counter, fatal_job: int | None) -> int:
    while True:
        try:
            with jobs.take(timeout=3, lease=1) as job:
                if job == fatal_job:
                    os.kill(os.getpid(), signal.SIGKILL)
                done.add(once=job)
        except Empty:
            return done.value()


def test_a_job_comes_back_from_who_was_killed(clean_world: World) -> None:
    jobs, done = rayrdma.Queue(name="jobs"), rayrdma.Counter("done")
    jobs.put_nowait_batch(range(5))
    killed = in_client(clean_world, work, jobs, done, 2)
    wait_for(lambda: not killed.process.alive, "the worker to die")
    assert done.value() == 2
    assert in_client(clean_world, work, jobs, done, None).result() == 5
    jobs.put("again")
    with contextlib.suppress(KeyError), jobs.take():
        assert jobs.qsize() == 1
        with pytest.raises(Empty):
            jobs.get_nowait()
        raise KeyError
    assert jobs.get_nowait() == "again"
    for thing in jobs, done:
        thing.stop()


def test_counter(clean_world: World) -> None:
    counter = rayrdma.Counter("parts")
    parts = [call(clean_world, counter, "add", 10, part) for part in (1, 2, 1, 3, 2)]
    assert max(part.result() for part in parts) == counter.value() == 30
    assert counter.add() == 31
    counter.stop()


def test_agreement(clean_world: World) -> None:
    agreement = rayrdma.Agreement("plans")
    proposals = [call(clean_world, agreement, "agree", "best", number) for number in range(3)]
    agreed = [proposal.result() for proposal in proposals]
    assert agreed == [agreement.agree("best", 9)] * 3
    agreement.forget("best")
    assert agreement.agree("best", 9) == 9
    agreement.stop()


def test_a_lock_is_taken_back_from_who_is_dead(clean_world: World) -> None:
    lock = rayrdma.Lock("upload")
    with lock as token:
        assert lock.locked()
        assert call(clean_world, lock, "acquire", False).result() == 0
    assert not lock.locked()
    tokens: SimpleQueue[int] = SimpleQueue()

    def hold(held: rayrdma.Lock) -> None:
        tokens.put(held.acquire())
        threading.Event().wait()

    holder = in_client(clean_world, hold, rayrdma.Lock("upload", lease=1.0))
    later = tokens.get()
    assert later > token
    assert lock.acquire(timeout=1.5) == 0, "it is renewed"
    clean_world.kernel.kill(holder.process)
    assert lock.acquire() > later
    lock.release()
    with pytest.raises(RuntimeError, match="does not hold this Lock"):
        lock.release()
    lock.stop()


@ray.remote(num_cpus=0, max_retries=1)
def finish(lock: rayrdma.Lock, token: int, mark: Path) -> bool:
    lock.take_over(token)
    if not mark.exists():
        mark.touch()
        os.kill(os.getpid(), signal.SIGKILL)
    held = lock.locked()
    lock.release()
    return held


@pytest.mark.live
def test_a_lock_is_handed_to_a_task(on_ray: str, tmp_path: Path) -> None:
    lock = rayrdma.Lock("upload")
    token = lock.acquire()
    held = rf"<locked rayrdma.Lock object at 'upload', held by process {os.getpid()} on \S+ since [-\d]+ [:\d]+>"
    assert re.fullmatch(held, repr(lock))
    assert ray.get(finish.remote(lock, token, tmp_path / "killed"))
    assert repr(lock) == "<unlocked rayrdma.Lock object at 'upload'>"
    with pytest.raises(RuntimeError, match=r"Lock: another process took it over, or its lease expired after 10 s"):
        lock.release()
    with pytest.raises(RuntimeError, match=f"cannot take over token {token}: it is not held"):
        lock.take_over(token)
    lock.stop()
    again = rayrdma.Lock("upload")
    assert again.acquire() > token
    again.stop()


def test_semaphore(clean_world: World) -> None:
    semaphore = rayrdma.Semaphore(2)
    first, second = semaphore.acquire(), semaphore.acquire()
    assert (second - first, semaphore.acquire(blocking=False)) == (1, 0)
    semaphore.release(2)
    assert semaphore.acquire() == second + 1
    semaphore.stop()
    named = rayrdma.Semaphore(2, "rooms")
    with pytest.raises(UsageError, match=r"'rooms' is the name of a Semaphore\(2\), not of a Lock\(1\)"):
        rayrdma.Lock("rooms")
    named.stop()


def test_election(clean_world: World) -> None:
    election = rayrdma.Election("who uploads")
    assert election.leader() is None
    assert election.campaign("driver")
    assert call(clean_world, election, "leader").result() == "driver"
    assert call(clean_world, election, "campaign", "task", 0.01).result() == 0
    election.resign()
    assert election.leader() is None
    election.stop()


@ray.remote(num_cpus=0, max_retries=1)
def party(barrier: rayrdma.Barrier, killed: Path, again: Path) -> int:
    if killed.exists():
        again.touch()
    else:
        killed.touch()
        threading.Timer(1, os.kill, (os.getpid(), signal.SIGKILL)).start()
    return barrier.wait()


@pytest.mark.slow
@pytest.mark.live
def test_a_party_that_was_killed_counts_once(on_ray: str, tmp_path: Path) -> None:
    barrier = rayrdma.Barrier(3, "epoch", timeout=60)
    first = party.remote(barrier, tmp_path / "killed", tmp_path / "again")
    wait_for((tmp_path / "again").exists, "its second try")
    second = call_in_task.remote(barrier, "wait")
    wait_for(lambda: barrier.n_waiting == 2, "two parties")
    assert sorted([barrier.wait(), *ray.get([first, second])]) == [0, 1, 2]
    barrier.stop()


def test_barrier(clean_world: World) -> None:
    barrier = rayrdma.Barrier(3, "epoch")
    for _ in range(2):
        waiting = [call(clean_world, barrier, "wait") for _ in range(2)]
        assert sorted([barrier.wait(), *(each.result() for each in waiting)]) == [0, 1, 2]
    errors = []

    def wait() -> None:
        try:
            barrier.wait()
        except BrokenBarrierError as error:
            errors.append(error)

    late = threading.Thread(target=wait)
    late.start()
    wait_for(lambda: barrier.n_waiting == 1, "somebody to wait")
    with pytest.raises(BrokenBarrierError):
        barrier.wait(timeout=0.01)
    late.join()
    assert errors
    assert barrier.broken
    barrier.reset()
    errors.clear()
    late = threading.Thread(target=wait)
    late.start()
    wait_for(lambda: barrier.n_waiting == 1, "somebody to wait")
    barrier.reset()
    late.join()
    assert errors
    assert (barrier.n_waiting, barrier.broken) == (0, False)
    barrier.stop()
