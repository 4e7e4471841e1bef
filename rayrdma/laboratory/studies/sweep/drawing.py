"""Draws how often and how fast the runs of a sweep decide, and at what cost, against n or the crashes."""

from __future__ import annotations

import math
import textwrap
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from operator import attrgetter
from typing import Any

from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.transforms import Transform

from rayrdma.laboratory.results.plots import QUIET

from .axes import scale_crashes, scale_shares, scale_sizes, scale_values, with_scale
from .canvas import (
    COLOURS,
    DASHES,
    MAX_PANELS,
    MAX_TITLE_CHARACTERS,
    PAGE_WIDTH_IN,
    Drawn,
    canvas,
    line_style,
    offset,
    spread,
    wrapped_panels,
)
from .captions import OFFSET, describe_method, join_sentences
from .curves import Estimate, Series, crashed_share, deciding_shares, group, medians, series_of
from .rows import NO_GRAPH, PROBLEMS, SUCCESSES, Row, describe_series
from .settings import LIVE

MAX_COLUMNS = 4
MAX_COST_ROWS = 3
COSTS = {
    "messages": "Messages",
    "message_bytes": "Bytes in messages",
    "memory_operations": "Memory operations",
    "signatures": "Signatures",
    "connections": "Connections",
}
COST_PANELS = {
    "first_": "all processes,\nuntil the first decision",
    "": "all processes,\nuntil the end",
    "first_max_": "busiest process,\nuntil the first decision",
    "max_": "busiest process,\nuntil the end",
}
GRAPH_BOUND = "the graph's proven bound, up to which any survivors reach a majority of the memories"
CLAIMED_BOUND = "the tolerance that a protocol without a graph claims"
MEDIANS = "Medians of the runs that decided; bars from the 10th to the 90th percentile. No marker: no run decided."


