"""Draw the three trade-off charts: tolerance against connections, tolerance against speed, and connection cost."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import TYPE_CHECKING, Any

from rayrdma.clusters.nic import NicCache
from rayrdma.laboratory.results.plots import INK, PAPER, QUIET, SHADE, STYLE
from rayrdma.laboratory.results.quantities import seconds
from rayrdma.laboratory.results.result import BLOCKED, DECIDED

from .points import MESSAGE_PASSING, RDMA_FULL, RDMA_SCALE, Point, round_ns

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure

COLOURS = {MESSAGE_PASSING: "#8a6d1f", RDMA_SCALE: "#2b5c8a", RDMA_FULL: "#b3261e"}
"""The colour of each system, from the HTML pages' light theme. Charts keep a light background in dark mode too."""
LIGHTEST, DARKEST = "#9dc6e8", "#0f2f4f"
"""The two ends of the blue scale that encodes the number of processes."""
MARKS = {MESSAGE_PASSING: "s", RDMA_SCALE: "o", RDMA_FULL: "D"}
RUNS: dict[str, dict[str, Any]] = {
    DECIDED: {"marker": "o", "ms": 2.2, "mec": PAPER, "mfc": PAPER, "ls": "none"},
    BLOCKED: {"marker": "x", "ms": 4, "mec": COLOURS[RDMA_FULL], "mew": 1.3, "ls": "none"},
}
"""The small marker, by verdict, that is drawn inside a bound's marker when a run confirmed the bound."""


def draw(
    points: Sequence[Point], nic: NicCache, delays: Mapping[str, Mapping[str, int]] = MappingProxyType({})
) -> dict[str, Figure]:
    """Return the charts by name: ``tolerance``, ``cost`` and, if ``delays`` (`Tradeoff.delays`) is given, ``speed``."""
    import matplotlib

    with matplotlib.rc_context(STYLE):
        figures = {"tolerance": _tolerance(points, nic), "cost": _cost(points, nic)}
        if delays:
            figures["speed"] = _speed(points, delays)
        # Compute the layout once and freeze it, so that every export of a figure looks the same.
        for figure in figures.values():
            figure.draw_without_rendering()
            figure.set_layout_engine("none")
    return figures


def _tolerance(points: Sequence[Point], nic: NicCache) -> Figure:
    from matplotlib.figure import Figure
    from matplotlib.legend_handler import HandlerTuple
    from matplotlib.ticker import FixedLocator, NullLocator, PercentFormatter

    figure = Figure(figsize=(9.6, 5.4), layout="constrained")
    axes = figure.subplots()
    right = 2.0 * max(point.connections_per_nic for point in points)
    axes.set_xscale("symlog", linthresh=2, linscale=0.55)
    axes.set_xlim(-0.45, right)
    if 0 < nic.entries < right:
        axes.axvspan(nic.entries, right, color=SHADE, zorder=0)
        axes.text(
            nic.entries, 0.015, f"  more connections than\n  the {nic.entries:,} that the\n  modelled NIC caches",
            transform=axes.get_xaxis_transform(), color=QUIET, fontsize=8, va="bottom",
        )  # fmt: skip
    styles = _marker_styles(points)
    for n, style in styles.items():
        of_this_size = [point for point in points if point.processes == n]
        _shade(axes, [point for point in of_this_size if point.system == RDMA_SCALE], style["mec"])
        for point in of_this_size:
            _mark(axes, point, style)
    _name(axes, points)
    ticks = sorted({point.connections_per_nic for point in points})
    axes.xaxis.set_major_locator(FixedLocator(ticks))
    axes.xaxis.set_minor_locator(NullLocator())
    axes.set_xticklabels([f"{tick:,}" for tick in ticks])
    axes.yaxis.set_major_formatter(PercentFormatter(1, decimals=0))
    axes.set_ylim(min(0.45, *(point.share - 0.05 for point in points)), 1.04)
    axes.grid(axis="y")
    axes.set_xlabel("connections per NIC, logarithmic from 2 on")
    axes.set_ylabel("crashes f of n processes that consensus survives: f/n")
    axes.set_title("Tolerance against connections")
    handles, labels = zip(*_legend(styles), strict=True)
    figure.legend(
        handles,
        labels,
        loc="outside right upper",
        fontsize=8.5,
        labelspacing=0.9,
        handler_map={tuple: HandlerTuple(ndivide=1)},
    )
    return figure


