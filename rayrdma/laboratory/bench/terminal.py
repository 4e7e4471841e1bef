"""Print benchmark results as tables in a terminal."""

from __future__ import annotations

from collections.abc import Sequence

from rich.console import Console

from rayrdma.terminal import grid

from .figures import Bench, Figure


def show_bench(console: Console, bench: Bench) -> None:
    """Print all measurements in one table, each with its ratio to its baseline, followed by the software versions."""
    show_figures(console, "measured", bench.figures)
    show_versions(console, bench)


def show_versions(console: Console, bench: Bench) -> None:
    """Print the versions of the software that the benchmark ran with."""
    console.print(", ".join(f"{name} {version}" for name, version in bench.versions.items()), soft_wrap=True)


def show_figures(console: Console, what: str, figures: Sequence[Figure]) -> None:
    """Print ``figures`` as a table. ``what`` is the heading of the column of names."""
    rates = any(each.a_second is not None for each in figures)
    table = grid(what, ">p50", ">p99", "", *([">per second"] if rates else []), "against")
    for each in figures:
        against = ""
        if each.bare is not None and each.ratio is not None and each.bare_p50 is not None:
            against = f"{each.ratio:,.2f} x {each.bare} ({_amount(each.bare_p50)})"
            if each.faster:
                against = f"{each.ratio:,.0f} times faster than {each.bare} ({each.bare_p50:,.0f})"
        p99, rate = ("" if one is None else _amount(one) for one in (each.p99, each.a_second))
        table.add_row(each.name, _amount(each.p50), p99, each.unit, *([rate] if rates else []), against)
    console.print(table, "")


def _amount(value: float) -> str:
    return f"{value:,.0f}" if value >= 1000 else f"{value:,.2f}"
