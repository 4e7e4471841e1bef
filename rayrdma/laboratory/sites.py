"""Sites, such as regions or racks, and the one-way latency between each two of them."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

import msgspec

from rayrdma.clusters.shortest_paths import Arc, ShortestPaths
from rayrdma.model.cached import cached_property
from rayrdma.model.errors import UsageError
from rayrdma.text_files import read_text

from .latency_tables import LatencyParser, Table, find_table

GRAPH_SUFFIXES = (
    ".adjlist", ".dot", ".edgelist", ".edges", ".g6", ".gexf", ".gml", ".graph6", ".graphml", ".gv", ".json", ".mtx",
    ".net", ".pajek", ".s6", ".sparse6",
)  # fmt: skip
"""The suffixes of files that never hold a table of sites. Other files hold either that or a list of edges."""
SPREADSHEET_SUFFIXES = ".xlsx", ".xls", ".ods", ".numbers"
EXAMPLE = "[[0, 30], [30, 0]]"


class Sites(msgspec.Struct, frozen=True, dict=True, cache_hash=True, omit_defaults=True):
    """The one-way latencies between sites, in milliseconds, given either as a matrix or as a graph.

    Attributes:
        names: the name of each site. A site's index is its position here.
        matrix: the latency from each site to each site, or nothing for a graph.
        source: the path of the file as it was given, or "".
        arcs: the links of a connected graph. A link that is listed in one direction has that latency in both.
    """

    names: tuple[str, ...]
    matrix: tuple[tuple[float, ...], ...] = ()
    source: str = ""
    arcs: tuple[Arc, ...] = ()

    def __post_init__(self) -> None:
        # A replay file may have been edited.
        count = len(self.names)
        if self.matrix:
            is_valid = len(self.matrix) == count and all(len(row) == count and min(row) >= 0 for row in self.matrix)
        else:
            is_valid = all(0 <= one < count and 0 <= other < count and ms >= 0 for one, other, ms in self.arcs)
        if not (count and is_valid):
            raise ValueError("the latencies do not match the sites")

    @property
    def count(self) -> int:
        """The number of sites."""
        return len(self.names)

    @cached_property
    def largest(self) -> float:
        """The largest latency. For a large graph, this is an upper bound that is at most twice as high."""
        return max(map(max, self.matrix)) if self.matrix else self._paths.longest()

    def between(self, one: int, other: int) -> float:
        """Return the latency from the site with index ``one`` to the site with index ``other``."""
        return self.matrix[one][other] if self.matrix else self._paths.length(one, other)

    @cached_property
    def _paths(self) -> ShortestPaths:
        return ShortestPaths(len(self.names), self.arcs)

    def __repr__(self) -> str:
        return f"<Sites: {self.count:,}{f' from {self.source}' if self.source else ''}>"


def read_sites(value: Any) -> Sites:
    """Return the sites that ``value`` describes.

    Args:
        value: a square nested sequence or array, a mapping of mappings, a DataFrame, or the path of a file that holds
            a matrix or a graph with weights.
    Raises:
        UsageError: the value is none of these, lacks a latency, or has one that is negative or not finite.
    """
    if isinstance(value, Sites):
        return value
    if isinstance(value, str | os.PathLike):
        return _read_file(os.fspath(value))
    if hasattr(value, "columns") and hasattr(value, "itertuples"):
        table = _table_of_frame(value)
    elif isinstance(value, Mapping):
        table = _table_of_mapping(value)
    else:
        table = Table.unnamed([_cells(row) for row in _cells(value)])
    return Sites(tuple(table.columns), table.matrix())


def _cells(value: Any) -> list[Any]:
    listed = value.tolist() if hasattr(value, "tolist") else value
    if isinstance(listed, str | bytes | Mapping | set | frozenset) or not isinstance(listed, Iterable):
        raise UsageError(f"the latencies have {value!r:.40} in place of a row; pass a square matrix such as {EXAMPLE}")
    return list(listed)


def _table_of_frame(frame: Any) -> Table:
    columns, rows = [str(name) for name in frame.columns], list(frame.itertuples(name=None))
    if len(columns) == len(rows) + 1 and all(isinstance(row[1], str) for row in rows):  # read without index_col=0
        columns, rows = columns[1:], [row[1:] for row in rows]
    elif [row[0] for row in rows] == list(range(len(columns))) and "0" not in columns:  # only the columns have names
        rows = [(name, *row[1:]) for name, row in zip(columns, rows, strict=True)]
    return Table(columns, [(str(name), cells) for name, *cells in rows])


def _table_of_mapping(rows: Mapping[Any, Any]) -> Table:
    if not all(isinstance(row, Mapping) for row in rows.values()):
        raise UsageError("the latencies must map each site to a mapping; write {'paris': {'tokyo': 105}}")
    sites = dict.fromkeys([*rows, *(site for row in rows.values() for site in row)])
    cells = [(str(site), [rows.get(site, {}).get(other) for other in sites]) for site in sites]
    return Table([str(site) for site in sites], cells)


def _read_file(source: str) -> Sites:
    file = Path(source)
    if file.suffix.lower() in SPREADSHEET_SUFFIXES:
        raise UsageError(f"{source} is a spreadsheet; save the latencies as CSV")
    if file.suffix.lower() not in GRAPH_SUFFIXES:
        table = find_table(read_text(file, "pass a number, or the path of a matrix or graph of latencies"), source)
        if table is not None:
            return Sites(tuple(table.columns), table.matrix(), source)
    return _read_graph(file, source)


def _read_graph(file: Path, source: str) -> Sites:
    from rayrdma.clusters.files import read_graph  # imported late: loads NumPy

    graph = read_graph(file)
    names, number = graph.numbered_nodes()
    if not any(graph.weights):
        raise UsageError(
            f"{source} has no latencies; write a matrix with the sites' names in its first row and column, or give "
            "each edge a weight, in a column or attribute called latency"
        )
    parser, arcs = LatencyParser(graph.weights), list[Arc]()
    for (one, other, _, line), weight in zip(graph.edges, graph.weights, strict=True):
        try:
            arcs.append((number[one], number[other], parser.parse(weight)))
        except ValueError as error:
            link = f"{names[number[one]]!r} to {names[number[other]]!r}"
            raise UsageError(f"in {graph.where(line)}, the latency from {link} {error}") from None
    sites = Sites(tuple(names), source=source, arcs=tuple(arcs))
    if (apart := sites._paths.first_unreachable()) is not None:
        raise UsageError(f"{source} has no path from {names[0]!r} to {names[apart]!r}; add a link between their parts")
    return sites
