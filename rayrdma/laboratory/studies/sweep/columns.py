"""The columns of ``results.csv``: those of every sweep, and one for each axis, metric and summary of a sample.

A column's name tells what it holds, so the table needs no other file in order to be read again.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence
from typing import Any

import msgspec

from .rows import Row, split_values
from .table import Layout, on_one_line

STATISTICS = "count", "mean", "p50", "p99", "max"
"""The summaries of a sample. The column of each is named as in ``latency.p99``."""
AXIS_PREFIX, METRIC_PREFIX, SAMPLE_PREFIX = "vary_", "metric_", "sample_"
"""What an axis, a metric or a sample has in front of its name if that would be taken for another column."""
DURATION = "duration"
"""The only axis that is also a column of every sweep, with the same meaning."""
_FIELDS = Row.__struct_fields__
_OF_VERSION_1 = _FIELDS[: _FIELDS.index("vary")]
_OPTIONAL = _FIELDS[_FIELDS.index("vary") : _FIELDS.index("numbers")]
"""A table has these only if one of its rows needs them, so a sweep that uses none can continue in an older release."""


def axis_column(name: str) -> str:
    """Return the column of an axis."""
    is_taken = name in _FIELDS or name.startswith((AXIS_PREFIX, METRIC_PREFIX)) or _is_summary(name)
    return AXIS_PREFIX + name if is_taken and name != DURATION else name


def metric_column(name: str, axes: Collection[str]) -> str:
    """Return the column of a metric, in a sweep with these axes."""
    name = on_one_line(name)
    is_taken = name in _FIELDS or name in axes or name.startswith((AXIS_PREFIX, METRIC_PREFIX))
    return METRIC_PREFIX + name if is_taken or not name or _is_summary(name) else name


def summary_column(sample: str, statistic: str) -> str:
    """Return the column of one of a sample's `STATISTICS`."""
    name = on_one_line(sample)
    prefix = SAMPLE_PREFIX if name.startswith((AXIS_PREFIX, METRIC_PREFIX, SAMPLE_PREFIX)) else ""
    return f"{prefix}{name}.{statistic}"


def metrics_of(row: Row) -> dict[str, float | None]:
    """Return a row's metrics by their own names."""
    return {column.removeprefix(METRIC_PREFIX): value for column, value in row.numbers if not _is_summary(column)}


def samples_of(row: Row) -> list[str]:
    """Return the names of a row's samples."""
    counts = (column for column, _ in row.numbers if _is_summary(column) and column.endswith(".count"))
    return [column.removesuffix(".count").removeprefix(SAMPLE_PREFIX) for column in counts]


def as_number(text: str) -> float | None:
    """Return the number that a value of an axis stands for, or None if it is text, as ``007`` and ``inf`` are."""
    try:
        number: float = msgspec.json.decode(text, type=int | float)
    except ValueError:
        return None
    return number if format_number(number) == text else None


def format_number(number: float) -> str:
    """Return the shortest text of a number that loses no digit. A whole number has no decimal point."""
    return str(int(number)) if isinstance(number, int) or (number.is_integer() and abs(number) < 1e15) else repr(number)


def _is_summary(column: str) -> bool:
    _, dot, statistic = column.rpartition(".")
    return bool(dot) and statistic in STATISTICS and not column.startswith(METRIC_PREFIX)


def _axis_cells(vary: str) -> dict[str, Any]:
    values = split_values(vary).items()
    return {axis_column(name): text if (number := as_number(text)) is None else number for name, text in values}


class RowLayout(Layout[Row]):
    """Gives each axis and each number of a row its own column. The axes' columns only repeat what ``vary`` says."""

    def __init__(self) -> None:
        super().__init__(Row)
        self.required = _OF_VERSION_1

    def columns(self, rows: Sequence[Row]) -> Sequence[str]:
        axes = sorted({column for vary in {row.vary for row in rows} for column in _axis_cells(vary)})
        numbers = sorted({column for row in rows for column, _ in row.numbers}, key=lambda n: (_is_summary(n), n))
        optional = [name for name in _OPTIONAL if any(getattr(row, name) not in ("", None) for row in rows)]
        engine, crashed = map(_OF_VERSION_1.index, ("engine", "crashed"))
        # The user's own columns come early, where a spreadsheet shows them.
        ordered = *_OF_VERSION_1[:engine], *axes, *_OF_VERSION_1[engine:crashed], *numbers, *_OF_VERSION_1[crashed:]
        return [*dict.fromkeys((*ordered, *optional))]

    def cells(self, row: Row) -> dict[str, Any]:
        # NaN, unlike an empty cell, keeps the column of a metric that no run has a value for.
        numbers = {column: math.nan if value is None else value for column, value in row.numbers}
        return _axis_cells(row.vary) | super().cells(row) | numbers

    def row(self, cells: Mapping[str, str]) -> Row:
        fields = {name: cell for name, cell in cells.items() if name in _FIELDS}
        axes = _axis_cells(cells.get("vary", ""))
        others = sorted(name for name in cells if name not in fields and name not in axes)
        numbers = tuple((name, number_cell(float(cells[name]))) for name in others)
        return msgspec.structs.replace(super().row(fields), numbers=numbers)


def number_cell(value: float | None) -> float | None:
    """Return a number as a row holds it, which is the same before it is saved and after it is read again."""
    if value is None or math.isnan(value):
        return None
    return int(value) if float(value).is_integer() and abs(value) < 1e15 else float(value)
