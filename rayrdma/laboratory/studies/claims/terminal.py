"""Print the comparison table on one terminal screen, followed by any findings that contradict a claim."""

from __future__ import annotations

from rich.console import Console
from rich.table import Table as Grid
from rich.text import Text

from rayrdma.laboratory.results.folder import full_path
from rayrdma.laboratory.results.quantities import seconds
from rayrdma.laboratory.studies.tradeoff.points import RDMA_SCALE, Point, percent
from rayrdma.terminal import grid, print_indented

from .cells import MEASURED, Cell
from .table import Table, format_run_counts

BAR_WIDTH = 40
ROW_NAME_WIDTH = 24


def show_table(console: Console, table: Table) -> None:
    """Print the table, the tolerance chart, any failed findings, and the path of the detailed report."""
    console.print(draw_table(table), "")
    if table.points:
        console.print(_tolerance(table.points), "")
    for row in table.rows:
        for system, cell in zip(table.columns, row.cells, strict=True):
            for finding in cell.findings:
                if finding.holds is False:
                    what = f"{system.name}, {row.name.lower()}, {finding.what}: {finding.found}"
                    print_indented(console, Text("✗ ", "red"), what)
    for missing in table.untested:
        print_indented(console, Text("not measured: ", "yellow"), missing)
    if table.holds:
        console.print(Text(f"all measurements match the claims: {format_run_counts(table)}", "bold green"))
    else:
        console.print(Text("some measurements do not match the claims", "bold red"))
    schedules = f"up to {table.schedules:,} schedules per bound, seeds from {table.seed}"
    console.print(f"took {seconds(table.elapsed)}; {schedules}; --thorough runs more, and 100,000 processes")
    if table.folder is not None:
        console.print(f"details {full_path(table.folder, 'table.html')} (raw data in table.json)", soft_wrap=True)


def draw_table(table: Table) -> Grid:
    """Build the terminal table for the talk's rows. Each cell has the claim and, below it, the result so far."""
    result = grid("", *(system.name for system in table.columns))
    result.columns[0].max_width = ROW_NAME_WIDTH
    for column in result.columns[1:]:
        column.min_width = len("10,000-100,000")
    for row in table.rows:
        if not row.beyond:
            result.add_row(Text.assemble((row.name, "bold"), "\n", (row.measured, "dim")), *map(_cell, row.cells))
    return result


def _cell(cell: Cell) -> Text:
    if cell.status != MEASURED:
        return Text.assemble((cell.claim, "dim"), "\n", (cell.measured, "dim italic"))
    mark = {True: ("✓ ", "green"), False: ("✗ ", "bold red"), None: ("", "")}[cell.holds]
    return Text.assemble((cell.claim, "bold"), "\n", mark, cell.measured)


def _tolerance(points: list[Point]) -> Grid:
    """Build a bar chart with one bar per graph: the fraction of processes that may crash, in any combination."""
    title = f"Crashes that {points[0].processes} processes survive, by connections per NIC"
    grid = Grid(box=None, padding=(0, 1), pad_edge=False, title=title, title_justify="left", title_style="bold")
    for head in ("", "connections", "", "survived"):
        grid.add_column(head, justify="right" if head else "left", header_style="dim", no_wrap=True)
    for point in points:
        colour = "blue" if point.system == RDMA_SCALE else "dim"
        bar = Text("█" * round(point.share * BAR_WIDTH), colour)
        grid.add_row(point.system, str(point.connections_per_nic), bar, percent(point.share))
    return grid
