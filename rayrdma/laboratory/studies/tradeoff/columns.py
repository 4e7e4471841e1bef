"""Export the results for further analysis, as readable CSV and as typed Parquet."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

from .points import Point, Run


def flat(point: Point) -> dict[str, Any]:
    """Flatten a point into one row. The fields of its two runs get a prefix, as in ``inside_crashed``."""
    row = msgspec.structs.asdict(point)
    for side in ("inside", "beyond"):
        run = row.pop(side)
        row |= {f"{side}_{field}": getattr(run, field, None) for field in Run.__struct_fields__}
    return row


def encode_columns(points: Sequence[Point]) -> dict[str, bytes]:
    """Return the contents of ``tradeoff.csv`` and ``tradeoff.parquet``, keyed by file name."""
    import pyarrow as pa
    from pyarrow import csv, parquet

    schema = pa.schema([*_fields(pa, Point, ""), *_fields(pa, Run, "inside_"), *_fields(pa, Run, "beyond_")])
    table = pa.Table.from_pylist([flat(point) for point in points], schema)
    text, binary = pa.BufferOutputStream(), pa.BufferOutputStream()
    csv.write_csv(table, text)
    parquet.write_table(table, binary)
    return {
        "tradeoff.csv": text.getvalue().to_pybytes(),
        "tradeoff.parquet": binary.getvalue().to_pybytes(),
    }


def _fields(pa: Any, struct: type[msgspec.Struct], prefix: str) -> list[Any]:
    """Return Arrow fields for a struct's scalar fields. Explicit types keep an all-null column from losing its type."""
    types = {int: pa.int64(), float: pa.float64(), str: pa.string(), int | None: pa.int64()}
    fields = msgspec.structs.fields(struct)
    return [pa.field(f"{prefix}{field.name}", types[field.type]) for field in fields if field.type in types]
