"""Parse Pajek files: numbered vertices, then edges, arcs (directed edges), lists of either, or a matrix."""

from __future__ import annotations

import re
from pathlib import Path

from rayrdma.clusters.capacity import BYTES_PER_NODE, require_bytes
from rayrdma.clusters.parsed_graph import ParsedGraph
from rayrdma.model.errors import UsageError

SECTIONS = ("*network", "*vertices", "*edges", "*edgeslist", "*arcs", "*arcslist", "*matrix")
_FIELD = re.compile(r'"([^"]*)"|(\S+)')


def read_pajek(text: str, file: Path) -> ParsedGraph:
    """Parse a Pajek network. Weights, coordinates and colours are ignored."""
    graph = ParsedGraph(file)
    section, row = "", 0
    for line, content in enumerate(text.split("\n"), 1):
        first, *more = [quoted or plain for quoted, plain in _FIELD.findall(content)] or ["%"]
        if first.startswith("%"):
            continue
        if first.startswith("*"):
            section, row = first.lower().rstrip(":"), 0
            if section not in SECTIONS:
                raise UsageError(f"{graph.where(line)} has {first!r}; use one of {', '.join(SECTIONS)}")
            if section == "*vertices":
                if graph.names or not more or not re.fullmatch(r"\d{1,18}", more[0]):
                    raise UsageError(f"{graph.where(line)} is malformed or repeated; write one line like '*Vertices 5'")
                if more[1:2] and more[1].isdecimal():
                    raise UsageError(f"{graph.where(line)} begins a two-mode network; use one vertex count and *Edges")
                require_bytes(BYTES_PER_NODE * int(more[0]), f"the network in {file}")
                graph.names = {str(vertex): str(vertex) for vertex in range(1, int(more[0]) + 1)}
            continue
        row += 1
        if section == "*vertices":
            if first not in graph.names:
                raise UsageError(f"{graph.where(line)} has vertex {first!r}; use a number from 1 to {len(graph.names)}")
            graph.names[first] = (more and more[0]) or first
            continue
        if section == "*matrix":
            columns = enumerate([first, *more], 1)
            first, more = str(row), [str(column) for column, weight in columns if weight.strip("0.")]
        elif section in ("*edges", "*arcs"):  # ignore the weight and other attributes after the two endpoints
            more = more[:1] or [""]
        for other in more:
            graph.edge(first, other, not section.startswith("*edges"), line)
    return graph
