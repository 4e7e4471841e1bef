"""Measure call latency and throughput with concurrent callers, and count acknowledged calls lost to ``kill -9``.

A *contender* is one system under test, such as a replicated actor or Redis. Each holds a counter.
"""

from __future__ import annotations

import asyncio
import math
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from inspect import iscoroutinefunction
from itertools import chain
from typing import Any, NamedTuple

from tenacity import Retrying, retry_if_exception_type, stop_after_delay, wait_fixed

from benchmarks.systems.call_actors import CONCURRENT_CALLS, Contender
from rayrdma.laboratory.bench.figures import Figure, against, figure

GUARANTEES = {
    "a plain Ray actor": "is one process on any node; Ray restarts it from its initial state",
    "a replicated actor": "stays available with one of three replicas and two of three log copies, which are lost with "
    "this node; a retried call is executed once",
    "a replicated actor on disk": "also syncs each call to the disk before it responds, and survives its cluster",
    "PySyncObj": "stays available with two of three processes; here its journal is in RAM and it is called from the "
    "leader's process; a retried call is executed again",
    "SQLite": "is a file that the caller's process opens itself; here it uses a write-ahead log",
    "Redis with appendfsync always": "is one process that syncs each write to the disk before it responds",
    "Redis of three": "keeps all data in RAM; this benchmark promotes a new leader immediately, while Sentinel takes "
    "seconds",
    "etcd of three": "writes three copies of each call, here all to the same disk",
}
"""What each contender promises, as the rest of a sentence that begins with its name."""
DURABLE_DIRECTORY = "/var/tmp"
"""The directory for durable data. /tmp is not used because it may be in RAM."""
CALLER_COUNTS = 1, 8, 100
BURST_S = 0.3
"""The length of one burst of calls to one contender, in seconds."""
BURSTS_PER_CONTENDER = 4
"""The number of bursts per contender. The contenders alternate, because the host's speed varies over time."""
BEFORE_KILL_S = 0.5
"""Seconds for which `measure_kill` increments the counter before it kills the leader."""
AFTER_KILL_S = 1.0
"""The minimum number of seconds for which `measure_kill` keeps incrementing the counter after the kill."""
CONTENDER_CALL_TIMEOUT_S = 30.0
"""The timeout for a call to a contender, in seconds."""


class Burst(NamedTuple):
    """The latencies of a burst's calls, and the time from its start to its last result."""

    latencies_ns: list[int]
    elapsed_ns: int


def time_calls(
    contenders: Sequence[Contender],
    runner: asyncio.Runner,
    callers: Sequence[int] = CALLER_COUNTS,
    seconds: float = BURST_S,
) -> list[Figure]:
    """Measure each contender's writes and reads for each number of ``callers``. The first contender is the baseline."""
    for each in contenders:  # warm up, because each caller connects on its first call
        burst(each.add, max(callers), seconds, runner)
    figures = []
    for count in callers:
        label = f"{count} caller{'s' * (count > 1)}"
        adds, gets = {each.name: each.add for each in contenders}, {each.name: each.get for each in contenders}
        figures += measure_alternately(f"a call, {label}", adds, runner, count, seconds, warms_up=True)
        figures += measure_alternately(f"a read, {label}", gets, runner, count, seconds)
    if many := {each.name: each.add_many for each in contenders if each.add_many is not None}:
        figures += measure_alternately(f"{CONCURRENT_CALLS} calls at once", many, runner, 1, seconds, CONCURRENT_CALLS)
    return figures


def measure_alternately(
    what: str,
    functions: Mapping[str, Callable[[], Any]],
    runner: asyncio.Runner,
    callers: int,
    seconds: float,
    calls: int = 1,
    warms_up: bool = False,
) -> list[Figure]:
    """Measure several functions in alternating bursts, and return one figure each. The first is the baseline.

    Args:
        what: the prefix of the figures' names.
        functions: the function to call for each contender, by contender name.
        runner: the event loop for coroutine functions.
        callers: the number of concurrent callers.
        seconds: the length of one burst.
        calls: the number of calls that one invocation of a function makes.
        warms_up: whether an uncounted burst precedes each one. Idle followers take a moment to notice new writes, and
            a burst in which they sleep would flatter a replicated actor.
    """
    times: dict[str, list[int]] = {name: [] for name in functions}
    elapsed_ns = dict.fromkeys(functions, 0)
    for _ in range(BURSTS_PER_CONTENDER):
        for name, function in functions.items():
            if warms_up:
                burst(function, callers, seconds, runner)
            measured = burst(function, callers, seconds, runner)
            times[name] += measured.latencies_ns
            elapsed_ns[name] += measured.elapsed_ns
    unit, scale = ("us", 1e-3) if calls == 1 else ("ms", 1e-6)
    first, *others = (
        figure(f"{what}: {name}", taken, unit, scale, len(taken) * calls * 1e9 / elapsed_ns[name])
        for name, taken in times.items()
    )
    return [first, *(against(each, next(iter(functions)), first) for each in others)]


