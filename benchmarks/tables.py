"""Formats measurements as the Markdown tables that each benchmark prints, and that `page` collects."""

from __future__ import annotations

import re
import statistics
from collections.abc import Iterable, Sequence

from rayrdma.laboratory.bench.figures import Figure


def amount(value: float) -> str:
    """Return a number with at most three significant digits, and at most two decimals."""
    rounded = float(f"{value:.3g}")
    decimals = 0 if abs(rounded) >= 10 else 1 if abs(rounded) >= 2 else 2
    return f"{rounded:,.{decimals}f}"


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
