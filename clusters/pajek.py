"""Parse Pajek files: numbered vertices, then edges, arcs (directed edges), lists of either, or a matrix.

``networkx.parse_pajek`` returns another graph for many valid files. It reads only the first neighbour in a list, merges
vertices that have the same label, and gives all links the direction of the first section.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from rayrdma.clusters.parsed_graph import ParsedGraph
from rayrdma.model.errors import UsageError
from rayrdma.system.capacity import BYTES_PER_NODE, require_own_bytes

from .weights import FINITE_NUMBER, is_zero

SECTIONS = ("*network", "*vertices", "*edges", "*edgeslist", "*arcs", "*arcslist", "*matrix")
_FIELD = re.compile(r'"([^"]*)"|(\S+)')


class _Section(NamedTuple):
    """A line such as ``*Vertices 5``, and the non-blank lines below it with their numbers."""

    name: str
    line: int
    arguments: list[str]
    rows: list[tuple[int, str]]


def read_pajek(text: str, file: Path) -> ParsedGraph:
    """Parse a Pajek network. Titles, coordinates and colours are ignored."""
    graph = ParsedGraph(file)
    first_mode = 0
    for section in _sections(text, graph):
        if section.name == "*network":
            _check_title(section, graph)
        elif section.name == "*vertices":
            first_mode = _read_vertices(section, graph)
        elif section.name == "*matrix":
            _read_matrix(section, graph, first_mode)
        else:
            _read_links(section, graph)
    if first_mode:
        _check_links_join_modes(graph, first_mode)
    return graph


def _sections(text: str, graph: ParsedGraph) -> Iterator[_Section]:
    section = _Section("*network", 0, [], [])
    for line, content in enumerate(map(str.strip, text.split("\n")), 1):
        if content.startswith(("*", '"*')):
            yield section
            name, *arguments = _fields(content)
            section = _Section(name.lower().rstrip(":"), line, arguments, [])
            if section.name not in SECTIONS:
                raise UsageError(f"{graph.where(line)} has {name!r}; use one of {', '.join(SECTIONS)}")
        elif content and not content.startswith(("%", '"%')):
            section.rows.append((line, content))
    yield section


def _fields(content: str) -> list[str]:
    if '"' not in content:  # the common case, in which splitting is several times as fast
        return content.split()
    return [quoted or plain for quoted, plain in _FIELD.findall(content)]


def _check_title(section: _Section, graph: ParsedGraph) -> None:
    for line, content in section.rows:
        if all(field.isdecimal() for field in _fields(content)[:2]):
            raise UsageError(f"{graph.where(line)} is outside a section; write '*Vertices 5' and '*Edges' above links")


def _read_vertices(section: _Section, graph: ParsedGraph) -> int:
    """Add the vertices. Return how many are in the first mode of a two-mode network, or 0 for another network."""
    counts = re.match(r"(\d{1,18})(?: (\d{1,18}))?(?!\S)", " ".join(section.arguments))
    if graph.names or not counts or (counts[2] and int(counts[2]) >= int(counts[1])):
        raise UsageError(f"{graph.where(section.line)} is malformed or repeated; write one line like '*Vertices 5'")
    n = int(counts[1])
    require_own_bytes(BYTES_PER_NODE * n, f"the network in {graph.source}")
    graph.names = {str(vertex): str(vertex) for vertex in range(1, n + 1)}
    labels: dict[str, str] = {}
    for line, content in section.rows:
        vertex, label, *_ = *_fields(content), ""
        if vertex not in graph.names:
            raise UsageError(f"{graph.where(line)} has vertex {vertex!r}; use a number from 1 to {n}")
        if labels.setdefault(vertex, label) != label:
            raise UsageError(f"{graph.where(line)} repeats vertex {vertex}; if it is an edge, write '*Edges' above it")
        graph.names[vertex] = label or vertex
    return int(counts[2] or 0)


def _read_links(section: _Section, graph: ParsedGraph) -> None:
    directed, is_list = section.name.startswith("*arcs"), section.name.endswith("list")
    for line, content in section.rows:
        one, *others = _fields(content)
        # Outside a list, the fields after the second endpoint are a weight and other attributes.
        for other in others if is_list else others[:1] or [""]:
            graph.edge(one, other, directed, line, "" if is_list else "".join(others[1:2]))


def _read_matrix(section: _Section, graph: ParsedGraph, first_mode: int) -> None:
    """Add a link for each cell other than 0. A two-mode matrix has the first mode as rows and the second as columns."""
    height, width = first_mode or len(graph.names), len(graph.names) - first_mode
    advice = f"write {height} lines of {width} numbers, separated by spaces"
    if len(section.rows) != height:
        raise UsageError(f"{graph.where(section.line)} begins a matrix of {len(section.rows)} lines; {advice}")
    for row, (line, content) in enumerate(section.rows, 1):
        cells = _fields(content)
        if len(cells) != width:
            raise UsageError(f"{graph.where(line)} has {len(cells)} cells; {advice}")
        weights = {cell for cell in set(cells) if not is_zero(cell)}
        if wrong := [cell for cell in weights if not FINITE_NUMBER.fullmatch(cell)]:
            raise UsageError(f"{graph.where(line)} has {min(wrong)[:40]!r}; write 1 for a link, and 0 for none")
        for column, cell in enumerate(cells, first_mode + 1):
            if cell in weights:
                graph.edge(str(row), str(column), not first_mode, line, cell)


def _check_links_join_modes(graph: ParsedGraph, first_mode: int) -> None:
    """Reject a link within one mode, which suggests that the file numbers each mode from 1."""
    first = {*list(graph.names)[:first_mode]}
    for one, other, _, line in graph.edges:
        if (one in first) == (other in first):
            raise UsageError(
                f"{graph.where(line)} links two vertices of one mode of a two-mode network; number the second mode "
                f"from {first_mode + 1}, or remove the second count from '*Vertices'"
            )
