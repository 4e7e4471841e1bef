"""Draws each metric of a sweep against its first axis, and a service's latency against its throughput."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from operator import attrgetter

from matplotlib.axes import Axes
from matplotlib.figure import Figure

from rayrdma.laboratory.results.plots import RULE

from .axes import format_tick, scale_measured, scale_names, scale_positions, scale_shares
from .canvas import MAX_PANELS, Drawn, Style, offset, wrapped_panels
from .captions import OFFSET, describe_missing, join_sentences
from .columns import metrics_of
from .curves import Estimate, deciding_shares, medians
from .dimensions import Arrangement, Curve, Dimension
from .drawing import COSTS
from .labels import LATENCY, THROUGHPUT, Quantity
from .rows import SUCCESSES, Row
from .settings import LIVE
from .view import MAX_NAMES, View, file_name

METRIC, THROUGHPUT_LATENCY = "metric", "throughput-latency"
MEDIANS = "Medians of the runs; bars from the 10th to the 90th percentile."
LOADS = "clients", "rate"
LATENCY_PANELS = {"latency_p50": "median", "latency_p99": "99th percentile"}
MIN_LABEL_DISTANCE, MIN_MARKER_DISTANCE = 0.09, 0.04
"""How far a label is from any other, and from another point's marker, as a share of the panel's size."""
LABEL_SHIFT = -0.02, 0.045
"""About where the middle of a label is, from its point, in the same unit."""
Measure = Callable[[Row], float | None]
Estimator = Callable[[Sequence[Row], Callable[[Row], float]], list[Estimate]]


def metric_names(rows: Iterable[Row]) -> list[str]:
    """Return the names of the metrics that any of the runs has a finite value for, up to `MAX_NAMES`."""
    values = (each for row in rows for each in metrics_of(row).items())
    return sorted({name for name, value in values if value is not None and math.isfinite(value)})[:MAX_NAMES]


def metric_of(name: str, row: Row) -> float | None:
    """Return a run's value of a metric, if it has one."""
    return metrics_of(row).get(name)


def draw_metrics(view: View) -> Iterator[Drawn]:
    """Yield a service's latency against its throughput, and a figure for each metric."""
    names = metric_names(view.ended)
    varied = [each for each in view.dimensions if each.name in {axis.name for axis in view.grid.axes}]
    if view.is_of_service and varied and {"throughput", *LATENCY_PANELS} <= {*names}:
        along = next((each for each in varied if each.name in LOADS), varied[0])
        yield Drawn(THROUGHPUT_LATENCY, "Throughput and latency", _throughput_latency(view, along))
    for name in names if _has_comparison(view) else ():
        quantity = view.quantity(name)
        yield Drawn(
            file_name(METRIC, name), quantity.name, _medians(view, view.ended, quantity, partial(metric_of, name))
        )


def draw_outcomes(view: View) -> Iterator[Drawn]:
    """Yield how often and how fast the runs decide, and what they cost until their end, against the first axis."""
    if not _has_comparison(view):
        return
    deciding = [row for row in view.rows if view.grid.protocols[row.protocol].decides]
    if deciding:
        note = "Bars: 95% Wilson intervals. Every other verdict counts as undecided."
        figure, panels, _ = _against_first(view, deciding, deciding_shares, "Runs that decide", note, counts_all=True)
        for axes in panels:
            scale_shares(axes)
        yield Drawn("decided", "Runs that decide", figure)
    succeeded = [row for row in view.rows if row.verdict in SUCCESSES]
    column, name, unit = ("seconds", "Time", "s") if view.rows[0].engine == LIVE else ("delays", "Delays", "")
    if any(getattr(row, column) is not None for row in succeeded):
        time = Quantity(f"{name} to the first decision", unit)
        figure = _medians(view, succeeded, time, attrgetter(column), "Only the runs that decided.")
        yield Drawn("time", "Time to the first decision", figure)
    note = "Totals of all processes until the end, without blocked runs."
    for column, title in COSTS.items():
        if any(getattr(row, column) for row in succeeded):
            figure = _medians(view, succeeded, Quantity(title), attrgetter(column), note)
            yield Drawn(column.replace("_", "-"), title, figure)


def _has_comparison(view: View) -> bool:
    """Return whether a figure would have more than one point. The page's table shows a single one."""
    return bool(view.dimensions) or len(view.series.positions) > 1


def _medians(view: View, rows: Sequence[Row], quantity: Quantity, measure: Measure, note: str = "") -> Figure:
    count, rows = len(rows), [row for row in rows if measure(row) is not None]
    note = join_sentences(note, describe_missing(len(rows), count))
    quantity = quantity.suited_to(measure(row) or 0 for row in rows)
    estimate = partial(medians, y_of=partial(_scaled, measure, quantity.factor))
    figure, panels, values = _against_first(view, rows, estimate, quantity.label, note, MEDIANS * view.has_spread)
    scale_measured(panels[0].yaxis, values)
    return figure


def _scaled(measure: Measure, factor: float, row: Row) -> float | None:
    return None if (value := measure(row)) is None else value * factor


