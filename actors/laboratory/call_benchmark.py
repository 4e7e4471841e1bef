"""A replicated actor beside a plain one: called in every way, started, and joined."""

from __future__ import annotations

import asyncio
import os
import signal
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import ray

from rayrdma.actors.objects.api.decorator import Handle, read, replicated

PROCESSES, STARTS = 3, 7
"""Of a replicated actor; and how many are started to see how long that takes."""
IDLE = 10.0
"""Seconds without calls, in which nothing but time passes."""
MANY = 500
"""Calls that one caller makes without waiting for their answers."""


class Contender(NamedTuple):
    """Something that keeps a counter, and one way to call it.

    Attributes:
        add: adds one, and returns what the counter is then. If it raises an OSError, nobody knows whether it was done.
        get: returns what it is. An event loop calls those that are coroutine functions, threads call the others.
        kill: does a ``kill -9`` of the process that leads, or of the only one.
        add_many: makes `MANY` calls at once, and waits for all answers, if that can be done.
    """

    name: str
    add: Callable[[], Any]
    get: Callable[[], Any]
    kill: Callable[[], object] = lambda: None
    add_many: Callable[[], Any] | None = None


class TimedCounter:
    """What all of them hold."""

    def __init__(self) -> None:
        self.value = 0

    def add(self, amount: int) -> int:
        """The new value."""
        self.value += amount
        return self.value

    @read
    def get(self) -> int:
        """The value."""
        return self.value


class PlainCounter(TimedCounter):
    """The same in a plain actor."""

    def pid(self) -> int:
        """The operating system's number of this process."""
        return os.getpid()


@contextmanager
def called_actors(folder: Path) -> Iterator[list[Contender]]:
    """A plain actor, a replicated one, which is called in each of the ways that there are, and one that is stored."""
    plain = ray.remote(num_cpus=0, max_restarts=-1, max_task_retries=-1)(PlainCounter).remote()
    ours = replicated()(TimedCounter).remote()
    stored = replicated(storage_path=folder)(TimedCounter).options(name="stored counter").remote()

    def kill(actor: Handle = ours) -> None:
        while (leader := actor.status().leader) is None:
            time.sleep(0.01)
        os.kill(leader.pid, signal.SIGKILL)

    async def add() -> Any:
        return await ours.add.call_async(1)

    async def get() -> Any:
        return await ours.get.call_async()

    async def add_many() -> None:
        await asyncio.gather(*(add() for _ in range(MANY)))

    def through_ray(name: str, actor: Any, kill: Callable[[], object]) -> Contender:
        return Contender(
            name,
            lambda: ray.get(actor.add.remote(1)),
            lambda: ray.get(actor.get.remote()),
            kill,
            lambda: ray.get([actor.add.remote(1) for _ in range(MANY)]),
        )

    try:
        yield [
            through_ray("a plain Ray actor", plain, lambda: os.kill(ray.get(plain.pid.remote()), signal.SIGKILL)),
            Contender("a replicated actor, directly", lambda: ours.add(1), ours.get, kill),
            Contender("a replicated actor, from an event loop", add, get, kill, add_many),
            through_ray("a replicated actor, by .remote()", ours, kill),
            Contender("a replicated actor on disk, directly", lambda: stored.add(1), stored.get, lambda: kill(stored)),
        ]
    finally:
        ours.stop()
        stored.stop()
        ray.kill(plain)


@contextmanager
def joined_actor(leads: bool) -> Iterator[Contender]:
    """A replicated actor that this process holds, too."""
    ours = replicated()(TimedCounter).remote()
    try:
        with ours.join(leads) as joined:
            while joined.status().leads != leads:
                time.sleep(0.01)
            name = f"a replicated actor, joined where it {'leads' if leads else 'does not lead'}"
            yield Contender(name, lambda: joined.add(1), joined.get)
    finally:
        ours.stop()


def time_starts() -> tuple[list[int], list[int]]:
    """Nanoseconds to start plain actors, as many as a replicated one has processes; and to start that."""
    plain, ours = ray.remote(num_cpus=0)(TimedCounter), replicated()(TimedCounter)
    times = [(start_plain(plain), start_replicated(ours)) for _ in range(STARTS)]
    return [one for one, _ in times], [other for _, other in times]


def start_plain(kind: Any) -> int:
    """Nanoseconds until as many plain actors answer as a replicated one has processes."""
    start = time.perf_counter_ns()
    actors = [kind.remote() for _ in range(PROCESSES)]
    ray.get([actor.add.remote(1) for actor in actors])
    took = time.perf_counter_ns() - start
    for actor in actors:
        ray.kill(actor)
    return took


def start_replicated(kind: Any) -> int:
    """Nanoseconds until all processes of a replicated actor answer."""
    start = time.perf_counter_ns()
    actor = kind.remote()
    while len(replicas := actor.status().replicas) < PROCESSES or not all(replicas.values()):
        time.sleep(0.001)
    took = time.perf_counter_ns() - start
    actor.stop()
    return took


def time_idle() -> tuple[float, float]:
    """Per cent of a processor that plain actors take while nobody calls them, and a replicated one of as many."""
    plain, ours = ray.remote(num_cpus=0)(PlainCounter), replicated()(TimedCounter).remote()
    actors = [plain.remote() for _ in range(PROCESSES)]
    while len(replicas := ours.status().replicas) < PROCESSES or not all(replicas.values()):
        time.sleep(0.1)
    both = ray.get([actor.pid.remote() for actor in actors]), [replica.pid for replica in replicas.values() if replica]
    time.sleep(1)  # they have just begun
    before = [processor_time(pids) for pids in both]
    time.sleep(IDLE)
    took = [processor_time(pids) - earlier for pids, earlier in zip(both, before, strict=True)]
    ours.stop()
    for actor in actors:
        ray.kill(actor)
    return took[0] / IDLE / 1e7, took[1] / IDLE / 1e7


def processor_time(pids: Iterable[int]) -> int:
    """Nanoseconds for which the threads of these processes have run."""
    threads = (thread for pid in pids for thread in Path(f"/proc/{pid}/task").glob("*/schedstat"))
    return sum(int(thread.read_text().split()[0]) for thread in threads)
