"""Waits for something, beside the same on plain Ray actors: one process waits, and this one lets it go on."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any, NamedTuple

import ray
from ray.util.queue import Queue as PlainQueue

from rayrdma.actors.objects.primitives.barriers import Barrier
from rayrdma.actors.objects.primitives.locks import Lock
from rayrdma.actors.objects.primitives.queues import Queue

BEGINS = 0.05
"""Seconds after which a process that was told to wait surely does."""


class AwaitedEvent(NamedTuple):
    """Something that one process waits for and another one brings about.

    Attributes:
        wait: returns when it has happened.
        happen: brings it about.
        before, after: what who brings it about does first, and who has waited does in the end.
    """

    wait: Callable[[], object]
    happen: Callable[[], object]
    before: Callable[[], object] = bool
    after: Callable[[], object] = bool


class PlainLock:
    """A lock in an asyncio actor."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()

    async def acquire(self) -> None:
        """Wait for it."""
        await self._lock.acquire()

    async def release(self) -> None:
        """Give it back."""
        self._lock.release()


class PlainBarrier:
    """A barrier in an asyncio actor."""

    def __init__(self, parties: int) -> None:
        self._barrier = asyncio.Barrier(parties)

    async def wait(self) -> None:
        """Wait until all do."""
        await self._barrier.wait()


class Waiter:
    """A process that waits."""

    def wait(self, event: AwaitedEvent) -> int:
        """The time at which an event was heard of, in nanoseconds of the clock that all processes here share."""
        event.wait()
        heard = time.perf_counter_ns()
        event.after()
        return heard


@contextmanager
def awaited_events() -> Iterator[Mapping[str, tuple[AwaitedEvent, AwaitedEvent]]]:
    """An item that is put into a queue, a lock that is released, a barrier that opens: of plain actors, and ours."""

    def ask(actor: Any, method: str) -> Callable[[], object]:
        return partial(_ask, actor, method)

    with ExitStack() as stack:
        plain_queue, queue, lock, barrier = PlainQueue(), Queue(), Lock(), Barrier(2)
        for ours in queue, lock, barrier:
            stack.callback(ours.stop)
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


def _ask(actor: Any, method: str) -> object:
    return ray.get(getattr(actor, method).remote())


def time_events(events: tuple[AwaitedEvent, ...], times: int) -> list[list[int]]:
    """Nanoseconds from when somebody begins to bring each event about until another process hears of it."""
    waiter = ray.remote(num_cpus=0)(Waiter).remote()
    taken: list[list[int]] = [[] for _ in events]
    for _ in range(times + 1):
        for event, each in zip(events, taken, strict=True):
            event.before()
            heard = waiter.wait.remote(event)
            time.sleep(BEGINS)
            start = time.perf_counter_ns()
            event.happen()
            each.append(ray.get(heard) - start)
    ray.kill(waiter)
    return [each[1:] for each in taken]  # that process had to start for the first one
