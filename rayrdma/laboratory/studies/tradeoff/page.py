"""Render the results of `rayrdma tradeoff` as a self-contained HTML page."""

from __future__ import annotations

from typing import TYPE_CHECKING

from rayrdma.laboratory.results.html import Cell, figure, grid, page, reproduction_section, verdict_paragraph
from rayrdma.laboratory.results.plots import DARK_MODE_STYLE, inline
from rayrdma.laboratory.results.quantities import seconds
from rayrdma.laboratory.results.result import BLOCKED, DECIDED

from .points import RDMA_SCALE, Point, Run, Tradeoff, percent

if TYPE_CHECKING:
    from collections.abc import Mapping

    from matplotlib.figure import Figure

TITLE = "Fault tolerance against connections"
MORE_STYLE = (
    DARK_MODE_STYLE
    + """
.figures td:first-child { white-space: nowrap; } .figures td:last-child { min-width: 0; }
.figures th, .figures td { padding-right: 0.9rem; }
"""
)


def render(tradeoff: Tradeoff, figures: Mapping[str, Figure]) -> str:
    """Return the complete HTML page, with ``figures`` embedded as SVG."""
    sections = [
        _head(tradeoff),
        "<h2>Crashes tolerated</h2>",
        _tolerance(tradeoff, figures),
        "<h2>Time to a decision</h2>",
        figure(
            inline(figures["speed"], "speed", "Tolerance against round trips to the first decision"),
            "On the same graph, m&amp;m Paxos (not in the talk) tolerates the same crashes as Hybrid Ben-Or and "
            "decides in one round trip, but it needs a leader. Hybrid Ben-Or is leaderless, and takes three round "
            "trips if all inputs are equal.",
        ),
        "<h2>What connections cost</h2>",
        figure(
            inline(figures["cost"], "cost", "Modelled cost of operations against the number of processes"),
            "Modelled, not measured on an RDMA device. A NIC caches some connection states and fetches the others over "
            "PCIe, and operations are spread evenly over the connections. Message passing needs no connections and no "
            "memory operations, but tolerates the crash of only a minority.",
        ),
        "<h2>Every graph</h2>",
        _rows(tradeoff),
        "<h2>Reproduce these results</h2>",
        _reproduce_section(tradeoff),
    ]
    return page(TITLE, sections, MORE_STYLE)


def _head(tradeoff: Tradeoff) -> str:
    runs = [run for point in tradeoff.points for run in (point.inside, point.beyond) if run is not None]
    verdict = (
        f"All {len(runs)} runs of Hybrid Ben-Or (HBO) matched the bounds."
        if tradeoff.holds
        else "A run of Hybrid Ben-Or (HBO) did not match its bound: see below."
    )
    return (
        f"<header><h1>{TITLE}</h1>"
        '<p class="lead">A NIC can cache only a limited number of connections. With all-to-all connections, consensus '
        "needs just one survivor; with none, it needs a majority. In between, a low-degree expander graph keeps most "
        "of the tolerance, and its degree does not grow with the number of processes.</p>"
        f"{verdict_paragraph(verdict, tradeoff.holds)}</header>"
    )


def _tolerance(tradeoff: Tradeoff, figures: Mapping[str, Figure]) -> str:
    caption = (
        "Filled markers: any set of this many crashes is tolerated. Hollow markers: a known attack blocks with this "
        "many. The range in between is unknown."
    )
    expanders = [point for point in tradeoff.points if point.system == RDMA_SCALE]
    if expanders:
        largest = max(expanders, key=lambda point: (point.processes, point.degree))
        n = largest.processes
        caption += (
            f" For example, {n:,} processes with {largest.connections_per_nic} connections each still decide after any "
            f"{largest.tolerated:,} crashes ({percent(largest.share)}). The complete graph tolerates "
            f"{n - 1:,} crashes, but needs {n - 1:,} connections each."
        )
    return figure(inline(figures["tolerance"], "tolerance", "Tolerance against connections per NIC"), caption)


def _rows(tradeoff: Tradeoff) -> str:
    heads = [
        "", ">connections per NIC", ">in all", ">permission entries", ">survived", ">f/n", "known as", ">blocked at",
        ">inside: represented", ">beyond: represented", ">operation", ">round",
    ]  # fmt: skip
    rows: list[list[Cell] | str] = []
    for n in tradeoff.processes:
        rows.append(f"n = {n:,}")
        rows.extend(_row(point) for point in tradeoff.points if point.processes == n)
    return (
        "<p>Each host runs one process. The NIC of a memory's owner holds one permission entry per region and user, "
        "including the owner; HBO has one region. Survived: any set of this many crashes is tolerated; the figure is "
        "exact or a certified lower bound. Blocked at: the fewest crashes in a known attack. Inside: an HBO run with "
        "the tolerated number of crashes and the worst survivors found. Beyond: an HBO run under the attack. To "
        "decide, the survivors must represent a majority. Operation and round are modelled times, for one operation "
        f"and for all of a process's operations in a round, run sequentially.</p>{grid(heads, rows)}"
    )


def _row(point: Point) -> list[Cell]:
    return [
        point.name,
        f"{point.connections_per_nic:,}",
        f"{point.connections:,}",
        f"{point.permissions_per_nic:,}",
        f"{point.tolerated:,}",
        percent(point.share),
        point.kind,
        "-" if point.blocked is None else f"{point.blocked:,}",
        _run(point.inside, DECIDED),
        _run(point.beyond, BLOCKED),
        seconds(point.operation_ns / 1e9),
        seconds(point.round_ns / 1e9) if point.round_ns else "-",
    ]


def _run(run: Run | None, expected: str) -> Cell:
    return "-" if run is None else (f"{run.verdict}: {run.represented:,}", run.verdict == expected)


def _reproduce_section(tradeoff: Tradeoff) -> str:
    nic = tradeoff.nic
    command = (
        f"rayrdma tradeoff --processes {','.join(map(str, tradeoff.processes))} "
        f"--degrees {','.join(map(str, tradeoff.degrees))} --seed {tradeoff.seed} "
        f"--nic-cache-entries {nic.entries} --nic-hit-ns {nic.hit_ns:g} --nic-miss-ns {nic.miss_ns:g}"
    )
    return (
        "<p>The same rows are in tradeoff.csv and tradeoff.parquet next to this page, along with the charts as "
        f".png and .svg files.</p>"
        f"{reproduction_section(command, tradeoff.machine, tradeoff.elapsed, tradeoff.versions)}"
    )
