"""The ready-made objects: as those that people know, from any process."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import threading
from pathlib import Path
from threading import BrokenBarrierError
from typing import Any

import pytest
import ray
from ray.util.queue import Empty, Full

import rayrdma
from rayrdma.model.errors import UsageError
from tests.actors.leftovers import wait_for

pytestmark = pytest.mark.live


@ray.remote(num_cpus=0)
def call(thing: Any, method: str, *args: Any) -> Any:
    """In another process."""
    return getattr(thing, method)(*args)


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
    assert ray.get(call.remote(prices, "get", "pear")) == 4
    assert rayrdma.Dict("prices") == {"apple": 3, "pear": 4}
    assert sorted(prices.values()) == [3, 4]
    assert (prices | {"pear": 5}, {"pear": 5} | prices) == ({"apple": 3, "pear": 5}, {"pear": 4, "apple": 3})
    same = prices
    prices |= [("pear", 6)]
    assert same["pear"] == 6
    prices.clear()
    assert not prices
    prices.stop()


def test_one_that_an_earlier_release_has_made_has_the_methods_of_today(on_ray: str) -> None:
    with pytest.MonkeyPatch.context() as earlier:
        earlier.setattr("rayrdma.actors.objects.api.decorator.methods_of", lambda kind: {"get": False, "put": False})
        older = rayrdma.Queue(name="jobs", shares=None)
        assert "size" not in older._actor._info.spec.reads
        assert older.qsize() == 0
        assert older.dead_letters() == []
    assert rayrdma.Queue(name="jobs").qsize() == 0
    older.stop()


def test_queue(on_ray: str) -> None:
    queue = rayrdma.Queue(maxsize=2, name="jobs")
    queue.put(None)
    queue.put("b")
    assert (queue.full(), queue.qsize()) == (True, 2)
    with pytest.raises(Full):
        queue.put_nowait("c")
    with pytest.raises(Full):
        queue.put("c", timeout=0.01)
    waiting = call.remote(queue, "put", "c")
    assert [queue.get(), queue.get(), queue.get()] == [None, "b", "c"]
    ray.get(waiting)
    waiting = call.remote(queue, "get")
    queue.put_nowait_batch([1])
    assert ray.get(waiting) == 1
    with pytest.raises(Empty):
        queue.get_nowait_batch(1)
    for wrong in (lambda: queue.get(timeout=-1), lambda: queue.get_nowait_batch(-1)):
        with pytest.raises(ValueError, match=r"non-?negative"):
            wrong()
    assert queue.empty()
    assert repr(queue) == "<rayrdma.Queue at 'jobs': items=0/2>"
    queue.shutdown()
    assert repr(queue) == "<rayrdma.Queue at 'jobs': no response>"


@ray.remote(num_cpus=0, max_retries=1)
def work(jobs: rayrdma.Queue, done: rayrdma.Counter, mark: Path) -> int:
    while True:
        try:
            with jobs.take(timeout=3, lease=1) as job:
                if job == 2 and not mark.exists():
                    mark.touch()
                    os.kill(os.getpid(), signal.SIGKILL)
                done.add(once=job)
        except Empty:
            return done.value()


def test_a_job_comes_back_from_who_was_killed(on_ray: str, tmp_path: Path) -> None:
    jobs, done = rayrdma.Queue(name="jobs"), rayrdma.Counter("done")
    jobs.put_nowait_batch(range(5))
    assert ray.get(work.remote(jobs, done, tmp_path / "killed")) == 5
    jobs.put("again")
    with contextlib.suppress(KeyError), jobs.take():
        assert jobs.qsize() == 1
        with pytest.raises(Empty):
            jobs.get_nowait()
        raise KeyError
    assert jobs.get_nowait() == "again"
    for thing in jobs, done:
        thing.stop()


def test_counter(on_ray: str) -> None:
    counter = rayrdma.Counter("parts")
    parts = [call.remote(counter, "add", 10, part) for part in (1, 2, 1, 3, 2)]
    assert sorted(ray.get(parts))[-1] == counter.value() == 30
    assert counter.add() == 31
    counter.stop()


def test_agreement(on_ray: str) -> None:
    agreement = rayrdma.Agreement("plans")
    agreed = ray.get([call.remote(agreement, "agree", "best", number) for number in range(3)])
    assert agreed == [agreement.agree("best", 9)] * 3
    agreement.forget("best")
    assert agreement.agree("best", 9) == 9
    agreement.stop()


def test_a_lock_is_taken_back_from_who_is_dead(on_ray: str) -> None:
    lock = rayrdma.Lock("upload")
    with lock as token:
        assert lock.locked()
        assert ray.get(call.remote(lock, "acquire", False)) == 0
    assert not lock.locked()
    holder = ray.remote(num_cpus=0)(Holder).remote(rayrdma.Lock("upload", lease=1.0))
    later = ray.get(holder.acquire.remote())
    assert later > token
    assert lock.acquire(timeout=1.5) == 0, "it is renewed"
    ray.kill(holder)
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


class Holder:
    def __init__(self, lock: Any) -> None:
        self.lock = lock

    def acquire(self) -> int:
        token: int = self.lock.acquire()
        return token


def test_semaphore(on_ray: str) -> None:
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


def test_election(on_ray: str) -> None:
    election = rayrdma.Election("who uploads")
    assert election.leader() is None
    assert election.campaign("driver")
    assert ray.get(call.remote(election, "leader")) == "driver"
    assert ray.get(call.remote(election, "campaign", "task", 0.01)) == 0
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


def test_a_party_that_was_killed_counts_once(on_ray: str, tmp_path: Path) -> None:
    barrier = rayrdma.Barrier(3, "epoch", timeout=60)
    first = party.remote(barrier, tmp_path / "killed", tmp_path / "again")
    wait_for((tmp_path / "again").exists, "its second try")
    second = call.remote(barrier, "wait")
    wait_for(lambda: barrier.n_waiting == 2, "two parties")
    assert sorted([barrier.wait(), *ray.get([first, second])]) == [0, 1, 2]
    barrier.stop()


def test_barrier(on_ray: str) -> None:
    barrier = rayrdma.Barrier(3, "epoch")
    for _ in range(2):
        waiting = [call.remote(barrier, "wait") for _ in range(2)]
        assert sorted([barrier.wait(), *ray.get(waiting)]) == [0, 1, 2]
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
