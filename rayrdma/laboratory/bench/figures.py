"""Benchmark results, and their ratios to a baseline."""

from __future__ import annotations

import statistics
from collections.abc import Sequence

import msgspec


class Figure(msgspec.Struct, frozen=True):
    """One measurement: a row of a benchmark's table.

    Attributes:
        p50, p99: the median and the 99th percentile, in ``unit``. p99 is None for rates and other single values.
        bare, bare_p50: the name of the baseline and its median in the same run. None if there is no baseline.
        ratio: this median divided by the baseline's median, or the inverse if ``faster`` is set.
        a_second: the throughput in calls per second, for measurements with concurrent callers. None otherwise.
        p25, p75: the lower and the upper quartile. None for a single value.
    """

    name: str
    p50: float
    p99: float | None
    unit: str
    bare: str | None = None
    bare_p50: float | None = None
    ratio: float | None = None
    faster: bool = False
    a_second: float | None = None
    p25: float | None = None
    p75: float | None = None


class Bench(msgspec.Struct, frozen=True):
    """All measurements of one benchmark run, and the versions of the software that it used."""

    figures: list[Figure]
    versions: dict[str, str]


def figure(
    name: str, samples: Sequence[float], unit: str = "us", scale: float = 1e-3, a_second: float | None = None
) -> Figure:
    """Return a `Figure` with the quartiles and the 99th percentile of ``samples``.

    ``scale`` converts a sample to ``unit``. The default converts nanoseconds to microseconds.
    """
    ordered = sorted(samples)
    return Figure(
        name,
        statistics.median(ordered) * scale,
        ordered[min(len(ordered) - 1, int(len(ordered) * 0.99))] * scale,
        unit,
        a_second=a_second,
        p25=ordered[(len(ordered) - 1) // 4] * scale,
        p75=ordered[len(ordered) * 3 // 4] * scale,
    )


def against(measured: Figure, label: str, baseline: Figure, faster: bool = False) -> Figure:
    """Return a copy of ``measured`` with its ratio to a baseline.

    Args:
        label: the name under which the baseline is shown.
        faster: if True, invert the ratio, so that it says how many times faster the measurement is than the baseline.
    """
    ratio = baseline.p50 / measured.p50 if faster else measured.p50 / baseline.p50
    return msgspec.structs.replace(measured, bare=label, bare_p50=baseline.p50, ratio=ratio, faster=faster)
