"""Times calls with large arrays, on a replicated actor and on a plain Ray actor in turns."""

from __future__ import annotations

import time
from collections import defaultdict, deque
from collections.abc import Callable
from typing import Any

import numpy
import ray

from rayrdma.framework.api.decorator import read, replicated

MB = 10**6
STATE_MB, ROUND_MB, MIN_CALLS_PER_ROUND = 40, 80, 2
SETTLE_S = 0.2
"""The pause between two actors' turns, so that neither pays for the other's background work."""


def _buffer_class() -> type:
    class Buffer:
        """The latest samples."""

        __module__ = "__main__"  # a class of rayrdma would be spared the checks that a user's class gets

        def __init__(self, capacity: int) -> None:
            self.samples: deque[Any] = deque(maxlen=capacity)

        def add(self, sample: Any) -> None:
            self.samples.append(sample)

        @read
        def last(self) -> Any:
            return self.samples[-1]

    return Buffer


def time_arrays(megabytes: int, rounds: int) -> dict[str, tuple[list[int], list[int]]]:
    """Return the nanoseconds of each kind of call, for the plain actor and for the replicated one.

    Every write has new contents, and a read includes touching each page. An additional first round is not counted.
    """
    sample = numpy.random.default_rng(0).integers(0, 1 << 60, megabytes * MB // 8)
    capacity = max(1, STATE_MB // megabytes)
    plain: Any = ray.remote(_buffer_class()).remote(capacity)
    ours: Any = replicated(_buffer_class()).remote(capacity)
    times: dict[str, tuple[list[int], list[int]]] = defaultdict(lambda: ([], []))

    def take_turn(side: int, actor: Any) -> None:
        def measure(kind: str, call: Callable[..., object], *args: Any) -> None:
            began = time.perf_counter_ns()
            call(*args)
            times[kind][side].append(time.perf_counter_ns() - began)

        for kind, wrap in ("a write", lambda value: value), ("a write by ObjectRef", ray.put):
            for _ in range(max(MIN_CALLS_PER_ROUND, ROUND_MB // megabytes // 2)):
                sample[::512] += 1
                measure(kind, lambda value: ray.get(actor.add.remote(value)), wrap(sample))
                measure("a read", lambda: ray.get(actor.last.remote())[::512].sum())
        time.sleep(SETTLE_S)

    try:
        for number in range(rounds + 1):
            if number == 1:
                times.clear()
            take_turn(0, plain)
            take_turn(1, ours)
    finally:
        ours.stop()
        ray.kill(plain)
    return times
