"""All that belongs to a replicated object killed or stopped at random moments, while it is called in every way.

Each caller counts under a name of its own, so what it is told shows calls that were lost, carried out twice, or in
another order.
"""

from __future__ import annotations

import asyncio
import os
import random
import signal
import time
from bisect import bisect
from collections import defaultdict
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import ray

import rayrdma
from rayrdma.framework.api.decorator import Handle
from rayrdma.framework.spec.status import ReplicaStatus
from rayrdma.laboratory.results.quantities import percentile
from rayrdma.version import FORMAT
from tests.leftovers import wait_for

OVER = "over"
TOGETHER = 10
"""Calls of one caller that are under way, where it does not wait for each."""
PAUSE = 0.005
"""Seconds between a caller's calls: without them the callers alone would keep the machine busy."""
STOPPED = 1.0
"""Seconds; several times what it takes to suspect a process."""
KILLED = ("memory", *("leader", "follower", "gateway", "manager") * 2, "stopped leader", "stopped gateway")
"""Of one object. A second memory would be one too many."""
DIRECT, ASYNC, REMOTE, NOBODY = WAYS = "direct", "call_async", ".remote()", "nobody"
"""How an object is called; nobody shows how long the machine itself has everybody wait."""


@rayrdma.replicated()
class Tally:
    def __init__(self) -> None:
        self.counts: dict[str, int] = {}

    def add(self, name: str) -> int:
        self.counts[name] = self.counts.get(name, 0) + 1
        return self.counts[name]

    @rayrdma.read
    def count(self, name: str) -> int:
        return self.counts.get(name, 0)


class Wait(NamedTuple):
    """How long a caller waited for an answer, or for those to calls that it made together."""

    way: str
    began: float
    ended: float


def call(tally: Handle, name: str) -> list[Wait]:
    """Call directly until it is over."""
    waits = []
    over = done = 0
    while not over:
        began = time.monotonic()
        over = tally.count(OVER)
        done += 1
        assert tally.add(name) == done
        waits.append(Wait(DIRECT, began, time.monotonic()))
        time.sleep(PAUSE)
    assert tally.count(name) == done, "a read is stale"
    return waits


def call_remotely(tally: Handle, name: str) -> list[Wait]:
    """The same through Ray, with many calls under way, and each time one that is direct."""
    waits = []
    over = done = 0
    while not over:
        began = time.monotonic()
        over = ray.get(tally.count.remote(OVER))
        answers = [tally.add.remote(name) for _ in range(TOGETHER)]
        done += TOGETHER + 1
        assert tally.add(name) == done, "a call has overtaken those before it"
        assert ray.get(answers) == list(range(done - TOGETHER, done))
        waits.append(Wait(REMOTE, began, time.monotonic()))
        time.sleep(PAUSE)
    assert ray.get(tally.count.remote(name)) == done, "a read is stale"
    return waits


class Asking:
    """The same in an actor with an event loop, which waits for all of them at once."""

    async def call(self, tally: Handle, way: str) -> list[Wait]:
        add = tally.add.call_async if way == ASYNC else tally.add.remote
        waits = []
        over = done = 0
        while not over:
            began = time.monotonic()
            over = await tally.count.call_async(OVER)
            assert await asyncio.gather(*(add(way) for _ in range(TOGETHER))) == [*range(done + 1, done + TOGETHER + 1)]
            done += TOGETHER
            waits.append(Wait(way, began, time.monotonic()))
            await asyncio.sleep(PAUSE)
        assert await tally.count.call_async(way) == done, "a read is stale"
        return waits


def rest(tally: Handle) -> list[Wait]:
    """Only rest, which takes longer where the machine itself stands still or is busy."""
    waits = []
    while not tally.count(OVER):
        for _ in range(100):
            began = time.monotonic()
            time.sleep(PAUSE)
            waits.append(Wait(NOBODY, began + PAUSE, time.monotonic()))
    return waits


