"""Find the weights of edges: among their attributes, or in a table that may be something else with the same shape."""

from __future__ import annotations

import re
import warnings
from collections.abc import Mapping
from functools import lru_cache
from pathlib import Path
from typing import Any

from rayrdma.model.errors import UsageError

Table = list[list[str]]
"""The cells of each line."""

MAX_COLUMNS = 4
"""Two endpoints, a weight and a timestamp, as in the files of SNAP and KONECT."""
FINITE_NUMBER = re.compile(r"[+-]?(\d+([.,]\d*)?|[.,]\d+)(e[+-]?\d+)?", re.IGNORECASE)
_NUMBER = re.compile(rf"{FINITE_NUMBER.pattern}|[+-]?(inf|nan)", re.IGNORECASE)
_ZERO = re.compile(r"[+-]?[0.,]+(e[+-]?\d+)?", re.IGNORECASE)
_ONE = re.compile(r"1([.,]0*)?(e[+-]?0+)?", re.IGNORECASE)
_REMEDY = "write a header such as 'source target weight' above the edges"
WEIGHT_NAMES = "latency", "delay", "weight"
"""The attributes or columns that hold an edge's weight. If it has several, the first of these counts."""
_WEIGHT_NAME = re.compile(rf"({'|'.join(WEIGHT_NAMES)})[ _]?[(\[]?([nuµμm]?s)?[)\]]?")


def weight_among(attributes: Mapping[Any, Any]) -> str:
    """Return an edge's weight as text, or "". A unit in the attribute's name, as in ``latency_us``, is appended."""
    if not attributes or (found := _weight_name(tuple(attributes))) is None:
        return ""
    name, unit = found
    weight = "" if attributes[name] is None else str(attributes[name]).strip()
    return weight + unit if FINITE_NUMBER.fullmatch(weight) else weight


@lru_cache(maxsize=64)
def _weight_name(names: tuple[Any, ...]) -> tuple[Any, str] | None:
    """Return the name that holds the weight, and its unit."""
    found = [(match, name) for name in names if (match := _WEIGHT_NAME.fullmatch(str(name).lower()))]
    if not found:
        return None
    match, name = min(found, key=lambda each: WEIGHT_NAMES.index(each[0][1]))
    return name, match[2] or ""


def is_zero(cell: str) -> bool:
    """Return whether ``cell`` is zero in any notation, such as ``-0``, ``0,0`` or ``0.000e+00``."""
    return bool(_ZERO.fullmatch(cell))


def has_weights(table: Table) -> bool:
    """Return whether every edge is followed by the same count of numbers. A line with one cell is a node."""
    widths = {len(cells) for cells in table} - {1}
    if len(widths) != 1 or not 2 < max(widths) <= MAX_COLUMNS:
        return False
    return all(_NUMBER.fullmatch(cell) for cells in table for cell in cells[2:])


def check_weights(table: Table, file: Path) -> None:
    """Reject a table that `has_weights` if another meaning is as likely, and warn if one is possible."""
    edges = [cells for cells in table if len(cells) > 1]
    if _is_matrix(table):
        raise UsageError(f"{file} may be an adjacency matrix; save it as .mtx, or {_REMEDY}")
    if table[0] == [table[0][0], table[0][0], str(len(table) - 1)]:  # rows, columns and entries
        raise UsageError(f"{file} may begin with the size of a matrix; remove that line, or {_REMEDY}")
    # The first column of an adjacency list has no repeats, and neither has a column of row numbers.
    if len({cells[0] for cells in edges}) == len(edges):
        if _is_adjacency_list(edges):
            raise UsageError(f"{file} may list the neighbours of each node; save it as .adjlist, or {_REMEDY}")
        third = {cells[2] for cells in edges}
        if len(third) > 1 and not third.isdisjoint(cells[1] for cells in edges):
            warnings.warn(
                f"column 3 of {file} is read as weights, although it contains node names; "
                "to choose the endpoints, write 'source' and 'target' above their columns",
                stacklevel=1,
            )
    if any(is_zero(cells[2]) for cells in edges):
        warnings.warn(f"lines of {file} with the weight 0 are read as edges; remove them if they are not", stacklevel=1)


def _is_matrix(table: Table) -> bool:
    """Return whether the table has only zeros and ones, or is a symmetric square of numbers."""
    if all(is_zero(cell) or _ONE.fullmatch(cell) for cells in table for cell in cells):
        return len(table) > 1
    return len(table) == len(table[0]) and table == [list(column) for column in zip(*table, strict=False)]


def _is_adjacency_list(table: Table) -> bool:
    """Return whether each line names different nodes, whose own lines name its first node in turn."""
    neighbours = {node: others for node, *others in table}
    return all(
        len({node, *others}) == len(others) + 1 and all(node in neighbours.get(other, ()) for other in others)
        for node, others in neighbours.items()
    )
