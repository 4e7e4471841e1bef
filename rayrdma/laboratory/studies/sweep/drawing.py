"""Draws the figures of a sweep, at the width of a paper's page or column."""

from __future__ import annotations

import math
import textwrap
from collections.abc import Iterator, Mapping, Sequence
from operator import attrgetter
from typing import Any, NamedTuple

from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from matplotlib.ticker import EngFormatter, FixedLocator, FuncFormatter, LogLocator, MaxNLocator, PercentFormatter
from matplotlib.transforms import ScaledTranslation

from rayrdma.laboratory.results.figures import QUIET, RULE, STYLE
from rayrdma.laboratory.results.quantities import format_count

from .curves import Estimate, Series, crashed_share, deciding_shares, group, medians, series_of
from .grid import ARRAY, LIVE, SIMULATED
from .rows import ERROR, SUCCESSES, TIMEOUT, Row

PRINT_STYLE: Any = STYLE | {
    "font.size": 8,
    "axes.titlesize": 8,
    "axes.titleweight": "normal",
    "axes.titlepad": 4,
    "axes.facecolor": "white",
    "figure.facecolor": "white",
    "figure.autolayout": False,
    "figure.constrained_layout.use": False,
    "grid.linewidth": 0.5,
    "legend.fontsize": 7.5,
    "xtick.labelsize": 7,
    "ytick.labelsize": 7,
    "pdf.fonttype": 42,  # publishers refuse Type 3 fonts
    "text.parse_math": False,  # a protocol's name may have dollar signs
}
COLOURS = "#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#222222", "#56b4e9", "#8c6d31"
"""Okabe and Ito's palette for colour-blind readers, with brown for its yellow. Markers differ too, for grey print."""
MARKERS = "o", "s", "^", "D", "P", "X", "<", ">", "h", "p", "*", "d", "H"
DASHES = "-", "--", ":", "-."
PAGE_WIDTH_IN, SINGLE_WIDTH_IN = 7.0, 4.6
LINE_HEIGHT_IN = 0.14
CHARACTERS_PER_IN = 16
MAX_COLUMNS = 3
MAX_PANELS = 12
"""A figure shows at most this many sizes or fractions, evenly spread over those of the sweep."""
MAX_COST_ROWS = 3
MIN_LOG_RATIO = 10
"""An axis is logarithmic if its values span this factor."""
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
ENGINE_NAMES = {SIMULATED: "in the simulator", LIVE: "live on Ray", ARRAY: "in the array engine"}
CRASH_NAMES = {"random": "random crashes", "worst": "the worst crashes found"}
MEDIANS = "Medians of the runs that decided; bars from the 10th to the 90th percentile."


class Drawn(NamedTuple):
    """A figure, with the name of its files and its title."""

    name: str
    title: str
    figure: Figure