class ObjectKills:
    """One object after the other, each with its kills.

    Attributes:
        longest: the longest wait of each way to call after each kill, in seconds, by what was killed.
    """

    leaders = len(KILLED)
    transports = ("shm",)

    def __init__(self) -> None:
        self.killed = self.answers = 0
        self.longest: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))

    def run(self, transport: str, number: int, rng: random.Random) -> None:
        tally = Tally.remote()
        actor = ray.remote(num_cpus=0)(Asking).remote()
        names = "task", "remote task", ASYNC, REMOTE, "thread 0", "thread 1"
        callers = [
            ray.remote(num_cpus=0)(call).remote(tally, "task"),
            ray.remote(num_cpus=0)(call_remotely).remote(tally, "remote task"),
            *(actor.call.remote(tally, way) for way in (ASYNC, REMOTE)),
            ray.remote(num_cpus=0)(rest).remote(tally),
        ]
        with ThreadPoolExecutor() as threads:
            here = [threads.submit(call, tally, f"thread {each}") for each in range(2)]
            try:
                wait_for(lambda: all(map(tally.count, names)), "calls of all")
                moments = [(kind, self._kill(tally, kind, rng)) for kind in rng.sample(KILLED, len(KILLED))]
                wait_for(lambda: settled(tally), "all replicas")
            finally:
                tally.add(OVER)
        waits = [wait for caller in [*ray.get(callers), *(each.result() for each in here)] for wait in caller]
        tally.stop()
        ray.kill(actor)
        self.killed += len(moments)
        self.answers += len(waits)
        for (kind, _), waited in zip(moments, self._after(moments, waits), strict=True):
            shown = ", ".join(f"{way} {1000 * wait:.1f} ms" for way, wait in waited.items())
            print(f"  {kind}: {shown}", flush=True)
            for way, wait in waited.items():
                self.longest[kind][way].append(wait)

    def _after(self, moments: Sequence[tuple[str, float]], waits: Iterable[Wait]) -> list[dict[str, float]]:
        """The longest wait of each way to call, by the first kill during the wait, or else the last one before it."""
        times = [moment for _, moment in moments]
        longest = [dict.fromkeys(WAYS, 0.0) for _ in moments]
        for way, began, ended in waits:
            if ended > times[0]:
                first = bisect(times, began)
                place = first if first < len(times) and times[first] < ended else first - 1
                longest[place][way] = max(longest[place][way], ended - began)
        return longest

    def _kill(self, tally: Handle, kind: str, rng: random.Random) -> float:
        """Kill or stop one of a kind, when all that were killed before are back: when that was."""
        replicas = wait_for(lambda: settled(tally), "all replicas, and one of them to lead")
        stops, kind = kind.startswith("stopped "), kind.removeprefix("stopped ")
        if kind == "memory":
            folder = tally._info.log_directory()
            memory = folder.segments.attach(rng.choice(folder.segments.active_set.memories))
        elif kind in ("gateway", "manager"):
            gateways = tally._info.gateways
            pid = ray.get((gateways.manager if kind == "manager" else gateways.current()).describe.remote(FORMAT))[2]
        else:
            pid = rng.choice([replica.pid for replica in replicas if replica.leads == (kind == "leader")])
        time.sleep(rng.random() / 10)  # at no special moment
        moment = time.monotonic()
        if kind == "memory":
            memory.crash(0)
        elif stops:
            os.kill(pid, signal.SIGSTOP)
            time.sleep(STOPPED)
            os.kill(pid, signal.SIGCONT)
        else:
            os.kill(pid, signal.SIGKILL)
        return moment

    def summary(self) -> str:
        rows = [["", *WAYS]]
        for kind, longest in self.longest.items():
            waits = [[1000 * percentile(longest[way], percent) for percent in (50, 99)] for way in WAYS]
            rows.append([kind, *(f"{p50:.0f} {p99:7.0f}" for p50, p99 in waits)])
        table = "\n".join("".join(f"{cell:>17}" for cell in row) for row in rows)
        return f"{self.answers} waits, all calls once and in order; the longest after each, p50 and p99 in ms:\n{table}"


def settled(tally: Handle) -> list[ReplicaStatus]:
    """All its replicas, if they are back and one leads; for a moment none does, when another one takes over."""
    known = [replica for replica in tally.status().replicas.values() if replica is not None]
    return known if len(known) == tally._info.spec.replicas and any(replica.leads for replica in known) else []
