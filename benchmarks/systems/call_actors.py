"""Benchmark subjects: a replicated counter and a plain Ray actor, compared on calls, start time and idle CPU use."""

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

from rayrdma.actors.bench.counter import TimedCounter
from rayrdma.framework.api.decorator import Handle, replicated
from rayrdma.framework.caller.refs.actor_ref import find_running_actor

POOL = "benchmark"
REPLICA_COUNT = 3
"""The default number of replicas of a replicated actor. The baseline starts the same number of plain actors."""
START_SAMPLES = 7
"""The number of times that `time_starts` measures each kind of start."""
IDLE_MEASUREMENT_S = 10.0
"""The length in seconds of the period without calls over which `time_idle` measures CPU use."""
CONCURRENT_CALLS = 500
"""The number of calls that `Contender.add_many` has in flight at once."""


class Contender(NamedTuple):
    """A system under test: a counter, and one way to call it.

    Attributes:
        name: the label of this system in the benchmark's rows.
        add: increments the counter and returns the new value. An OSError means that the outcome is unknown.
        get: returns the counter's value. If `add` or `get` is a coroutine function, the benchmark calls it from an
            event loop, otherwise from threads.
        kill: sends SIGKILL to the system's leader, or to its only process.
        add_many: issues `CONCURRENT_CALLS` increments concurrently and waits for all results. None if the system cannot
            do that.
    """

    name: str
    add: Callable[[], Any]
    get: Callable[[], Any]
    kill: Callable[[], object] = lambda: None
    add_many: Callable[[], Any] | None = None


class PlainCounter(TimedCounter):
    """The counter for a plain Ray actor. It also reports its PID, so that the benchmark can kill or observe it."""

    def pid(self) -> int:
        """Return the PID of the actor's process."""
        return os.getpid()


@contextmanager
def actor_contenders(folder: Path) -> Iterator[list[Contender]]:
    """Start a plain, a replicated, a pooled and a durable counter, and yield a contender for each way to call them.

    The plain actor comes first because it is the baseline. The durable actor is a replicated actor that also stores its
    journal in the directory ``folder``. All actors are stopped on exit.
    """
    plain = ray.remote(num_cpus=0, max_restarts=-1, max_task_retries=-1)(PlainCounter).remote()
    replicated_counter = replicated()(TimedCounter).remote()
    stored = replicated(storage_path=folder)(TimedCounter).options(name="stored counter").remote()
    pooled = replicated(pool=POOL)(TimedCounter).remote()
    pool = find_running_actor(pooled.status().pool)

    def kill(actor: Handle = replicated_counter) -> None:
        while (leader := actor.status().leader) is None:
            time.sleep(0.01)
        os.kill(leader.pid, signal.SIGKILL)

    async def add() -> Any:
        return await replicated_counter.add.call_async(1)

    async def get() -> Any:
        return await replicated_counter.get.call_async()

    async def add_many() -> None:
        await asyncio.gather(*(add() for _ in range(CONCURRENT_CALLS)))

    def through_ray(name: str, actor: Any, kill: Callable[[], object]) -> Contender:
        return Contender(
            name,
            lambda: ray.get(actor.add.remote(1)),
            lambda: ray.get(actor.get.remote()),
            kill,
            lambda: ray.get([actor.add.remote(1) for _ in range(CONCURRENT_CALLS)]),
        )

    def awaited(name: str, actor: Any, kill: Callable[[], object]) -> Contender:
        async def add() -> Any:
            return await actor.add.remote(1)

        async def get() -> Any:
            return await actor.get.remote()

        return Contender(name, add, get, kill)

    def kill_plain() -> None:
        os.kill(ray.get(plain.pid.remote()), signal.SIGKILL)

    def kill_pooled() -> None:
        kill(pooled)

    try:
        yield [
            through_ray("a plain Ray actor", plain, kill_plain),
            awaited("a plain Ray actor, awaited", plain, kill_plain),
            Contender("a replicated actor, directly", lambda: replicated_counter.add(1), replicated_counter.get, kill),
            Contender("a replicated actor, from an event loop", add, get, kill, add_many),
            through_ray("a replicated actor, by .remote()", replicated_counter, kill),
            awaited("a replicated actor, by .remote(), awaited", replicated_counter, kill),
            Contender("a pooled actor, directly", lambda: pooled.add(1), pooled.get, kill_pooled),
            through_ray("a pooled actor, by .remote()", pooled, kill_pooled),
            awaited("a pooled actor, by .remote(), awaited", pooled, kill_pooled),
            Contender("a replicated actor on disk, directly", lambda: stored.add(1), stored.get, lambda: kill(stored)),
        ]
    finally:
        replicated_counter.stop(delete=True)
        stored.stop(delete=True)
        pool.stop()
        ray.kill(plain)


