"""Summarizes the rows of a sweep as curves, with their intervals."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable, Iterable
from statistics import NormalDist, median
from typing import NamedTuple, TypeVar

from rayrdma.laboratory.results.quantities import percentile

from .rows import INVALID, LOST, SUCCESSES, Row

K = TypeVar("K")
T = TypeVar("T")
Z_95 = NormalDist().inv_cdf(0.975)


class Series(NamedTuple):
    """The runs of one protocol on one topology."""

    protocol: str
    topology: str


class Estimate(NamedTuple):
    """A value at ``x``, with the ends of its interval."""

    x: float
    value: float
    low: float
    high: float


def measured_rows(rows: Iterable[Row]) -> list[Row]:
    """Return the rows that say something about a protocol."""
    return [row for row in rows if row.verdict not in (INVALID, LOST)]


def series_of(row: Row) -> Series:
    """Return the series to which a row belongs."""
    return Series(row.protocol, row.topology)


def group(rows: Iterable[T], key: Callable[[T], K]) -> dict[K, list[T]]:
    """Group rows by a key, in the order of their first appearance."""
    groups = defaultdict(list)
    for row in rows:
        groups[key(row)].append(row)
    return dict(groups)


def crashed_share(row: Row) -> float:
    """Return the fraction of the processes that really crashed, which is the requested one after rounding."""
    return (row.crashed or 0) / row.processes


def deciding_shares(rows: Iterable[Row], x_of: Callable[[Row], float] = crashed_share) -> list[Estimate]:
    """Return the share of the runs that decided, for each x."""
    estimates = []
    for x, runs in sorted(group(rows, x_of).items()):
        # Two fractions can round to the same crashes. Their runs with one seed are then the same run, and count once.
        verdicts = [*{run.seed: run.verdict for run in runs}.values()]
        decided = sum(verdict in SUCCESSES for verdict in verdicts)
        estimates.append(Estimate(x, decided / len(verdicts), *wilson_interval(decided, len(verdicts))))
    return estimates


def wilson_interval(successes: int, trials: int) -> tuple[float, float]:
    """Return Wilson's 95% confidence interval for a share. Unlike the normal one, it has a width at 0 and at 1."""
    share, weight = successes / trials, Z_95**2 / trials
    middle = (share + weight / 2) / (1 + weight)
    half = Z_95 * math.sqrt((share * (1 - share) + weight / 4) / trials) / (1 + weight)
    return max(0.0, min(share, middle - half)), min(1.0, max(share, middle + half))


def medians(rows: Iterable[Row], x_of: Callable[[Row], float], y_of: Callable[[Row], float | None]) -> list[Estimate]:
    """Return the median of the finite values for each x, with the 10th and the 90th percentile."""
    estimates = []
    for x, runs in sorted(group(rows, x_of).items()):
        values = [value for value in map(y_of, runs) if value is not None and math.isfinite(value)]
        if values:
            estimates.append(Estimate(x, median(values), percentile(values, 10), percentile(values, 90)))
    return estimates
