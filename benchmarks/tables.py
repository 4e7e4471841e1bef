"""Formats measurements as the Markdown tables that each benchmark prints, and reads them back for `page`."""

from __future__ import annotations

import re
import statistics
from collections.abc import Iterable, Sequence
from itertools import zip_longest

from rayrdma.laboratory.bench.figures import Figure

RATIO, LONGEST = "Mean ÷ plain actor's", "Longest, ms"


def amount(value: float) -> str:
    """Return a number with at most three significant digits, and at most two decimals."""
    rounded = float(f"{value:.3g}")
    decimals = 0 if abs(rounded) >= 10 else 1 if abs(rounded) >= 2 else 2
    return f"{rounded:,.{decimals}f}"


def number(text: str) -> float:
    """Return the value of an `amount`."""
    return float(text.replace(",", ""))


def pair(ours: float, plain: float) -> str:
    """Return a cell with the replicated actor's figure, and then the plain actor's."""
    return f"{amount(ours)} / {amount(plain)}"


def quartiles(samples: Iterable[float], scale: float = 1.0) -> str:
    """Return the median of the samples, followed by their lower and upper quartile."""
    low, median, high = (amount(each * scale) for each in statistics.quantiles(samples, method="inclusive"))
    return f"{median} ({low}-{high})"


def spread(figure: Figure) -> str:
    """Return `quartiles` for a figure that has them."""
    return f"{amount(figure.p50)} ({amount(figure.p25)}-{amount(figure.p75)})"


def label(name: str) -> str:
    """Return the name of a figure as the head of a row."""
    text = re.sub(r"^an? ", "", name)
    return text if text.startswith("etcd") else text[0].upper() + text[1:]


def line(row: Sequence[str | float]) -> str:
    """Return one row of a table. Numbers are formatted by `amount`."""
    cells = (cell if isinstance(cell, str) else amount(cell) for cell in row)
    return f"| {' | '.join(cells)} |"


def table(header: Sequence[str], rows: Iterable[Sequence[str | float]]) -> str:
    """Return a table with a `line` for each row."""
    return "\n".join(map(line, (header, ["---"] * len(header), *rows)))


def merge(output: str) -> str:
    """Return the tables in some output, without the lines that Ray adds. Tables with the same header become one."""
    lines = [text for text in output.splitlines() if text.startswith("|")]
    bodies: dict[str, list[str]] = {}
    for text, following in zip_longest(lines, lines[1:], fillvalue=""):
        if following.startswith("| --- "):
            body = bodies.setdefault(f"{text}\n{following}", [])
        elif not text.startswith("| --- "):
            body.append(text)
    return "\n\n".join("\n".join((header, *body)) for header, body in bodies.items())


def rows_of(text: str) -> list[dict[str, str]]:
    """Return the rows of a `table`, each with its cells by their column's header."""
    header, _, *rows = ([cell.strip() for cell in row.split("|")[1:-1]] for row in text.splitlines())
    return [dict(zip(header, row, strict=True)) for row in rows]
