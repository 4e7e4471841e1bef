"""Sets the limits, scales and ticks of the axes in a sweep's figures."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence

from matplotlib.axes import Axes
from matplotlib.axis import Axis
from matplotlib.figure import Figure
from matplotlib.ticker import (
    EngFormatter,
    FixedLocator,
    FuncFormatter,
    LogLocator,
    MaxNLocator,
    NullLocator,
    PercentFormatter,
)

from rayrdma.laboratory.results.plots import RULE

MIN_LOG_RATIO = 10
"""An axis is logarithmic if its values span this factor."""


def scale_sizes(axes: Axes, sizes: Sequence[int]) -> None:
    """Make the x axis span two or more numbers of processes, which are in ascending order."""
    is_log = sizes[-1] >= MIN_LOG_RATIO * sizes[0]
    place = math.log if is_log else float
    span = place(sizes[-1]) - place(sizes[0])
    ticks = [sizes[0]]
    for size in sizes:
        if place(size) - place(ticks[-1]) > span / 4.5:  # closer labels would overlap
            ticks.append(size)
    limits = place(sizes[0]) - span / 10, place(sizes[-1]) + span / 10
    axes.set_xscale("log" if is_log else "linear")
    axes.set_xlim(*(map(math.exp, limits) if is_log else limits))
    axes.xaxis.set_major_locator(FixedLocator(ticks))
    axes.xaxis.set_major_formatter(FuncFormatter(lambda n, _: f"{n:,.0f}" if n < 10_000 else f"{n / 1000:g}k"))
    axes.minorticks_off()


def scale_shares(axes: Axes) -> None:
    """Make the y axis span all shares of the runs, with space for the bounds above them."""
    axes.set_ylim(-0.04, 1.16)
    axes.yaxis.set_major_locator(FixedLocator([0, 0.25, 0.5, 0.75, 1]))
    axes.yaxis.set_major_formatter(PercentFormatter(1))
    axes.spines["left"].set_bounds(-0.04, 1)
    axes.grid(axis="y", color=RULE)


def scale_crashes(axes: Axes, shares: Sequence[float]) -> None:
    """Make the x axis span some fractions of the processes."""
    low, high = min(shares), max(shares)
    margin = max(0.06 * (high - low), 0.02)
    axes.set_xlim(low - margin, high + margin)
    ticks = MaxNLocator(5, steps=[1, 2, 2.5, 5, 10] if high - low > 0.5 else [1, 2, 5, 10]).tick_values(
        low - margin, high + margin
    )
    axes.xaxis.set_major_locator(FixedLocator([tick for tick in ticks if -1e-9 < tick < 1 + 1e-9]))
    axes.xaxis.set_major_formatter(PercentFormatter(1, decimals=0))


def scale_values(axes: Axes, values: Sequence[float], unit: str) -> None:
    """Set the scale of a panel, and so of all that share it. It is logarithmic if the values differ widely."""
    positive = [value for value in values if value > 0] or [1]
    low, high = min(positive), max(positive)
    if high < MIN_LOG_RATIO * low:
        axes.set_ylim(-0.04 * high, 1.1 * high)
        axes.yaxis.set_major_locator(MaxNLocator(5, integer=unit != "s", steps=[1, 2, 5, 10]))
    elif len(positive) < len(values):  # a logarithmic axis would hide the zeros
        axes.set_yscale("symlog", linthresh=10 ** math.floor(math.log10(low)), linscale=0.5)
        axes.set_ylim(-0.3 * 10 ** math.floor(math.log10(low)), 1.6 * high)
    else:
        axes.set_yscale("log")
        axes.set_ylim(low / 1.6, 1.6 * high)
        axes.yaxis.set_major_locator(LogLocator(subs=(1, 3) if high < 300 * low else (1,), numticks=8))
    axes.yaxis.set_major_formatter(EngFormatter(unit, sep=" " if unit else ""))
    for shared in axes.get_shared_y_axes().get_siblings(axes):
        shared.minorticks_off()
        shared.grid(axis="y", color=RULE)


def scale_positions(axes: Axes, positions: Sequence[float]) -> None:
    """Make the x axis span the values of an axis of the sweep, which are in ascending order."""
    first, last = positions[0], positions[-1]
    # Values that double are drawn evenly, and so are 1, 2, 3, ... 10.
    is_log = 0 < MIN_LOG_RATIO * first <= last and positions[len(positions) // 2] < (first + last) / 3
    is_log |= 0 < MIN_LOG_RATIO**2 * first <= last
    place = math.log if is_log else float
    span = (place(last) - place(first)) or 1
    ticks = [first]
    for position in positions:
        if place(position) - place(ticks[-1]) > span / 8.5:  # closer labels would overlap
            ticks.append(position)
    limits = place(first) - span / 16, place(last) + span / 16
    axes.set_xscale("log" if is_log else "linear")
    axes.set_xlim(*(map(math.exp, limits) if is_log else limits))
    axes.xaxis.set_major_locator(FixedLocator(ticks))
    axes.xaxis.set_major_formatter(FuncFormatter(lambda value, _: format_tick(value)))
    axes.minorticks_off()


def scale_names(axes: Axes, names: Sequence[str]) -> None:
    """Give the x axis one place for each name, at 0, 1 and so on."""
    is_crowded = len(names) * max(map(len, names)) > 40
    axes.set_xticks(range(len(names)), names, rotation=30 * is_crowded, ha="right" if is_crowded else "center")
    axes.set_xlim(-0.5, len(names) - 0.5)


def scale_measured(axis: Axis, values: Iterable[float], log_ratio: float = MIN_LOG_RATIO) -> None:
    """Make the x or y axis span any finite numbers. It includes 0, unless they are positive and span ``log_ratio``."""
    shown = [value for value in values if math.isfinite(value)] or [1]
    low, high = min(shown), max(shown)
    name = "x" if axis is axis.axes.xaxis else "y"
    if 0 < log_ratio * low <= high:
        margin = (high / low) ** 0.06
        axis.axes.set(**{f"{name}scale": "log", f"{name}lim": (low / margin, high * margin)})
        axis.set_major_locator(LogLocator(subs=(1, 2, 5) if high < 300 * low else (1,), numticks=8))
    else:
        low, high = min(low, 0), max(high, 0)
        margin = 0.06 * (high - low) or 1
        axis.axes.set(**{f"{name}lim": (low - margin if low else -margin / 3, high + margin)})
        axis.set_major_locator(MaxNLocator(6, steps=[1, 2, 5, 10]))
    axis.set_major_formatter(FuncFormatter(lambda value, _: format_tick(value)))
    axis.set_minor_locator(NullLocator())


def announce_log_scales(figure: Figure) -> None:
    """Add the scale to the label of each logarithmic axis, because its ticks alone are easy to misread."""
    for axes in figure.axes:
        for axis, scale in (axes.xaxis, axes.get_xscale()), (axes.yaxis, axes.get_yscale()):
            if label := axis.label.get_text():
                axis.label.set_text(with_scale(label, scale, "\n" if axis is axes.yaxis and len(label) > 18 else " "))


def with_scale(label: str, scale: str, separator: str = " ") -> str:
    """Return a label that says so if its axis has a logarithmic scale."""
    return label if scale == "linear" else f"{label},{separator}log scale"


def format_tick(value: float) -> str:
    """Format a number briefly, as in 0.05, 2,500, 40k or 1.5M."""
    for factor, start, suffix in (1e9, 1e9, "G"), (1e6, 1e6, "M"), (1e3, 1e4, "k"):
        if start <= abs(value) < 1e12:
            return f"{value / factor:g}{suffix}"
    return f"{value:,g}"