@contextmanager
def joined_contender(leads: bool) -> Iterator[Contender]:
    """Start a replicated counter, run one of its replicas in this process, and yield a contender that calls it.

    Args:
        leads: whether the replica in this process is the leader (True) or a follower (False).
    """
    replicated_counter = replicated()(TimedCounter).remote()
    try:
        with replicated_counter.join(leads) as joined:
            while joined.status().leads != leads:
                time.sleep(0.01)
            name = f"a replicated actor, joined where it {'leads' if leads else 'does not lead'}"
            yield Contender(name, lambda: joined.add(1), joined.get)
    finally:
        replicated_counter.stop(delete=True)


def time_starts() -> tuple[list[int], list[int]]:
    """Return start times in nanoseconds: one list for `REPLICA_COUNT` plain actors, one for a replicated actor."""
    plain, replicated_counter = ray.remote(num_cpus=0)(TimedCounter), replicated()(TimedCounter)
    times = [(start_plain(plain), start_replicated(replicated_counter)) for _ in range(START_SAMPLES)]
    return [one for one, _ in times], [other for _, other in times]


def start_plain(actor_class: Any) -> int:
    """Start `REPLICA_COUNT` plain actors and return the nanoseconds until all of them have responded to a call."""
    start = time.perf_counter_ns()
    actors = [actor_class.remote() for _ in range(REPLICA_COUNT)]
    ray.get([actor.add.remote(1) for actor in actors])
    elapsed = time.perf_counter_ns() - start
    for actor in actors:
        ray.kill(actor)
    return elapsed


def start_replicated(actor_class: Any) -> int:
    """Start a replicated actor and return the nanoseconds until all of its replicas are up."""
    start = time.perf_counter_ns()
    actor = actor_class.remote()
    while len(replicas := actor.status().replicas) < REPLICA_COUNT or not all(replicas.values()):
        time.sleep(0.001)
    elapsed = time.perf_counter_ns() - start
    actor.stop(delete=True)
    return elapsed


def time_idle() -> tuple[float, float]:
    """Return the idle CPU use of `REPLICA_COUNT` plain actors and of one replicated actor, in percent of one core."""
    plain, replicated_counter = ray.remote(num_cpus=0)(PlainCounter), replicated()(TimedCounter).remote()
    actors = [plain.remote() for _ in range(REPLICA_COUNT)]
    while len(replicas := replicated_counter.status().replicas) < REPLICA_COUNT or not all(replicas.values()):
        time.sleep(0.1)
    both = ray.get([actor.pid.remote() for actor in actors]), [replica.pid for replica in replicas.values() if replica]
    time.sleep(1)  # keep start-up work out of the measurement
    before = [cpu_time_ns(pids) for pids in both]
    time.sleep(IDLE_MEASUREMENT_S)
    elapsed = [cpu_time_ns(pids) - earlier for pids, earlier in zip(both, before, strict=True)]
    replicated_counter.stop(delete=True)
    for actor in actors:
        ray.kill(actor)
    return elapsed[0] / IDLE_MEASUREMENT_S / 1e7, elapsed[1] / IDLE_MEASUREMENT_S / 1e7


def cpu_time_ns(pids: Iterable[int]) -> int:
    """Return the total CPU time that the live threads of the given processes have used, in nanoseconds."""
    threads = (thread for pid in pids for thread in Path(f"/proc/{pid}/task").glob("*/schedstat"))
    return sum(int(thread.read_text().split()[0]) for thread in threads)
