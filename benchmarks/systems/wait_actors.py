"""Measure the wake-up latency of the replicated Queue, Lock and Barrier, and of equivalents on plain Ray actors.

A waiter actor blocks on the primitive, and the driver unblocks it.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any, NamedTuple

import ray
from ray.util.queue import Queue as PlainQueue

from rayrdma.framework.primitives.barriers import Barrier
from rayrdma.framework.primitives.locks import Lock
from rayrdma.framework.primitives.queues import Queue

WAITER_BLOCK_DELAY_S = 0.05
"""Seconds that the driver sleeps before it triggers an event, so that the waiter is certain to be blocked."""


class AwaitedEvent(NamedTuple):
    """An event that one process waits for and another process triggers.

    Attributes:
        wait: blocks until the event has happened.
        happen: triggers the event.
        before: setup that the triggering process runs before the wait starts, such as acquiring the lock.
        after: cleanup that the waiter runs after it wakes up, such as releasing the lock.
    """

    wait: Callable[[], object]
    happen: Callable[[], object]
    before: Callable[[], object] = bool
    after: Callable[[], object] = bool


class PlainLock:
    """The baseline for the replicated Lock: an asyncio lock in a plain Ray actor."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()

    async def acquire(self) -> None:
        """Wait until the lock is free, and acquire it."""
        await self._lock.acquire()

    async def release(self) -> None:
        """Release the lock."""
        self._lock.release()


class PlainBarrier:
    """The baseline for the replicated Barrier: an asyncio barrier in a plain Ray actor."""

    def __init__(self, parties: int) -> None:
        self._barrier = asyncio.Barrier(parties)

    async def wait(self) -> None:
        """Wait until all parties have reached the barrier."""
        await self._barrier.wait()


class Waiter:
    """The actor that blocks on an event and records when it wakes up."""

    def wait(self, event: AwaitedEvent) -> int:
        """Wait for the event and return the wake-up time in nanoseconds, on the host-wide monotonic clock."""
        event.wait()
        woke = time.perf_counter_ns()
        event.after()
        return woke


@contextmanager
def awaited_events() -> Iterator[Mapping[str, tuple[AwaitedEvent, AwaitedEvent]]]:
    """Yield the events to measure, by name: a queue put, a lock release, and the last arrival at a barrier.

    Each value is a pair: the event on a plain Ray actor, then the event on the replicated primitive.
    """

    def ask(actor: Any, method: str) -> Callable[[], object]:
        return partial(_call_actor, actor, method)

    with ExitStack() as stack:
        plain_queue, queue, lock, barrier = PlainQueue(), Queue(), Lock(), Barrier(2)
        for primitive in queue, lock, barrier:
            stack.callback(primitive.stop)
        stack.callback(plain_queue.shutdown, force=True)
        plain_lock = ray.remote(num_cpus=0)(PlainLock).remote()
        plain_barrier = ray.remote(num_cpus=0)(PlainBarrier).remote(2)
        for actor in plain_lock, plain_barrier:
            stack.callback(ray.kill, actor)
        yield {
            "a put": (
                AwaitedEvent(plain_queue.get, partial(plain_queue.put, 1)),
                AwaitedEvent(queue.get, partial(queue.put, 1)),
            ),
            "a release": (
                AwaitedEvent(*map(partial(ask, plain_lock), ("acquire", "release", "acquire", "release"))),
                AwaitedEvent(lock.acquire, lock.release, lock.acquire, lock.release),
            ),
            "the last arrival": (
                AwaitedEvent(ask(plain_barrier, "wait"), ask(plain_barrier, "wait")),
                AwaitedEvent(barrier.wait, barrier.wait),
            ),
        }


def _call_actor(actor: Any, method: str) -> object:
    return ray.get(getattr(actor, method).remote())


def time_events(events: tuple[AwaitedEvent, ...], times: int) -> list[list[int]]:
    """Return, for each event, ``times`` samples of the nanoseconds from triggering it until the waiter wakes up."""
    waiter = ray.remote(num_cpus=0)(Waiter).remote()
    latencies: list[list[int]] = [[] for _ in events]
    for _ in range(times + 1):
        for event, each in zip(events, latencies, strict=True):
            event.before()
            woke = waiter.wait.remote(event)
            time.sleep(WAITER_BLOCK_DELAY_S)
            start = time.perf_counter_ns()
            event.happen()
            each.append(ray.get(woke) - start)
    ray.kill(waiter)
    return [each[1:] for each in latencies]  # drop the first sample, which includes the waiter's start-up
