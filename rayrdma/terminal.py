"""The console, tables and lists of facts that all commands print."""

from __future__ import annotations

import sys
import textwrap
from collections.abc import Iterable

from rich import box
from rich.console import Console
from rich.table import Table
from rich.text import Text

REDIRECTED_WIDTH_COLUMNS = 120


def console() -> Console:
    """Return a console for standard output, with markup disabled. Redirected output is 120 columns wide."""
    width = None if sys.stdout.isatty() else REDIRECTED_WIDTH_COLUMNS
    return Console(width=width, highlight=False, soft_wrap=False, markup=False, emoji=False)


def grid(*heads: str) -> Table:
    """Return an empty table with these column heads. A head that starts with ``>`` right-aligns its column."""
    table = Table(box=box.SIMPLE_HEAD, padding=(0, 1), pad_edge=False, show_edge=False)
    for head in heads:
        table.add_column(head.removeprefix(">"), justify="right" if head[:1] == ">" else "left")
    return table


def show_facts(
    console: Console, name: str, verdict: tuple[str, str], facts: Iterable[tuple[str, str]], width: int = 12
) -> None:
    """Print a title line followed by one indented row per fact.

    Args:
        name: the title, such as a protocol's or an actor's name.
        verdict: the text to print after the title, and its Rich style. Empty text prints nothing.
        facts: (label, text) pairs.
        width: the width of the label column.
    """
    console.print(Text.assemble((name, "bold"), *(("  ", verdict) if verdict[0] else ())), soft_wrap=True)
    for what, text in facts:
        print_indented(console, Text(f"  {what:{width}}", "dim"), text)


def print_indented(console: Console, head: Text, what: str) -> None:
    """Print ``head`` followed by ``what``, wrapped with a hanging indent. Words and paths are never split."""
    width = max(1, console.width - len(head))
    wrap = textwrap.TextWrapper(width, break_on_hyphens=False, break_long_words=False).wrap
    lines = [part for line in what.split("\n") for part in wrap(line)] or [""]
    console.print(Text.assemble(head, f"\n{' ' * len(head)}".join(lines)), soft_wrap=True)