def _against_first(
    view: View, rows: Sequence[Row], estimate: Estimator, label: str, *notes: str, counts_all: bool = False
) -> tuple[Figure, list[Axes], list[float]]:
    """Draw estimates against the first dimension, or else the protocols. Also return the values that are drawn."""
    along, *others = view.dimensions or [view.series]
    arrangement = Arrangement(rows, view.series, others, MAX_PANELS)
    count = 1 if along is view.series else arrangement.curve_count
    caption = view.caption(arrangement, *notes, OFFSET * (count > 1), counts_all=counts_all)
    legend = arrangement.legend
    figure, panels = wrapped_panels(len(arrangement.panels), legend, caption, along.quantity.label, label)
    values = []
    for axes, (title, curves) in zip(panels, arrangement.panels, strict=True):
        axes.set_title(title)
        axes.grid(axis="y", color=RULE)
        if along.is_numeric:
            scale_positions(axes, [*along.positions.values()])
        else:
            scale_names(axes, [text.removeprefix(f"{along.name} = ") for text in along.texts.values()])
        for curve in curves:
            if estimates := estimate(curve.rows, along.position_of):
                x, value, low, high = zip(*estimates, strict=True)
                moved = offset(axes, curve.position % count, count)
                axes.vlines(x, low, high, color=curve.style["color"], lw=0.9, alpha=0.55, transform=moved)
                # A line between two names would suggest values in between.
                style: Style = curve.style if along.is_numeric else {**curve.style, "ls": ""}
                axes.plot(x, value, transform=moved, **style)
                values += [*low, *high]
    return figure, panels, values


def _throughput_latency(view: View, along: Dimension) -> Figure:
    """Draw a curve through the values of one axis, with a panel for each percentile of the latency."""
    rows = [
        row for row in view.ended if all(metric_of(name, row) is not None for name in ("throughput", *LATENCY_PANELS))
    ]
    others = [each for each in view.dimensions if each is not along]
    arrangement = Arrangement(rows or view.ended, view.series, others, MAX_PANELS // len(LATENCY_PANELS))
    latency = LATENCY.suited_to(metric_of(name, row) or 0 for row in rows for name in LATENCY_PANELS)
    unit = f", in {along.quantity.unit}" if along.quantity.unit else ""
    caption = view.caption(arrangement, f"Labels: {along.name}{unit}.", MEDIANS * view.has_spread)
    shown = [(title, curves, name) for title, curves in arrangement.panels for name in LATENCY_PANELS]
    figure, panels = wrapped_panels(len(shown), arrangement.legend, caption, THROUGHPUT.label, latency.label, 2)
    paths = []
    for axes, (title, curves, name) in zip(panels, shown, strict=True):
        axes.set_title(", ".join(filter(None, (LATENCY_PANELS[name], title))))
        axes.grid(color=RULE)
        for curve in curves:
            xs = medians(curve.rows, along.position_of, partial(metric_of, "throughput"))
            ys = medians(curve.rows, along.position_of, partial(_scaled, partial(metric_of, name), latency.factor))
            path = [(x, y) for x in xs for y in ys if x.x == y.x]
            _plot_path(axes, curve, path)
            paths.append((axes, curve, path))
    points = [point for _, _, path in paths for point in path]
    scale_measured(panels[0].xaxis, (end for x, _ in points for end in (x.low, x.high)), log_ratio=100)
    scale_measured(panels[0].yaxis, (end for _, y in points for end in (y.low, y.high)))
    for axes in panels:
        _label_points(axes, along, [(curve, path) for own, curve, path in paths if own is axes])
    return figure


Path = Sequence[tuple[Estimate, Estimate]]
"""The throughput and the latency at each value of an axis."""


def _plot_path(axes: Axes, curve: Curve, path: Path) -> None:
    x, y = [x.value for x, _ in path], [y.value for _, y in path]
    bars = {"color": curve.style["color"], "lw": 0.9, "alpha": 0.55}
    axes.hlines(y, [x.low for x, _ in path], [x.high for x, _ in path], **bars)
    axes.vlines(x, [y.low for _, y in path], [y.high for _, y in path], **bars)
    axes.plot(x, y, **curve.style)


def _label_points(axes: Axes, along: Dimension, paths: Sequence[tuple[Curve, Path]]) -> None:
    """Write the axis's value beside each point that has space for it. The ends of the curves come first."""
    names = {position: value for value, position in along.positions.items()}
    ends = [(curve, point) for curve, path in paths for point in (*path[-1:], *path[:1])]
    to_panel = axes.transScale + axes.transLimits
    markers = [to_panel.transform((x.value, y.value)).tolist() for _, path in paths for x, y in path]
    taken: list[Sequence[float]] = []
    for curve, (x, y) in [*ends, *((curve, point) for curve, path in paths for point in path[1:-1])]:
        place = to_panel.transform((x.value, y.value)).tolist()
        label = place[0] + LABEL_SHIFT[0], place[1] + LABEL_SHIFT[1]
        is_crowded = any(other != place and math.dist(label, other) < MIN_MARKER_DISTANCE for other in markers)
        if not is_crowded and all(math.dist(place, other) >= MIN_LABEL_DISTANCE for other in taken):
            taken.append(place)
            text = format_tick(x.x) if along.is_numeric else names[x.x]
            # A curve runs to the right and then up, so the upper left of a point is free.
            style = {"fontsize": 6, "color": curve.style["color"], "ha": "right" if place[0] > 0.06 else "left"}
            axes.annotate(text, (x.value, y.value), (-2.5, 3), textcoords="offset points", **style)