def _speed(points: Sequence[Point], delays: Mapping[str, Mapping[str, int]]) -> Figure:
    """Plot tolerance against round trips for the largest n. Each marker is labelled with its connections per NIC."""
    from matplotlib.figure import Figure
    from matplotlib.ticker import PercentFormatter

    figure = Figure(figsize=(9.6, 4.4), layout="constrained")
    axes = figure.subplots()
    n = max(point.processes for point in points)
    slowest = max(counted for of_system in delays.values() for counted in of_system.values()) // 2
    for system, of_system in delays.items():
        for protocol, counted in of_system.items():
            trips = counted / 2
            for point in (point for point in points if (point.system, point.processes) == (system, n)):
                axes.plot(trips, point.share, MARKS[system], color=COLOURS[system], ms=7)
                count = point.connections_per_nic
                axes.annotate(
                    f"{protocol}, {count:,} connection{'' if count == 1 else 's'}", (trips, point.share),
                    xytext=(9, 0), textcoords="offset points", va="center", fontsize=8.5, color=COLOURS[system],
                    backgroundcolor=PAPER,
                )  # fmt: skip
    axes.set_xlim(0.8, slowest + 1)
    axes.set_xticks(range(1, slowest + 1))
    axes.yaxis.set_major_formatter(PercentFormatter(1, decimals=0))
    axes.grid(axis="y")
    axes.set_xlabel("round trips to the first decision, counted in the simulator")
    axes.set_ylabel("crashes survived: f/n")
    axes.set_title(f"Tolerance and speed of {n:,} processes")
    return figure


def _shade(axes: Axes, points: Sequence[Point], colour: Any) -> None:
    """Shade the unknown range for graphs of one size: from the certified tolerance to one below the best attack."""
    points = sorted(points, key=lambda point: point.degree)
    x = [point.connections_per_nic for point in points]
    low = [point.share for point in points]
    high = [((point.blocked or point.processes) - 1) / point.processes for point in points]
    axes.fill_between(x, low, high, color=colour, alpha=0.13, linewidth=0)
    axes.plot(x, low, color=colour, linewidth=1.2)
    axes.plot(x, high, color=colour, linewidth=0.9, linestyle=(0, (4, 2.5)))


def _mark(axes: Axes, point: Point, style: dict[str, Any]) -> None:
    styles: dict[str, Any] = style | {"marker": MARKS[point.system]}
    x, n = point.connections_per_nic, point.processes
    axes.plot(x, point.share, mfc=style["mec"], zorder=4, **styles)
    if point.blocked is not None:
        axes.plot(x, point.blocked / n, mfc=PAPER, zorder=5, **styles)
    for run, held in ((point.inside, DECIDED), (point.beyond, BLOCKED)):
        if run is not None and run.verdict == held:
            axes.plot(x, run.crashed / n, **RUNS[held], zorder=6)


def _name(axes: Axes, points: Sequence[Point]) -> None:
    """Label each system's markers with the name that the talk uses for it."""
    for system, offset, align in (
        (MESSAGE_PASSING, (12, -3), "left"),
        (RDMA_SCALE, (14, -10), "left"),
        (RDMA_FULL, (8, -19), "right"),
    ):
        marks = [(point.connections_per_nic, -point.share) for point in points if point.system == system]
        if not marks:
            continue
        x, below = max(marks)
        axes.annotate(
            system, (x, -below), xytext=offset, textcoords="offset points", ha=align, color=COLOURS[system],
            fontweight="bold", zorder=7,
        )  # fmt: skip


def _marker_styles(points: Sequence[Point]) -> dict[int, dict[str, Any]]:
    """Return the marker style for each n. Larger n is darker and smaller, so overlapping markers appear as rings."""
    from matplotlib.colors import LinearSegmentedColormap

    sizes = sorted({point.processes for point in points})
    blues = LinearSegmentedColormap.from_list("n", [LIGHTEST, COLOURS[RDMA_SCALE], DARKEST])
    shares = {n: (number + 0.5) / len(sizes) for number, n in enumerate(sizes)}
    return {n: {"mec": blues(share), "ms": 10 - 5 * share, "mew": 1.3, "ls": "none"} for n, share in shares.items()}


