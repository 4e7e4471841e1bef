"""Measure the explorer's throughput in schedules per second: for each protocol, and on two cores against one.

The explorer searches for bugs by simulating a protocol under many schedules (orders of events and faults).
"""

from __future__ import annotations

import statistics
import time
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context

from rayrdma.laboratory.simulator.explore.draw import draw
from rayrdma.laboratory.simulator.explore.hunt import hunt
from rayrdma.laboratory.simulator.watchdog import Watchdog
from rayrdma.model.protocol import Protocol
from rayrdma.protocols import PROTOCOLS
from rayrdma.protocols.protected_memory_paxos import ProtectedMemoryPaxos
from rayrdma.system.capacity import processors

from .figures import Figure, against

STRATEGY = "random"
SCALING_SAMPLES = 9
"""The number of samples for one core and for two cores."""
SCALING_SAMPLE_S = 0.3
"""The length of one sample for one core or for two cores, in seconds."""


def explorer(seconds: float = 0.4, turns: int = SCALING_SAMPLES) -> list[Figure]:
    """Measure schedules per second for each protocol, for ``seconds`` each, and the speed-up from a second core."""
    each = [
        Figure(f"explorer, {protocol.name}, schedules a second", _rate(protocol, seconds), None, "1/s")
        for protocol in PROTOCOLS.values()
    ]
    return each + _cores(turns)


def _rate(protocol: type[Protocol], seconds: float) -> float:
    """Return the random schedules per second on one core. Tracing is off, so only the outcome is checked."""
    seed, start = 0, time.perf_counter()
    end = start + seconds
    with Watchdog():
        while (now := time.perf_counter()) < end or not seed:
            drawn = draw(protocol, seed, STRATEGY)
            drawn.case.run(drawn.choose, drawn.by, trace=False)
            seed += 1
    return seed / (now - start)


def _cores(turns: int) -> list[Figure]:
    """Measure the throughput of one explorer worker and of two, alternately. Return nothing on a one-core host."""
    if processors() < 2:
        return []
    alone, together = [], []
    with ProcessPoolExecutor(2, get_context("forkserver")) as workers:
        for turn in range(-1, turns):  # turn -1 starts the workers and is not counted
            one = workers.submit(_worker_rate, SCALING_SAMPLE_S).result()
            two = sum(future.result() for future in [workers.submit(_worker_rate, SCALING_SAMPLE_S) for _ in range(2)])
            if turn >= 0:
                alone.append(one)
                together.append(two)
    what = f"explorer, {ProtectedMemoryPaxos.name}, traced,"
    bare = Figure(f"{what} on one core", statistics.median(alone), None, "1/s")
    return [bare, against(Figure(f"{what} on two", statistics.median(together), None, "1/s"), bare.name, bare)]


def _worker_rate(seconds: float) -> float:
    """Explore Protected Memory Paxos for ``seconds`` and return the schedules per second. Runs in a worker."""
    start = time.monotonic()
    schedules = hunt(ProtectedMemoryPaxos, range(10**6), STRATEGY, until=start + seconds).schedules
    return schedules / (time.monotonic() - start)
