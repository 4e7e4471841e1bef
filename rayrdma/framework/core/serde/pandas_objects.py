"""Copies and hashes pandas objects by their content.

pandas lets objects share arrays, and copies an array when one of them writes to it. A pickle keeps some of that sharing
but not the record of it, so a write to one copy would change another. So each object is pickled from a deep copy.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable
from functools import cache
from gc import get_referents
from typing import Any


def is_frame(kind: type) -> bool:
    """Return whether a type is ``DataFrame`` or ``Series``."""
    pandas = sys.modules.get("pandas")
    return kind is getattr(pandas, "DataFrame", None) or kind is getattr(pandas, "Series", None)


@cache
def is_pandas(kind: type) -> bool:
    """Return whether a type is defined by pandas."""
    return str(kind.__module__).partition(".")[0] == "pandas"


def pandas_content(part: Any) -> list[Any] | None:
    """Return what a digest covers of a frame, a series or an index, without caches and layout; otherwise None."""
    pandas = sys.modules["pandas"]
    if isinstance(part, pandas.Index) and not isinstance(part, pandas.MultiIndex | pandas.RangeIndex):
        return [type(part), part.name, part.array.copy()]
    if not is_frame(type(part)):
        return None
    names, columns = (part.name, [part]) if part.ndim == 1 else (part.columns, [each for _, each in part.items()])
    return [names, part.index, dict(part.attrs), *(column.array.copy() for column in columns)]


def arrays_inside(pandas_objects: Iterable[Any], with_indexes: bool = True) -> dict[int, Any]:
    """Return the NumPy arrays that pandas objects consist of, by id."""
    parts = [*pandas_objects]
    seen = {*map(id, parts)}
    for part in parts:  # the loop appends to the list
        kind: type = type(part)
        is_skipped = not with_indexes and isinstance(part, sys.modules["pandas"].Index)
        if (kind in (dict, list, tuple) or is_pandas(kind)) and not is_skipped:
            inner = {id(each): each for each in get_referents(part) if id(each) not in seen}
            seen.update(inner)
            parts += inner.values()
    return {id(part): part for part in parts if isinstance(part, sys.modules["numpy"].ndarray)}