class Artist:
    """Draws the figures of some rows, none of which is invalid or lost. Use it under `PRINT_STYLE`."""

    def __init__(self, rows: Sequence[Row]) -> None:
        self._rows = rows
        self._decided = [row for row in rows if row.verdict in SUCCESSES]
        self._series = [*dict.fromkeys(map(series_of, rows))]
        self._protocols = [*dict.fromkeys(each.protocol for each in self._series)]
        self._topologies = [*dict.fromkeys(each.topology for each in self._series)]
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
        panels = _spread(group(self._rows, attrgetter("processes")), MAX_PANELS)
        note = "Bars: 95% Wilson intervals. Triangles and dotted lines: the most crashes that are proven tolerable."
        if failed := sum(row.verdict in (ERROR, TIMEOUT) for row in self._rows):
            note += f" {format_count(failed, 'run')} failed or timed out, counted as undecided."
        figure, grid = self._wrapped_panels(len(panels), note, "Processes that crashed", "Runs that decide")
        shown = [*map(crashed_share, self._rows)]
        shown += (row.tolerated / row.processes for row in self._rows if row.tolerated is not None)
        for axes, (n, rows) in zip(grid, panels.items(), strict=True):
            axes.set_title(f"n = {n:,}")
            _scale_crashes(axes, shown)
            axes.set_ylim(-0.04, 1.16)
            axes.yaxis.set_major_locator(FixedLocator([0, 0.25, 0.5, 0.75, 1]))
            axes.yaxis.set_major_formatter(PercentFormatter(1))
            axes.spines["left"].set_bounds(-0.04, 1)
            axes.grid(axis="y", color=RULE)
            bounds: list[tuple[float, str]] = []
            for series, runs in group(rows, series_of).items():
                self._plot(axes, series, deciding_shares(runs))
                if (tolerated := next((run.tolerated for run in runs if run.tolerated is not None), None)) is not None:
                    self._mark_bound(axes, series, tolerated / n, bounds)
        return figure

    def _mark_bound(self, axes: Axes, series: Series, bound: float, earlier: list[tuple[float, str]]) -> None:
        """Draw a bound. Triangles that would hide each other are stacked."""
        colour = self._style(series)["color"]
        if (bound, colour) in earlier:  # another protocol on the same graph
            return
        height = 1.06 + 0.04 * (sum(abs(bound - other) < 0.02 for other, _ in earlier) % 3)
        earlier.append((bound, colour))
        axes.plot([bound, bound], [-0.04, height], color=colour, ls=(0, (1, 2)), lw=0.7, zorder=1.5)
        axes.plot([bound], [height], color=colour, marker="v", ms=4, mew=0, clip_on=False)

    def _time(self, column: str) -> Figure:
        panels = self._slices(MAX_PANELS)
        label = f"{'Time' if column == 'seconds' else 'Delays'} to the first decision"
        figure, grid = self._wrapped_panels(len(panels), MEDIANS, self._x_label(), label)
        values = []
        for axes, (title, rows) in zip(grid, panels.items(), strict=True):
            axes.set_title(title)
            values += self._plot_medians(axes, rows, column)
        _scale_y(grid[0], values, "s" if column == "seconds" else "")
        return figure

    def _cost(self, column: str, title: str) -> Figure:
        slices = self._slices(MAX_COST_ROWS)
        figure, area = self._canvas(PAGE_WIDTH_IN, 0.65 + 1.35 * len(slices), MEDIANS)
        grid = area.subplots(len(slices), len(COST_PANELS), sharex=True, squeeze=False)
        area.supxlabel(self._x_label(), fontsize=8)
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
            _scale_y(grid[0][2 * pair], values[pair], "B" if column == "message_bytes" else "")
        return figure

    def _slices(self, limit: int) -> dict[str, list[Row]]:
        """Return the deciding runs for each panel, by its title."""
        if not self._by_size:
            return {f"n = {self._rows[0].processes:,}": self._decided}
        slices = _spread(group(self._decided, attrgetter("fraction")), limit)
        return {f"{100 * fraction:g}% crashed": rows for fraction, rows in slices.items()}

    def _x_label(self) -> str:
        return "Processes, n" if self._by_size else "Processes that crashed"

    def _plot_medians(self, axes: Axes, rows: Sequence[Row], column: str) -> list[float]:
        """Draw a column of each series, and return the values that the panel must show."""
        self._scale_x(axes)
        values = []
        for series, runs in group(rows, series_of).items():
            estimates = medians(runs, attrgetter("processes") if self._by_size else crashed_share, column)
            self._plot(axes, series, estimates)
            values += [end for each in estimates for end in (each.low, each.high)]
        return values

    def _scale_x(self, axes: Axes) -> None:
        if not self._by_size:
            return _scale_crashes(axes, [*map(crashed_share, self._decided)])
        sizes = sorted({row.processes for row in self._rows})
        is_log = sizes[-1] >= MIN_LOG_RATIO * sizes[0]
        place = math.log if is_log else float
        span = place(sizes[-1]) - place(sizes[0])
        ticks = sizes[:1]
        for size in sizes:
            if place(size) - place(ticks[-1]) > span / 4.5:  # closer labels would overlap
                ticks.append(size)
        limits = place(sizes[0]) - span / 10, place(sizes[-1]) + span / 10
        axes.set_xscale("log" if is_log else "linear")
        axes.set_xlim(*(map(math.exp, limits) if is_log else limits))
        axes.xaxis.set_major_locator(FixedLocator(ticks))
        axes.xaxis.set_major_formatter(FuncFormatter(lambda n, _: f"{n:,.0f}" if n < 10_000 else f"{n / 1000:g}k"))
        axes.minorticks_off()

    def _plot(self, axes: Axes, series: Series, estimates: Sequence[Estimate]) -> None:
        if not estimates:
            return
        x, value, low, high = zip(*estimates, strict=True)
        style = self._style(series)
        # Equal curves would hide each other, so each is shifted by up to a marker's width.
        count = len(self._series)
        shift_pt = (self._series.index(series) - (count - 1) / 2) * min(1.5, 7 / count)
        shifted = axes.transData + ScaledTranslation(shift_pt / 72, 0, axes.figure.dpi_scale_trans)
        axes.vlines(x, low, high, color=style["color"], lw=0.7, alpha=0.55, transform=shifted)
        axes.plot(x, value, transform=shifted, **style)

    def _style(self, series: Series) -> dict[str, Any]:
        """Return a series' style. If both vary, colours tell the topologies apart, and dashes the protocols."""
        protocol, topology = self._protocols.index(series.protocol), self._topologies.index(series.topology)
        number = self._series.index(series)
        fits = 1 < len(self._protocols) <= len(DASHES) and 1 < len(self._topologies) <= len(COLOURS)
        dash, colour = (protocol, topology) if fits else divmod(number, len(COLOURS))
        marker = MARKERS[(topology if fits else number) % len(MARKERS)]
        style = {"color": COLOURS[colour], "ls": DASHES[dash % len(DASHES)], "marker": marker, "ms": 3.6, "lw": 1.1}
        return style | {"mew": 0.7, "mfc": "white" if dash % 2 else COLOURS[colour]}

    def _label(self, series: Series) -> str:
        if len(self._protocols) == 1 and series.topology:
            return series.topology
        return f"{series.protocol} on {series.topology}" if series.topology else series.protocol

    def _wrapped_panels(self, count: int, note: str, x_label: str, y_label: str) -> tuple[Figure, list[Axes]]:
        """Return a figure whose panels share their scales, and fill its rows from the left."""
        columns = 2 if count == 4 else min(count, MAX_COLUMNS)
        lines = math.ceil(count / columns)
        is_narrow = count == 1 and len(self._series) <= 6
        height = 0.4 + lines * (2.0 if count > 1 else 2.5 if is_narrow else 3.0)
        figure, area = self._canvas(SINGLE_WIDTH_IN if is_narrow else PAGE_WIDTH_IN, height, note)
        grid = [*area.subplots(lines, columns, sharex=True, sharey=True, squeeze=False).flat]
        for position in range(count, len(grid)):
            grid[position].remove()
            grid[position - columns].tick_params(labelbottom=True)
        for position, axes in enumerate(grid[:count]):
            axes.set_xlabel(x_label if position + columns >= count else "")
            axes.set_ylabel(y_label if position % columns == 0 else "")
        return figure, grid[:count]

    def _canvas(self, width: float, height: float, note: str) -> tuple[Figure, Any]:
        """Return a figure with its legend and its note at the bottom, and the area for its panels."""
        characters = int(width * CHARACTERS_PER_IN)
        labels = [textwrap.fill(self._label(series), characters - 10) for series in self._series]
        fits_one_line = sum(len(label) + 8 for label in labels) <= characters
        columns = len(labels) if fits_one_line else max(1, characters // (max(map(len, labels)) + 8))
        legend_in = LINE_HEIGHT_IN * (math.ceil(len(labels) / columns) + "".join(labels).count("\n")) + 0.08
        offset = " Series are slightly offset." if len(self._series) > 1 else ""
        text = textwrap.wrap(f"{self._method()} {note}{offset}", int(characters * 1.25))
        below_in = legend_in + 0.8 * LINE_HEIGHT_IN * len(text) + 0.06
        figure = Figure(figsize=(width, height + below_in))
        area, below = figure.subfigures(2, 1, squeeze=False, height_ratios=[height, below_in], hspace=0).flat
        handles = [Line2D([], [], **self._style(series)) for series in self._series]
        # Older Matplotlib hides a label that starts with an underscore.
        labels = [f" {label}" if label.startswith("_") else label for label in labels]
        legend = below.legend(
            handles, labels, loc="upper center", ncols=columns, borderaxespad=0, labelspacing=0.35, handlelength=2.6
        )
        legend.set_in_layout(False)
        below.text(0.5, 0.03 / below_in, "\n".join(text), ha="center", va="bottom", fontsize=6.5, color=QUIET)
        return figure, area

    def _method(self) -> str:
        """Return the sentence that says how the data was measured."""
        row = self._rows[0]
        schedule = f" ({row.schedule} schedule)" if row.engine == SIMULATED else ""
        crashes = f", with {CRASH_NAMES[row.crash]}" if any(each.fraction for each in self._rows) else ""
        runs = format_count(1 + max(each.seed for each in self._rows), "run")
        subject = f"{row.protocol}, measured" if len(self._protocols) == 1 and row.topology else "Measured"
        return f"{subject} {ENGINE_NAMES[row.engine]}{schedule}{crashes}; {runs} per point."


def _spread(groups: Mapping[Any, list[Row]], limit: int) -> dict[Any, list[Row]]:
    """Return up to ``limit`` groups in ascending order, including the first and the last."""
    keys = sorted(groups)
    if len(keys) > limit:
        keys = [keys[round(position * (len(keys) - 1) / (limit - 1))] for position in range(limit)]
    return {key: groups[key] for key in keys}


def _scale_crashes(axes: Axes, shares: Sequence[float]) -> None:
    """Make the x axis span some fractions of the processes."""
    low, high = min(shares), max(shares)
    margin = max(0.06 * (high - low), 0.02)
    axes.set_xlim(low - margin, high + margin)
    ticks = MaxNLocator(5, steps=[1, 2, 5, 10]).tick_values(low - margin, high + margin)
    axes.xaxis.set_major_locator(FixedLocator([tick for tick in ticks if -1e-9 < tick < 1 + 1e-9]))
    axes.xaxis.set_major_formatter(PercentFormatter(1, decimals=0))


def _scale_y(axes: Axes, values: Sequence[float], unit: str) -> None:
    """Set the scale of a panel, and so of all that share it. It is logarithmic if the values differ widely."""
    positive = [value for value in values if value > 0] or [1]
    low, high = min(positive), max(positive)
    if high < MIN_LOG_RATIO * low:
        axes.set_ylim(-0.04 * high, 1.1 * high)
        axes.yaxis.set_major_locator(MaxNLocator(4, integer=unit != "s", steps=[1, 2, 5, 10]))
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