def _legend(styles: dict[int, dict[str, Any]]) -> list[tuple[Any, str]]:
    from matplotlib.lines import Line2D
    from matplotlib.patches import Patch

    def mark(label: str, *layers: dict[str, Any]) -> tuple[Any, str]:
        usual: dict[str, Any] = {"ls": "none", "marker": "o", "ms": 7, "mec": INK, "mew": 1.3}
        return tuple(Line2D([], [], **usual | layer) for layer in layers), label

    return [
        mark("any such crashes survived:\nexact or certified", {"mfc": INK}),
        mark("blocked by the best\nattack that was found", {"mfc": PAPER}),
        (Patch(facecolor=COLOURS[RDMA_SCALE], alpha=0.2), "not known"),
        mark("HBO run with the worst\nsurvivors known: decided", {"mfc": INK}, RUNS[DECIDED]),
        mark("HBO run with the survivors\nof the attack: blocked", {"mfc": PAPER}, RUNS[BLOCKED]),
        *(mark(f"n = {n:,}", style | {"mfc": style["mec"]}) for n, style in styles.items()),
    ]


def _cost(points: Sequence[Point], nic: NicCache) -> Figure:
    from matplotlib.figure import Figure
    from matplotlib.ticker import FuncFormatter

    figure = Figure(figsize=(9.6, 4.4), layout="constrained")
    per_operation, per_round = figure.subplots(1, 2)
    degrees = sorted({point.degree for point in points if point.system == RDMA_SCALE})
    smallest, largest = min(point.processes for point in points), max(point.processes for point in points)
    x = _sample_sizes(smallest, max(largest, 10 * smallest, 10 * nic.entries), nic.entries + 1)

    per_operation.set_title("An operation on a memory")
    per_operation.set_ylabel("expected cost")
    _line(per_operation, x, [nic.operation_ns(n - 1) for n in x], RDMA_FULL, "RDMA Full")
    if degrees:
        shown = 16 if 16 in degrees else degrees[-1]
        _line(
            per_operation, x, [nic.operation_ns(shown)] * len(x), RDMA_SCALE, f"RDMA Scale,\ndegree {shown}", above=True
        )
    _line(
        per_operation,
        x,
        [nic.operation_ns(0)] * len(x),
        MESSAGE_PASSING,
        "a message\nand its response",
        dashed=True,
        above=False,
    )
    per_operation.set_ylim(0, (nic.hit_ns + nic.miss_ns) / 1e9 * 1.1)

    per_round.set_title("A process's operations in one HBO round")
    per_round.set_ylabel("total cost, run sequentially")
    per_round.set_yscale("log")
    _line(per_round, x, [round_ns(nic, n - 1) for n in x], RDMA_FULL, "RDMA Full")
    for degree in degrees:
        _line(per_round, x, [round_ns(nic, degree)] * len(x), RDMA_SCALE, f"degree {degree}")
    for axes in (per_operation, per_round):
        axes.set_xscale("log")
        axes.xaxis.set_major_formatter(FuncFormatter(lambda n, _: f"{n:,.0f}"))
        axes.yaxis.set_major_formatter(FuncFormatter(lambda cost, _: seconds(cost)))
        axes.set_xlim(x[0], x[-1])
        axes.set_xlabel("processes n")
        axes.grid(axis="y")
    figure.supxlabel(
        f"Modelled, not measured: a NIC that caches {nic.entries:,} connection states, {nic.hit_ns:,.0f} ns per "
        f"operation, {nic.miss_ns:,.0f} ns more for a cache miss.",
        fontsize=8.5, color=QUIET, x=0.01, ha="left",
    )  # fmt: skip
    return figure


def _line(
    axes: Axes,
    sizes: Sequence[int],
    nanoseconds: Sequence[float],
    system: str,
    label: str,
    *,
    dashed: bool = False,
    above: bool | None = None,
) -> None:
    """Plot a cost line and label its right end: above it if ``above`` is True, below if False, level if None."""
    cost = [each / 1e9 for each in nanoseconds]
    axes.plot(sizes, cost, color=COLOURS[system], linewidth=1.8, linestyle=(0, (3, 3)) if dashed else "solid")
    axes.annotate(
        label, (sizes[-1], cost[-1]), xytext=(6, 0), textcoords="offset points", color=COLOURS[system], fontsize=9,
        va="center" if above is None else "bottom" if above else "top",
    )  # fmt: skip


def _sample_sizes(smallest: int, largest: int, corner: int) -> list[int]:
    """Return log-spaced process counts for a smooth line. Include ``corner``, where the cost model has a kink."""
    import numpy as np

    every = {int(n) for n in np.geomspace(smallest, largest, 120).round()}
    return sorted(every | ({corner} if smallest < corner < largest else set()))
