"""Draws each sample of a sweep as a CDF and as a timeline."""

from __future__ import annotations

import textwrap
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

import numpy as np
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.ticker import FuncFormatter, MaxNLocator, PercentFormatter

from rayrdma.laboratory.results.plots import QUIET, RULE

from .axes import format_tick, scale_measured
from .canvas import DASHES, MAX_PANELS, PAGE_WIDTH_IN, SINGLE_WIDTH_IN, Drawn, Legend, Style, canvas, wrapped_panels
from .captions import describe_missing
from .columns import samples_of
from .dimensions import Arrangement
from .faults import Mark
from .labels import THROUGHPUT, TIME
from .rows import Row
from .sketches import Band, Sketch, Sketches, pooled_cdf, timelines
from .view import MAX_NAMES, View, file_name

CDF, TIMELINE = "cdf", "timeline"
MAX_TIMELINE_PANELS = 3
MAX_MARKS = 8
MAX_LABEL_CHARACTERS = 20
LOG_RATIO = 30
"""The mean of a short interval has outliers, so its axis stays linear for longer than others do."""
BANDS = "Bands: the 10th to the 90th percentile of the single runs."


class _Trace(NamedTuple):
    """One curve of a figure, with the sketches of its runs that have the sample, and the number of all its runs."""

    style: Style
    sketches: list[Sketch]
    runs: int


_Panels = list[tuple[str, list[_Trace]]]


def draw_samples(view: View, load: Callable[[Row], Sketches]) -> Iterator[Drawn]:
    """Yield the figures of each sample. ``load`` returns the sketches of a run."""
    for name in sorted({name for row in view.ended for name in samples_of(row)})[:MAX_NAMES]:
        quantity = view.quantity(name)
        arrangement, panels = _arrange(view, name, load, MAX_PANELS)
        sketches = [each for _, traces in panels for trace in traces for each in trace.sketches]
        # A note whose value is always the same only counts events, and one at a single time has no course.
        varies = len({value for each in sketches for value in (each.values[0], each.values[-1])}) > 1
        if varies:
            yield Drawn(file_name(CDF, name), f"{quantity.name}: CDF", _cdf(view, arrangement, panels, name))
        if len({bin * each.width for each in sketches for bin in np.flatnonzero(each.counts)}) > 1:
            arrangement, panels = _arrange(view, name, load, MAX_TIMELINE_PANELS)
            figure = _timeline(view, arrangement, panels, name, varies)
            yield Drawn(file_name(TIMELINE, name), f"{quantity.name}: timeline", figure)


def _arrange(view: View, name: str, load: Callable[[Row], Sketches], limit: int) -> tuple[Arrangement, _Panels]:
    # Release 0.5 saved no samples, so its runs must not count as having noted none.
    rows = [row for row in view.ended if not row.version.startswith("0.5.")]
    noting = {row.protocol for row in rows if name in samples_of(row)}
    arrangement = Arrangement([row for row in rows if row.protocol in noting], view.series, view.dimensions, limit)
    panels = []
    for title, curves in arrangement.panels:
        traces = []
        for curve in curves:
            if sketches := [each[name] for each in map(load, curve.rows) if name in each]:
                traces.append(_Trace(_without_marker(curve.style, curve.position), sketches, len(curve.rows)))
        panels.append((title, traces))
    return arrangement, panels


def _without_marker(style: Style, position: int) -> Style:
    """Return the style of a curve with too many points for markers. Dashes tell it apart in grey print."""
    return {"color": style["color"], "ls": DASHES[position % len(DASHES)], "lw": style["lw"]}


def _legend(arrangement: Arrangement) -> Legend:
    return [
        (text, _without_marker(style, position))
        for (text, style), position in zip(arrangement.legend, arrangement.positions, strict=True)
    ]


def _cdf(view: View, arrangement: Arrangement, panels: _Panels, name: str) -> Figure:
    bands = [[(trace.style, pooled_cdf(trace.sketches)) for trace in traces] for _, traces in panels]
    ends = [end for own in bands for _, band in own for end in (band.x[0], band.x[-1])]
    quantity = view.quantity(name).suited_to(ends)
    has_bands = any((band.low != band.high).any() for own in bands for _, band in own)
    notes = "The values of all runs together." * view.has_spread, BANDS * has_bands
    runs = sum(len(curve.rows) for _, curves in arrangement.panels for curve in curves)
    missing = describe_missing(sum(len(trace.sketches) for _, traces in panels for trace in traces), runs)
    unanswered = "Only answered requests." * (view.is_of_service and name == "latency")
    caption = view.caption(arrangement, *notes, unanswered, missing)
    figure, grid = wrapped_panels(len(panels), _legend(arrangement), caption, quantity.label, "Cumulative share")
    for axes, (title, _), own in zip(grid, panels, bands, strict=True):
        axes.set_title(title)
        axes.grid(color=RULE)
        for style, band in own:
            x = band.x * quantity.factor
            axes.fill_between(x, band.low, band.high, step="post", color=style["color"], alpha=0.18, lw=0)
            axes.step([x[0], *x], [0, *band.value], where="post", **style)
    scale_measured(grid[0].xaxis, (end * quantity.factor for end in ends))
    grid[0].set_ylim(-0.02, 1.03)
    grid[0].yaxis.set_major_formatter(PercentFormatter(1, decimals=0))
    return figure


