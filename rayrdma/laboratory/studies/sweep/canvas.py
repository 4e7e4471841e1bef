"""Lays out the figures of a sweep, at the width of a paper's page or column, each with its legend and its caption."""

from __future__ import annotations

import math
import re
import textwrap
from collections.abc import Sequence
from typing import Any, NamedTuple, TypeVar

from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from matplotlib.transforms import ScaledTranslation, Transform

from rayrdma.laboratory.results.plots import QUIET, STYLE

T = TypeVar("T")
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
MARKERS = "o", "s", "D", "P", "X", "*", "p", "d", "h"
"""The markers of series. None is a triangle, which marks a bound."""
DASHES = "-", "--", ":", "-."
PAGE_WIDTH_IN, SINGLE_WIDTH_IN = 7.0, 4.6
LINE_HEIGHT_IN = 0.14
CHARACTERS_PER_IN = 16
MAX_TITLE_CHARACTERS = 28
MAX_PANELS = 12
"""A figure has at most this many panels, evenly spread over those that the sweep could fill."""
_UNBROKEN = re.compile(r"\d (ms|µs|s|Gbit/s)\b| = ")
"""The parts of a caption that stay on one line."""

Style = dict[str, Any]
"""The arguments of a curve's `Line2D`."""
Legend = Sequence[tuple[str, Style]]


class Drawn(NamedTuple):
    """A figure, with the name of its files and its title."""

    name: str
    title: str
    figure: Figure


def line_style(colour: int, dash: int, marker: int) -> Style:
    """Return the style with these positions in `COLOURS`, `DASHES` and `MARKERS`."""
    line = {"color": COLOURS[colour], "ls": DASHES[dash % len(DASHES)], "lw": 1.1}
    face = "white" if dash % 2 else COLOURS[colour]
    return line | {"marker": MARKERS[marker % len(MARKERS)], "ms": 3.6, "mew": 0.7, "mfc": face}


def offset(axes: Axes, position: int, count: int) -> Transform:
    """Return a transform that moves one of some curves by up to a marker's width, so that equal curves stay visible."""
    offset_pt = (position - (count - 1) / 2) * min(1.5, 7 / count)
    return axes.transData + ScaledTranslation(offset_pt / 72, 0, axes.figure.dpi_scale_trans)


def spread(items: Sequence[T], limit: int) -> list[T]:
    """Return up to ``limit`` of the items, including the first and the last."""
    if len(items) <= limit:
        return [*items]
    return [items[round(position * (len(items) - 1) / (limit - 1))] for position in range(limit)]


def wrapped_panels(
    count: int, legend: Legend, caption: str, x_label: str, y_label: str, columns: int | None = None
) -> tuple[Figure, list[Axes]]:
    """Return a figure whose panels share their scales, and fill its rows from the left."""
    columns = columns or {1: 1, 2: 2, 4: 2, 7: 4, 8: 4, 10: 4, 11: 4}.get(count, 3)  # the fewest empty places
    lines = math.ceil(count / columns)
    is_narrow = count == 1 and len(legend) <= 6
    height = 0.4 + lines * ((2.0 if lines == 1 else 1.7) if count > 1 else 2.5 if is_narrow else 3.0)
    figure, area = canvas(SINGLE_WIDTH_IN if is_narrow else PAGE_WIDTH_IN, height, legend, caption)
    grid = [*area.subplots(lines, columns, sharex=True, sharey=True, squeeze=False).flat]
    for position in range(count, len(grid)):
        grid[position].remove()
        grid[position - columns].tick_params(labelbottom=True)
    for position, axes in enumerate(grid[:count]):
        axes.set_xlabel(x_label if position + columns >= count else "")
        axes.set_ylabel(y_label if position % columns == 0 else "")
    return figure, grid[:count]


def canvas(width: float, height: float, entries: Legend, caption: str) -> tuple[Figure, Any]:
    """Return a figure with its legend and its caption at the bottom, and the area for its panels."""
    characters = int(width * CHARACTERS_PER_IN)
    labels = [textwrap.fill(label, characters - 10) for label, _ in entries]
    fits_one_line = sum(len(label) + 8 for label in labels) <= characters
    columns = len(labels) if fits_one_line else max(1, characters // (max(map(len, labels)) + 8))
    legend_in = LINE_HEIGHT_IN * (math.ceil(len(labels) / columns) + "".join(labels).count("\n")) + 0.08
    caption = _UNBROKEN.sub(lambda found: found[0].replace(" ", "\N{NO-BREAK SPACE}"), caption)
    text = textwrap.wrap(caption, int(characters * 1.25))
    below_in = legend_in + 0.8 * LINE_HEIGHT_IN * len(text) + 0.06
    figure = Figure(figsize=(width, height + below_in))
    area, below = figure.subfigures(2, 1, squeeze=False, height_ratios=[height, below_in], hspace=0).flat
    handles = [Line2D([], [], **style) for _, style in entries]
    # Older Matplotlib hides a label that starts with an underscore.
    labels = [f" {label}" if label.startswith("_") else label for label in labels]
    legend = below.legend(
        handles, labels, loc="upper center", ncols=columns, borderaxespad=0, labelspacing=0.35, handlelength=2.6
    )
    legend.set_in_layout(False)
    below.text(0.5, 0.03 / below_in, "\n".join(text), ha="center", va="bottom", fontsize=6.5, color=QUIET)
    return figure, area
