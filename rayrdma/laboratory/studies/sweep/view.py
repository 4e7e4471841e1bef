"""What the figures of a sweep's metrics and samples have in common: their runs, their dimensions and their captions."""

from __future__ import annotations

import hashlib
import math
import re
from collections import Counter
from collections.abc import Sequence

from rayrdma.laboratory.results.result import BLOCKED

from .captions import describe_conditions, describe_method, join_sentences
from .curves import crashed_share
from .dimensions import CRASHES, Arrangement, list_dimensions, series_dimension
from .grid import Grid
from .labels import Quantity, quantity_named
from .rows import SUCCESSES, Row

ENDED = *SUCCESSES, BLOCKED
MAX_NAMES = 24
"""Figures are drawn for this many metrics, and as many samples. The table has the others."""


class View:
    """The rows of a sweep that are neither invalid nor lost.

    Args:
        lost: the number of lost rows.
    Attributes:
        conditions: what every caption says about the links, the faults and the lost runs.
        ended: the runs that came to their end without a violation. The numbers of any other cover only a part of a run.
        dimensions: what the runs differ in, apart from the protocol and the topology, which ``series`` has.
        is_of_service: whether any protocol is a `Service`, whose numbers have known units.
    """

    def __init__(self, rows: Sequence[Row], grid: Grid, lost: int) -> None:
        self.rows = rows
        self.grid = grid
        left_out = f"Lost runs, which are left out: {lost:,}." if lost else ""
        self.conditions = join_sentences(describe_conditions(grid), left_out)
        self.ended = [row for row in rows if row.verdict in ENDED]
        self.is_of_service = any(protocol.is_service for protocol in grid.protocols.values())
        self.series = series_dimension(rows)
        dimensions = [*list_dimensions(rows, grid.axes, self.is_of_service)]
        self.dimensions = [each for each in dimensions if len(each.positions) > 1]
        fixed = (each for each in dimensions if len(each.positions) == 1 and (each.name != CRASHES or rows[0].fraction))
        self._constants = ", ".join(each.text_of(rows[0]) for each in fixed)
        self._has_rounded_crashes = any(not math.isclose(crashed_share(row), row.fraction) for row in rows)

    def quantity(self, name: str) -> Quantity:
        """Return the quantity of a metric or a sample."""
        return quantity_named(name, self.is_of_service)

    def caption(self, arrangement: Arrangement, *notes: str, counts_all: bool = False) -> str:
        """Return a figure's caption. Unless the figure ``counts_all`` runs, it says which are left out."""
        blocked = sum(row.verdict == BLOCKED for row in self.rows)
        whose = " ({})" if len(self.grid.protocols) > 1 else ""
        others = Counter((row.verdict, row.protocol) for row in self.rows if row.verdict not in ENDED)
        left_out = ", ".join(f"{count} {verdict}{whose.format(name)}" for (verdict, name), count in others.items())
        return join_sentences(
            describe_method(self.rows, arrangement.subject, self._constants),
            self.conditions,
            "Crashes are rounded to whole processes." if self._has_rounded_crashes else "",
            *notes,
            f"Blocked runs: {blocked}." if blocked and not counts_all else "",
            f"Runs left out: {left_out}." if left_out and not counts_all else "",
            "The panels are a selection." if arrangement.is_selection else "",
        )

    @property
    def has_spread(self) -> bool:
        """Whether any point has run with several seeds."""
        return any(row.seed for row in self.rows)


def file_name(kind: str, name: str) -> str:
    """Return the name of the files of a figure for a metric or a sample, whose own name may be any text."""
    plain = re.sub(r"[^a-z0-9_]+", "-", name.lower())[:60]
    return f"{kind}-{plain}" if plain == name else f"{kind}-{plain}-{hashlib.sha256(name.encode()).hexdigest()[:6]}"