class Artist:
    """Draws the figures of some rows, none of which is invalid or lost. Use it under `PRINT_STYLE`.

    Args:
        rows: runs that have the same value on each axis of ``--vary``.
        conditions: what each caption says about the links and the faults.
    """

    def __init__(self, rows: Sequence[Row], conditions: str = "") -> None:
        self._rows = rows
        self._conditions = conditions
        self._decided = [row for row in rows if row.verdict in SUCCESSES]
        self._series = [*dict.fromkeys(map(series_of, rows))]
        self._protocols = [*dict.fromkeys(each.protocol for each in self._series)]
        self._topologies = [*dict.fromkeys(each.topology for each in self._series)]
        self._compares_graphs = len(self._protocols) == 1 and NO_GRAPH not in self._topologies
        # If both vary, colours tell the topologies apart, and dashes the protocols.
        graphs = len({*self._topologies} - {NO_GRAPH})
        self._is_crossed = 1 < len(self._protocols) <= len(DASHES) and 1 < graphs < len(COLOURS)
        # With one size there is nothing to draw against n, so time and costs are drawn against the crashes.
        self._by_size = len({row.processes for row in rows}) > 1

    def figures(self) -> Iterator[Drawn]:
        """Yield each figure for which there is data."""
        yield Drawn("decided", "Runs that decide", self._deciding())
        column = "seconds" if self._rows[0].engine == LIVE else "delays"
        if any(getattr(row, column) is not None for row in self._decided):
            yield Drawn("time", "Time to the first decision", self._time(column))
        for column, title in COSTS.items():
            if any(getattr(row, column) for row in self._decided):
                yield Drawn(column.replace("_", "-"), title, self._cost(column, title))

    def _deciding(self) -> Figure:
        """Draw the share against the crashes, with a panel per size. With one fraction, draw it against n."""
        note = "Bars: 95% Wilson intervals."
        if others := Counter(row.verdict for row in self._rows if row.verdict in PROBLEMS):
            counts = ", ".join(f"{count} {verdict}" for verdict, count in others.items())
            note += f" Counted as undecided, besides the blocked runs: {counts}."
        if self._by_size and len({row.fraction for row in self._rows}) == 1:
            figure, (axes,) = self._wrapped_panels(1, note, self._x_label(), "Runs that decide")
            axes.set_title(_describe_fraction(self._rows))
            self._scale_x(axes)
            scale_shares(axes)
            for series, runs in group(self._rows, series_of).items():
                self._plot(axes, series, deciding_shares(runs, attrgetter("processes")), self._series)
            return figure
        kinds = dict.fromkeys(CLAIMED_BOUND if each == NO_GRAPH else GRAPH_BOUND for each in self._topologies)
        note += f" Triangles: {', or '.join(kinds)}."
        panels, columns = self._deciding_panels()
        figure, grid = self._wrapped_panels(len(panels), note, "Processes that crashed", "Runs that decide", columns)
        shown = [*map(crashed_share, self._rows)]
        shown += (row.tolerated / row.processes for row in self._rows if row.tolerated is not None)
        for axes, (title, rows) in zip(grid, panels.items(), strict=True):
            axes.set_title(title)
            scale_crashes(axes, shown)
            scale_shares(axes)
            self._plot_shares(axes, rows)
        return figure

    def _deciding_panels(self) -> tuple[dict[str, list[Row]], int | None]:
        """Return the rows of each panel by its title, and the number of columns if that is fixed.

        Protocols on one graph often have the same curve, so each gets its own panels if there are several graphs.
        """
        sizes = _spread(group(self._rows, attrgetter("processes")), MAX_COLUMNS if self._is_crossed else MAX_PANELS)
        if not self._is_crossed:
            return {f"n = {n:,}": rows for n, rows in sizes.items()}, None
        panels = {
            f"{textwrap.fill(protocol, MAX_TITLE_CHARACTERS)}\nn = {n:,}": [
                row for row in rows if row.protocol == protocol
            ]
            for protocol in self._protocols
            for n, rows in sizes.items()
        }
        return panels, len(sizes) if self._by_size else None

    def _plot_shares(self, axes: Axes, rows: Sequence[Row]) -> None:
        """Draw each series with its bound. Triangles that would hide each other are stacked."""
        by_series = group(rows, series_of)
        bounds: list[float] = []
        for series, runs in by_series.items():
            self._plot(axes, series, deciding_shares(runs, crashed_share), [*by_series])
            bound = next((run.tolerated / run.processes for run in runs if run.tolerated is not None), None)
            if bound is not None:
                style = {"color": self._style(series)["color"], "transform": _offset(axes, series, [*by_series])}
                height = 1.06 + 0.04 * (sum(abs(bound - other) < 0.01 for other in bounds) % 3)
                bounds.append(bound)
                axes.plot([bound, bound], [-0.04, height], ls=(0, (1, 2)), lw=0.6, zorder=1.5, **style)
                axes.plot([bound], [height], marker="v", ms=4, mew=0, clip_on=False, **style)

    def _time(self, column: str) -> Figure:
        panels = self._slices(MAX_PANELS)
        label = f"{'Time' if column == 'seconds' else 'Delays'} to the\nfirst decision"
        figure, grid = self._wrapped_panels(len(panels), MEDIANS, self._x_label(), label)
        values = []
        for axes, (title, rows) in zip(grid, panels.items(), strict=True):
            axes.set_title(title)
            values += self._plot_medians(axes, rows, column)
        scale_values(grid[0], values, "s" if column == "seconds" else "")
        return figure

    def _cost(self, column: str, title: str) -> Figure:
        slices = self._slices(MAX_COST_ROWS)
        figure, area = canvas(PAGE_WIDTH_IN, 0.65 + 1.35 * len(slices), self._legend_entries(), self._caption(MEDIANS))
        grid = area.subplots(len(slices), len(COST_PANELS), sharex=True, squeeze=False)
        # The two panels of all processes share their scale, and so do those of the busiest.
        values: list[list[float]] = [[], []]
        for line, (name, rows) in zip(grid, slices.items(), strict=True):
            line[0].set_ylabel(f"{title}\n{name}")
            for position, (axes, prefix) in enumerate(zip(line, COST_PANELS, strict=True)):
                if axes is not (first := grid[0][position // 2 * 2]):
                    axes.sharey(first)
                axes.tick_params(labelleft=position % 2 == 0)
                values[position // 2] += self._plot_medians(axes, rows, prefix + column)
        for axes, heading in zip(grid[0], COST_PANELS.values(), strict=True):
            axes.set_title(heading)
        for pair in range(2):
            scale_values(grid[0][2 * pair], values[pair], "B" if column == "message_bytes" else "")
        area.supxlabel(with_scale(self._x_label(), grid[0][0].get_xscale()), fontsize=8)
        if any(axes.get_yscale() != "linear" for axes in grid[0]):  # the two pairs may have different scales
            for line in grid:
                line[2].set_ylabel(title)
        return figure

    def _slices(self, limit: int) -> dict[str, list[Row]]:
        """Return the deciding runs for each panel, by its title."""
        if not self._by_size:
            return {f"n = {self._rows[0].processes:,}": self._decided}
        slices = _spread(group(self._decided, attrgetter("fraction")), limit)
        return {_describe_fraction(rows): rows for rows in slices.values()}

    def _x_label(self) -> str:
        return "Processes, n" if self._by_size else "Processes that crashed"

    def _plot_medians(self, axes: Axes, rows: Sequence[Row], column: str) -> list[float]:
        """Draw a column of each series, and return the values that the panel must show."""
        self._scale_x(axes)
        values = []
        for series, runs in group(rows, series_of).items():
            estimates = medians(runs, attrgetter("processes") if self._by_size else crashed_share, attrgetter(column))
            self._plot(axes, series, estimates, self._series)
            values += [end for each in estimates for end in (each.low, each.high)]
        return values

    def _scale_x(self, axes: Axes) -> None:
        if not self._by_size:
            return scale_crashes(axes, [*map(crashed_share, self._decided)])
        scale_sizes(axes, sorted({row.processes for row in self._rows}))

    def _plot(self, axes: Axes, series: Series, estimates: Sequence[Estimate], among: Sequence[Series]) -> None:
        if not estimates:
            return
        x, value, low, high = zip(*estimates, strict=True)
        style = self._style(series)
        moved = _offset(axes, series, among)
        axes.vlines(x, low, high, color=style["color"], lw=0.9, alpha=0.55, transform=moved)
        axes.plot(x, value, transform=moved, **style)

    def _style(self, series: Series) -> dict[str, Any]:
        """Return a series' line and marker."""
        if self._is_crossed:
            dash = self._protocols.index(series.protocol)
            number = colour = self._topologies.index(series.topology)
        else:
            number = self._series.index(series)
            dash, colour = divmod(number, len(COLOURS))
        return line_style(colour, dash, number)

    def _legend_entries(self) -> list[tuple[str, dict[str, Any]]]:
        """Return the label and the style of each entry."""
        if not self._is_crossed:
            labels = (each.topology if self._compares_graphs else describe_series(*each) for each in self._series)
            return [*zip(labels, map(self._style, self._series), strict=True)]
        first_protocol, first_topology = self._series[0]
        grey = {"color": QUIET, "marker": ""}
        protocols = [(each, self._style(Series(each, first_topology)) | grey) for each in self._protocols]
        return [*((each, self._style(Series(first_protocol, each))) for each in self._topologies), *protocols]

    def _wrapped_panels(
        self, count: int, note: str, x_label: str, y_label: str, columns: int | None = None
    ) -> tuple[Figure, list[Axes]]:
        return wrapped_panels(count, self._legend_entries(), self._caption(note), x_label, y_label, columns)

    def _caption(self, note: str) -> str:
        method = describe_method(self._rows, self._rows[0].protocol if self._compares_graphs else "")
        return join_sentences(method, self._conditions, note, OFFSET if len(self._series) > 1 else "")


def _spread(groups: Mapping[Any, list[Row]], limit: int) -> dict[Any, list[Row]]:
    """Return up to ``limit`` groups in ascending order, including the first and the last."""
    return {key: groups[key] for key in spread(sorted(groups), limit)}


def _offset(axes: Axes, series: Series, among: Sequence[Series]) -> Transform:
    return offset(axes, among.index(series), len(among))


def _describe_fraction(rows: Sequence[Row]) -> str:
    """Return the title of some rows that have one fraction."""
    is_exact = all(math.isclose(crashed_share(row), row.fraction) for row in rows)
    return f"{'' if is_exact else '≈ '}{100 * rows[0].fraction:g}% crashed"
