"""Prints the summary of a sweep."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from pathlib import Path

from rich.console import Console

from rayrdma.laboratory.faults.listing import list_briefly
from rayrdma.laboratory.results.quantities import format_count
from rayrdma.terminal import show_facts

from .api import SweepResult
from .rows import LOST


def show_sweep(console: Console, result: SweepResult) -> None:
    """Print the verdicts, one reason for each kind of problem, and where the files are."""
    colour = {0: "green", 1: "red"}.get(result.exit_code, "yellow")
    title = f"{format_count(result.runs, 'run')}, {result.new_runs} of them new"
    show_facts(console, "sweep", (title, f"bold {colour}"), _facts(result))
    if result.replay is not None:  # never wrapped, so that it can be pasted
        console.print(f"see the violation with: rayrdma replay {shlex.quote(result.replay)} --trace", soft_wrap=True)


def _facts(result: SweepResult) -> Iterator[tuple[str, str]]:
    yield "verdicts", ", ".join(f"{count} {verdict}" for verdict, count in result.verdicts.items())
    for verdict, reason in result.problems.items():
        example = "for example, " if result.verdicts[verdict] > 1 else ""
        remedy = "; the same command runs the lost points again" if verdict == LOST else ""
        yield verdict, f"{example}{reason}{remedy}"
    if result.retries:
        yield "retries", f"{format_count(result.retries, 'run')} started again after a worker or a node had failed"
    if result.untested:
        yield "untested", f"{list_briefly(result.untested, '; ')}; choose other values, or earlier faults"
    yield "table", shlex.quote(result.table)
    yield "page", shlex.quote(result.page)
    if names := dict.fromkeys(Path(figure).stem for figure in result.figures):
        yield "figures", f"{', '.join(names)}, as .svg and .pdf beside the page"