def burst(function: Callable[[], Any], callers: int, seconds: float, runner: asyncio.Runner) -> Burst:
    """Call ``function`` back to back from concurrent callers for one burst."""
    clock, starts, ends = time.perf_counter_ns, list[int](), list[int]()
    # Starting a thread next to busy ones is so slow that most callers would otherwise miss the burst.
    all_started = threading.Barrier(callers, lambda: starts.append(clock()), CONTENDER_CALL_TIMEOUT_S)

    def call(_: int) -> list[int]:
        all_started.wait()
        times, deadline = list[int](), starts[0] + seconds * 1e9
        # Make at least one call, because on a busy host a caller may start after the deadline.
        while (start := clock()) < deadline or not times:
            function()
            times.append(clock() - start)
        ends.append(start)
        return times

    async def call_in_loop() -> list[int]:
        times, deadline = list[int](), starts[0] + seconds * 1e9
        while (start := clock()) < deadline or not times:
            await function()
            times.append(clock() - start)
        ends.append(start)
        return times

    async def call_together() -> list[list[int]]:
        starts.append(clock())
        return await asyncio.gather(*(call_in_loop() for _ in range(callers)))

    if iscoroutinefunction(function):
        by_caller = runner.run(call_together())
    else:
        with ThreadPoolExecutor(callers) as pool:
            by_caller = list(pool.map(call, range(callers)))
    return Burst(list(chain(*by_caller)), max(ends) - starts[0])


def measure_kill(contender: Contender, runner: asyncio.Runner) -> list[Figure]:
    """Kill a contender's leader while one caller increments the counter.

    Returns:
        Two figures: the number of acknowledged increments that were lost, and the caller's longest wait.
    """

    def wait_for(function: Callable[[], Any]) -> Any:
        return runner.run(function()) if iscoroutinefunction(function) else function()

    def kill() -> int:
        time.sleep(BEFORE_KILL_S)
        contender.kill()
        return acknowledged

    acknowledged: int = wait_for(contender.get)
    lost, longest = 0, 0.0
    with ThreadPoolExecutor(1) as pool:
        killing, deadline = pool.submit(kill), math.inf
        while (start := time.perf_counter()) < deadline:
            if deadline == math.inf and killing.done():  # count from the kill, which may be late on a busy host
                deadline = start + AFTER_KILL_S
            try:
                value = wait_for(contender.add)
                acknowledged += 1
            except OSError:
                value = retry_until_timeout(lambda: wait_for(contender.get))
            longest = max(longest, time.perf_counter() - start)
            lost = max(lost, acknowledged - value)
    return kill_figures(contender.name, lost, killing.result(), longest)


def kill_figures(name: str, lost: int, received_at_kill: int, longest_s: float) -> list[Figure]:
    """Return the lost calls out of those acknowledged before the kill, and the longest wait."""
    # A response can be in flight at the kill. If its call is lost, the killed process has acknowledged it.
    acknowledged = max(received_at_kill, lost)
    lost_calls = Figure(f"answered calls lost by kill -9: {name}", lost, None, "")
    return [
        against(lost_calls, "those before it", Figure("", acknowledged, None, "")),
        Figure(f"longest wait at a kill -9: {name}", longest_s * 1e3, None, "ms"),
    ]


def retry_until_timeout(function: Callable[[], Any]) -> Any:
    """Call ``function`` and return its result, retrying for as long as it raises OSError.

    Raises:
        OSError: the call still failed after `CONTENDER_CALL_TIMEOUT_S` seconds.
    """
    stop = stop_after_delay(CONTENDER_CALL_TIMEOUT_S)
    return Retrying(retry=retry_if_exception_type(OSError), stop=stop, wait=wait_fixed(0.01), reraise=True)(function)
