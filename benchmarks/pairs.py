"""Times two ways of doing something in alternating rounds, so that both meet the same noise."""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable, Mapping
from typing import Any

from benchmarks.tables import quartiles, table

ROUNDS = 9
ROUND_S = 0.45
"""The first half of a round is not counted, because idle followers take that long to notice new writes."""

Timed = Callable[[], float]
"""Does something once, and returns how many seconds that took."""


def timed(call: Callable[..., Any], *args: Any) -> Timed:
    """Return a function that times a call."""

    def measure() -> float:
        began = time.perf_counter()
        call(*args)
        return time.perf_counter() - began

    return measure


def median_of_round(measure: Timed) -> float:
    durations = [measure()]
    end = time.perf_counter() + ROUND_S
    while time.perf_counter() < end:
        durations.append(measure())
    return statistics.median(durations[len(durations) // 2 :])


def pairs_table(baseline: str, pairs: Mapping[str, tuple[Timed, Timed]]) -> str:
    """Measure each pair, whose second part is the baseline, and return a table of the times and their ratios."""
    rows = []
    for name, pair in pairs.items():
        rounds = [[*map(median_of_round, pair)] for _ in range(ROUNDS)]
        times = (quartiles(side, 1e6) for side in zip(*rounds, strict=True))
        rows.append((name, *times, quartiles(ours / theirs for ours, theirs in rounds)))
    return table(("", "Time, µs", f"{baseline}, µs", "Ratio"), rows)