def _timeline(view: View, arrangement: Arrangement, panels: _Panels, name: str, has_values: bool) -> Figure:
    """Draw a column for each panel, with the rate of the notes above the mean of their values."""
    bands = [[(trace.style, *timelines(trace.sketches, trace.runs)) for trace in traces] for _, traces in panels]
    rates = [rate for own in bands for _, rate, _ in own]
    means = [mean for own in bands for _, _, mean in own]
    end = max((rate.x[-1] for rate in rates), default=1)
    time = TIME.suited_to([end])
    quantity = view.quantity(name).suited_to(value for mean in means for value in mean.high)
    is_throughput = view.is_of_service and name == "latency"

    widths = " or ".join(map(TIME.format, sorted({rate.x[1] for rate in rates})))
    has_bands = any((rate.low != rate.high).any() for rate in rates) or any((m.low < m.high).any() for m in means)
    caption = view.caption(arrangement, f"Means over intervals of {widths}.", BANDS * has_bands)
    width_in = SINGLE_WIDTH_IN if len(panels) == 1 else PAGE_WIDTH_IN
    figure, area = canvas(width_in, 3.3 if has_values else 2.4, _legend(arrangement), caption)
    grid = area.subplots(1 + has_values, len(panels), sharex=True, sharey="row", squeeze=False)
    for column, (title, _), own in zip(grid.T, panels, bands, strict=True):
        column[0].set_title(title, pad=11 if view.grid.marks else 4)
        column[-1].set_xlabel(time.label)
        for axes in column:
            axes.grid(axis="y", color=RULE)
            _mark_faults(axes, view.grid.marks, end, time.factor, is_labelled=axes is column[0])
        for style, rate, mean in own:
            _plot_bins(column[0], rate, time.factor, 1, style)
            if has_values:
                _plot_bins(column[1], mean, time.factor, quantity.factor, style)

    top = grid[0][0]
    width = MAX_LABEL_CHARACTERS * (1 if has_values else 2)
    top.set_xlim(0, end * time.factor)
    top.xaxis.set_major_locator(MaxNLocator(6 if len(panels) < 3 else 4, steps=[1, 2, 5, 10]))
    top.xaxis.set_major_formatter(FuncFormatter(lambda value, _: format_tick(value)))
    top.set_ylabel(textwrap.fill(THROUGHPUT.label if is_throughput else f"{quantity.name}, samples per second", width))
    scale_measured(top.yaxis, [0, *(max(rate.high.max(), rate.value.max()) for rate in rates)])
    if has_values:
        grid[1][0].set_ylabel(textwrap.fill(quantity._replace(name=f"{quantity.name}, mean").label, width))
        shown = (value * quantity.factor for mean in means for value in (*mean.low, *mean.value, *mean.high))
        scale_measured(grid[1][0].yaxis, shown, LOG_RATIO)
        area.align_ylabels(grid[:, 0])
    return figure


def _plot_bins(axes: Axes, band: Band, time_factor: float, factor: float, style: Style) -> None:
    """Draw each bin as a level line, so that one between two empty bins is visible too."""
    x = np.repeat(band.x * time_factor, 2)[1:-1]
    value, low, high = (np.repeat(each * factor, 2) for each in band[1:])
    axes.fill_between(x, low, high, color=style["color"], alpha=0.18, lw=0)
    axes.plot(x, value, **style)


def _mark_faults(axes: Axes, marks: Sequence[Mark], end: float, factor: float, is_labelled: bool) -> None:
    """Shade the time of each fault, and name it above the panel unless an earlier name is in the way."""
    free_from = 0.0
    for mark in [mark for mark in marks if mark.start <= end][:MAX_MARKS]:
        if mark.end is None:
            axes.axvline(mark.start * factor, color=QUIET, lw=0.7, ls=(0, (3, 2)), zorder=0.4)
        else:
            axes.axvspan(mark.start * factor, min(mark.end, end) * factor, color="#ececec", lw=0, zorder=0.3)
        if is_labelled and mark.start >= free_from:
            above = axes.get_xaxis_transform()
            axes.text(mark.start * factor, 1.01, mark.text, transform=above, va="bottom", fontsize=6.5, color=QUIET)
            free_from = mark.start + end * len(mark.text) / 50
