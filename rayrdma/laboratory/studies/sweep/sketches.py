"""Reduces the samples of a run to a few kilobytes, from which their CDF and their timeline can be drawn."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import NamedTuple

import msgspec
import numpy as np
from numpy.typing import ArrayLike, NDArray

Floats = NDArray[np.float64]
EVEN_RANKS, TAIL_RANKS = 400, 100
"""A sketch has values at evenly spaced ranks, so a CDF is exact to 0.25%, and more of them towards the maximum."""
MAX_BINS = 125
SPREAD_PERCENTILES = 10, 90
MIN_VALUES_FOR_SPREAD = 20
"""With fewer values in a run, its own CDF is a few steps, and a band around those would hide the pooled curve."""
MAX_CURVE_POINTS = 1500


class Sketch(msgspec.Struct, frozen=True):
    """The finite values of one sample in one run.

    Attributes:
        values: some of the values, in ascending order. The smallest and the largest are among them.
        ranks: for each of those, how many values are at most as large.
        width: the milliseconds that each bin of the timeline covers. Of two widths in one curve, one divides the other.
        end: the time at which the last bin ends, which is early if the run's duration is no multiple of the width.
        counts, sums: the number and the sum of the values in each bin.
    """

    values: list[float]
    ranks: list[int]
    width: float
    end: float
    counts: list[int]
    sums: list[float]


Sketches = dict[str, Sketch]
"""The sketches of one run, by the names of its samples."""


class Band(NamedTuple):
    """A curve of all runs together, with the 10th and the 90th percentile of the single runs. NaN is a gap."""

    x: Floats
    value: Floats
    low: Floats
    high: Floats


def sketch(times: ArrayLike, values: ArrayLike, duration: float | None) -> Sketch | None:
    """Return the sketch of a sample, or None if it has no finite value."""
    at, noted = np.asarray(times, dtype=float), np.asarray(values, dtype=float)
    if not (finite := np.isfinite(noted)).all():
        at, noted = at[finite], noted[finite]
    if not (count := len(noted)):
        return None
    ordered = np.sort(noted)
    positions = np.concatenate([np.linspace(0, count - 1, EVEN_RANKS + 1), count - np.geomspace(1, count, TAIL_RANKS)])
    kept = np.unique(ordered[positions.round().astype(int)])
    # The value before each is kept too if that one is frequent, or else its step would include all values below it.
    below = np.searchsorted(ordered, kept, side="left")
    is_frequent = np.searchsorted(ordered, kept, side="right") - below > count / EVEN_RANKS
    kept = np.union1d(kept, ordered[np.maximum(below[is_frequent] - 1, 0)])
    ranks = np.searchsorted(ordered, kept, side="right")

    width = _bin_width(at, duration)
    bins = math.ceil(round(duration / width, 9)) if duration else int(at.max() / width) + 1
    if duration:  # no bin includes its end, or the last one would count a periodic note once more than the others
        at, noted = at[at < duration], noted[at < duration]
    # The margin keeps a time such as 0.3 from falling into the bin before it.
    index = np.clip((at / width + 1e-9).astype(int), 0, bins - 1)
    counts, sums = np.bincount(index, minlength=bins), np.bincount(index, noted, bins)
    limit = np.finfo(float).max  # JSON has no infinity
    sums = np.nan_to_num(sums, posinf=limit, neginf=-limit)
    return Sketch(kept.tolist(), ranks.tolist(), width, duration or bins * width, counts.tolist(), sums.tolist())


def _bin_width(times: Floats, duration: float | None) -> float:
    """Return a round width if all runs are equally long, and otherwise a power of two, so that bins can be merged."""
    if duration:
        decade = 10.0 ** math.floor(math.log10(duration / MAX_BINS))
        width = next(step * decade for step in (1, 2, 5, 10) if duration / (step * decade) <= MAX_BINS + 1e-9)
    else:
        width = 2.0 ** math.floor(math.log2(max(times.max(), 1e-6) / MAX_BINS) + 1)
    # If everything happens at whole delays, narrower bins would alternate with empty ones.
    return 1.0 if width < 1 and (times == times.round()).all() else width


def pooled_cdf(sketches: Sequence[Sketch]) -> Band:
    """Return the share of all values of some runs that are at most x."""
    x, index = np.unique(np.concatenate([each.values for each in sketches]), return_inverse=True)
    if len(x) > MAX_CURVE_POINTS:
        # Evenly spaced positions keep the tail, but may skip the step of a frequent value. Even shares keep that.
        covered = np.bincount(index, np.concatenate([np.diff([0, *each.ranks]) for each in sketches])).cumsum()
        by_share = np.searchsorted(covered, np.linspace(0, covered[-1], MAX_CURVE_POINTS))
        x = x[np.union1d(by_share, np.linspace(0, len(x) - 1, MAX_CURVE_POINTS).round().astype(int))]
    ranks = np.array([np.array([0, *each.ranks])[np.searchsorted(each.values, x, side="right")] for each in sketches])
    totals = ranks[:, -1:]
    pooled = ranks.sum(axis=0) / totals.sum()
    if np.median(totals) < MIN_VALUES_FOR_SPREAD:
        return Band(x, pooled, pooled, pooled)
    return Band(x, pooled, *_spread(ranks / totals))


def timelines(sketches: Sequence[Sketch], runs: int) -> tuple[Band, Band]:
    """Return the values per second, and their mean, in each bin. ``x`` has the edges of the bins.

    Args:
        runs: the number of runs, including those that noted nothing and so have no sketch.
    """
    width = max(each.width for each in sketches)
    merged = [(np.arange(len(each.counts)) // round(width / each.width), each) for each in sketches]
    bins = max(index[-1] for index, _ in merged) + 1
    counts, sums = np.zeros((runs, bins)), np.zeros((runs, bins))
    for run, (index, each) in enumerate(merged):
        counts[run], sums[run] = np.bincount(index, each.counts, bins), np.bincount(index, each.sums, bins)
    edges = np.arange(bins + 1) * width
    if len(ends := {each.end for each in sketches}) == 1:
        edges[-1] = min(edges[-1], *ends)
    rates = counts / np.diff(edges) * 1000
    with np.errstate(invalid="ignore", over="ignore"):  # an empty bin has no mean
        means, pooled = sums / counts, sums.sum(axis=0) / counts.sum(axis=0)
    return Band(edges, rates.mean(axis=0), *_spread(rates)), Band(edges, pooled, *_spread(means))


def _spread(runs: Floats) -> tuple[Floats, Floats]:
    """Return the nearest-rank `SPREAD_PERCENTILES` of each column, without its NaNs."""
    ordered, counts = np.sort(runs, axis=0), (~np.isnan(runs)).sum(axis=0)
    low, high = (np.maximum(np.ceil(counts * each / 100).astype(int) - 1, 0) for each in SPREAD_PERCENTILES)
    columns = np.arange(runs.shape[1])
    return ordered[low, columns], ordered[high, columns]
