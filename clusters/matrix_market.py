"""Parse an adjacency matrix in Matrix Market format with scipy, whose native parser runs in a worker process."""

from __future__ import annotations

import io
import re
import warnings
from functools import partial
from pathlib import Path

import numpy as np
import numpy.typing as npt

from rayrdma.model.errors import UsageError
from rayrdma.system.capacity import BYTES_PER_NODE, require_own_bytes

from .isolation import WorkerCrashed, call_isolated
from .parsed_graph import ParsedGraph

BANNER = re.compile(r"\s*%+ *MatrixMarket\b(.*)", re.IGNORECASE)
"""The first line. Some collections write it with a single '%'."""
_EXAMPLE = "%%MatrixMarket matrix coordinate pattern symmetric"
_COMMENT = re.compile(r"^[ \t]*%.*", re.MULTILINE)
_NOT_A_NUMBER = re.compile(r"(?<!\S)(?![+-]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][+-]?[0-9]+)?(?!\S))\S+")
_FRACTIONAL_COLUMN = re.compile(r"^ *+\S++ ++[+-]?[0-9]*+(?!\.0* *$)\S", re.MULTILINE)
"""Matches an entry whose column is not written as an integer, unless it is like ``2.0`` and no value follows."""
_DATA_LINE = re.compile(rb"\n *[^ \n]")


def read_matrix_market(text: str, file: Path) -> ParsedGraph:
    """Parse a square matrix. Nodes are numbered from 1, and every entry other than 0 is an edge."""
    try:
        n, entries, values, zeros = call_isolated(partial(_parse, _normalize(text, file), file))
    except WorkerCrashed as error:
        raise UsageError(f"scipy cannot read {file} ({error}); save the graph as an edge list") from error
    rows, columns = entries.T
    one_way = ~np.isin(columns * n + rows, rows * n + columns)
    if one_way.any():
        row, column = entries[one_way][0] + 1
        raise UsageError(
            f"the matrix in {file} is not symmetric: it has an entry at ({row}, {column}) and none at "
            f"({column}, {row}); connections go both ways, so add it, or write 'symmetric' in the first line"
        )
    if zeros:
        warnings.warn(f"{file} lists entries with the value 0, which are not read as edges", stacklevel=1)
    names = [str(node) for node in range(1, n + 1)]
    graph = ParsedGraph(file, dict(zip(names, names, strict=True)))
    is_listed = rows <= columns
    if values is not None:  # the two directions of an edge may have different weights
        order = np.argsort(keys := rows * n + columns)
        is_listed |= values != values[order[np.searchsorted(keys[order], columns * n + rows)]]
    weights = [""] * int(is_listed.sum()) if values is None else map(str, values[is_listed].tolist())
    for (row, column), weight in zip(entries[is_listed].tolist(), weights, strict=True):
        graph.edge(names[row], names[column], weight=weight)
    return graph


def _normalize(text: str, file: Path) -> bytes:
    """Rewrite the letter case and the separators as scipy expects them. Every line keeps its number."""
    banner = BANNER.match(text)
    if banner is None:
        raise UsageError(f"{file} has no Matrix Market banner; begin it with a line like {_EXAMPLE}")
    # In a matrix of integers, scipy would read 0.5 as 0.
    kind = re.sub("(unsigned-)?integer", "real", " ".join(re.findall(r"[\w-]+", banner[1].lower())))
    body = "\n" * banner[0].count("\n") + _COMMENT.sub("", text[banner.end() :])
    # The line of sizes has only integers, so a comma there is a separator. Otherwise commas are decimal commas.
    comma = " " if "," in body.lstrip().partition("\n")[0] else "."
    body = re.sub(r"[^\S\n]|;", " ", body).replace(",", comma)
    if wrong := _NOT_A_NUMBER.search(body):  # scipy would ignore whatever follows the first digits
        line = body.count("\n", 0, wrong.start()) + 1
        raise UsageError(f"line {line} of {file} has {wrong[0][:40]!r}; write only numbers, and '%' before a comment")
    if "coordinate" in kind and (wrong := _FRACTIONAL_COLUMN.search(body)):  # scipy would take ".0" as the value
        line = body.count("\n", 0, wrong.start()) + 1
        raise UsageError(f"line {line} of {file} has a column that is not an integer; write entries such as: 2 1 0.5")
    return f"%%MatrixMarket {kind}{body}\n".encode()


def _parse(content: bytes, file: Path) -> tuple[int, npt.NDArray[np.int64], npt.NDArray[np.float64] | None, int]:
    """Return the number of rows, the positions and values of the entries other than 0, and the number of listed zeros.

    The values are None unless they are real numbers.
    """
    from scipy.io import mminfo, mmread
    from scipy.sparse import coo_array

    try:
        n, width, count, layout, kind, symmetry = mminfo(io.BytesIO(content))
        if n != width:
            raise UsageError(
                f"the matrix in {file} is not square: it has {n:,} rows and {width:,} columns; "
                "save an adjacency matrix, with one row and one column for each node"
            )
        require_own_bytes(BYTES_PER_NODE * (n + count), f"the matrix in {file}")
        if layout == "array" and symmetry != "general":
            _check_triangle(content, n - 1 if symmetry == "skew-symmetric" else n, file)
        matrix = coo_array(mmread(io.BytesIO(content)))
    except UsageError:
        raise
    except (ValueError, OverflowError) as error:
        raise UsageError(f"{file} is not a valid Matrix Market file: {error} Export it again") from None
    is_edge = matrix.data != 0
    positions = np.column_stack([matrix.row, matrix.col]).astype(np.int64)[is_edge]
    return n, positions, matrix.data[is_edge] if kind == "real" else None, int((~is_edge).sum())


def _check_triangle(content: bytes, side: int, file: Path) -> None:
    """Reject a triangular array that has too few lines, because scipy would fill it with zeros."""
    lines = len(_DATA_LINE.findall(content)) - 1  # the first one holds the sizes
    if lines < (needed := side * (side + 1) // 2):
        raise UsageError(
            f"the array in {file} has {lines:,} of {needed:,} lines; write its lower triangle with one entry per line"
        )
