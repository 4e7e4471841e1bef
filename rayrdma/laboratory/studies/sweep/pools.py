"""Chooses the pool for a sweep, runs its points there, and estimates the time left."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import AbstractContextManager
from itertools import islice
from typing import Any, TypeVar

from rayrdma.laboratory.simulator.pools import Pool, local_pool

P = TypeVar("P")
T = TypeVar("T")
Progress = Callable[[str, int, int], object]
"""A callback for what is being done, how many parts of that are done, and how many there are."""
POOL_SIZE_POLL_INTERVAL_S = 1.0


class CallersThread(Pool):
    """Runs one call at a time, within `submit`. Each call must enforce its timeout itself.

    Args:
        is_lost: returns whether a call's result says that a worker or a node has failed, so that it must run again.
        max_runs: how often a call may start.
    """

    def __init__(self, is_lost: Callable[[Any], bool], max_runs: int) -> None:
        self._is_lost, self._max_runs = is_lost, max_runs
        self._retries = 0

    @property
    def retries(self) -> int:
        return self._retries

    def submit(self, call: Callable[[], T], timeout: float | None = None) -> Future[T]:
        future: Future[T] = Future()
        try:
            future.set_result(self._run(call))
        except Exception as error:
            future.set_exception(error)
        return future

    def _run(self, call: Callable[[], T]) -> T:
        for _ in range(self._max_runs - 1):
            if not self._is_lost(result := call()):
                return result
            self._retries += 1
        return call()


def widest_pool(count: int | None, address: str | None) -> AbstractContextManager[Pool]:
    """Provide workers on the cluster that is connected or named, as in a job. Without one, provide local workers."""
    is_connected = "ray" in sys.modules and sys.modules["ray"].is_initialized()
    if not (is_connected or address or os.environ.get("RAY_ADDRESS")):
        return local_pool(count)
    from rayrdma.actors.ray_workers import workers_on_ray  # imported late: imports Ray

    return workers_on_ray(count, address)


def run_all(
    pool: Pool, points: Sequence[P], call_of: Callable[[P], Callable[[], T]], timeout: float | None = None
) -> Iterator[tuple[P, Callable[[], T]]]:
    """Run the call of each point. As each finishes, yield the point and a function that returns or raises its result.

    A point is submitted only after an earlier one was handled, so a kill loses at most ``pool.max_in_flight`` points.
    """
    waiting = iter(points)
    in_flight: dict[Future[T], P] = {}

    def fill() -> None:
        for point in islice(waiting, max(0, pool.max_in_flight - len(in_flight))):
            in_flight[pool.submit(call_of(point), timeout)] = point

    fill()
    while in_flight:
        for future in wait(in_flight, POOL_SIZE_POLL_INTERVAL_S, FIRST_COMPLETED).done:
            yield in_flight.pop(future), future.result
            fill()
        fill()  # nodes may have joined, although no point has finished


class Countdown:
    """Reports progress with an estimate of the time left, which assumes that the points to come are like those done."""

    def __init__(self, progress: Progress | None, what: str, done: int, total: int) -> None:
        self._progress = progress or (lambda what, done, total: None)
        self._what = what
        self._done = self._done_at_start = done
        self._total = total
        self._began = time.monotonic()
        self._progress(what, done, total)

    def advance(self) -> None:
        """Report that another point is done."""
        self._done += 1
        per_point_s = (time.monotonic() - self._began) / (self._done - self._done_at_start)
        left = _format_duration(per_point_s * (self._total - self._done))
        self._progress(f"{self._what}; about {left} left", self._done, self._total)


def _format_duration(seconds: float) -> str:
    if seconds < 100:
        return f"{max(1, round(seconds))} s"
    return f"{seconds / 60:.0f} min" if seconds < 6000 else f"{seconds / 3600:.1f} h"
