"""Print the results of `rayrdma tradeoff`."""

from __future__ import annotations

from rich.console import Console
from rich.text import Text

from rayrdma.laboratory.results.folder import full_path
from rayrdma.laboratory.results.quantities import seconds
from rayrdma.laboratory.results.result import BLOCKED, DECIDED
from rayrdma.terminal import grid

from .points import Point, Run, Tradeoff, percent

HEADS = (
    "graph", ">connections", ">survived", ">f/n", "", ">blocked at", "HBO inside", "beyond", ">operation",
)  # fmt: skip


def show(console: Console, tradeoff: Tradeoff) -> None:
    """Print one row per graph, a legend, the overall verdict and the path of the HTML report."""
    table = grid(*HEADS)
    for n in tradeoff.processes:
        of_this_size = [point for point in tradeoff.points if point.processes == n]
        table.add_row(Text(f"n = {n:,}", "bold"))
        for point in of_this_size:
            table.add_row(*_row(point), end_section=point is of_this_size[-1])
    console.print(table, "")
    nic = tradeoff.nic
    console.print(
        "connections: per NIC; survived: any set of this many crashes; blocked at: fewest crashes in a known attack; "
        f"operation: modelled for a NIC that caches {nic.entries:,} connection states, "
        f"{nic.hit_ns:,.0f} ns per operation, {nic.miss_ns:,.0f} ns more for a miss",
        style="dim",
    )
    if tradeoff.holds:
        console.print("every run of Hybrid Ben-Or (HBO) matched the bounds", style="bold green")
    else:
        console.print("a run of Hybrid Ben-Or (HBO) did not match its bound", style="bold red")
    console.print(f"took {seconds(tradeoff.elapsed)}; seed {tradeoff.seed}")
    if tradeoff.folder is not None:
        page = full_path(tradeoff.folder, "tradeoff.html")
        console.print(f"page {page} (raw data in tradeoff.csv and .parquet)", soft_wrap=True)


def _row(point: Point) -> list[str | Text]:
    return [
        point.name,
        f"{point.connections_per_nic:,}",
        f"{point.tolerated:,}",
        percent(point.share),
        point.kind,
        "never" if point.blocked is None else f"{point.blocked:,}",
        _run(point.inside, DECIDED),
        _run(point.beyond, BLOCKED),
        seconds(point.operation_ns / 1e9),
    ]


def _run(run: Run | None, expected: str) -> Text:
    if run is None:
        return Text("-", "dim")
    return Text(run.verdict, "green" if run.verdict == expected else "bold red")
