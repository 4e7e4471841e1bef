"""Sets the limits, scales and ticks of the axes in a sweep's figures."""

from __future__ import annotations

import math
from collections.abc import Sequence

from matplotlib.axes import Axes
from matplotlib.ticker import EngFormatter, FixedLocator, FuncFormatter, LogLocator, MaxNLocator, PercentFormatter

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
