"""Shared-memory graphs from files, in the formats that networkx writes, told by the suffix."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import msgspec

from rayrdma.inputs.text import read_bytes, read_text
from rayrdma.model.errors import UsageError
from rayrdma.model.regions import UNREADABLE

from .drawing import Drawing
from .edge_lists import read_adjacency_list, read_edge_list
from .pajek import read_pajek
from .room import BYTES_PER_NODE, require_bytes
from .xml_graphs import read_xml

_JSON_START = re.compile(r'\s*(\{\s*"[^"\n]*"\s*:|\[\s*[\[{])')
"""Matches the start of a JSON object, or of a JSON array of arrays or objects, in a file with a table's suffix."""


def read_graph(file: Path, columns: Sequence[str] = ()) -> Drawing:
    """The graph in a file; of a table, ``columns`` may name the two that hold the ends of the edges.

    Raises:
        UsageError: the file or its suffix is unknown, or it holds no graph, or one that could be meant in several ways.
    """
    suffix = file.suffix.lower()
    if suffix not in (known := sorted([*READERS, ".graphml", ".gexf"])):
        raise UsageError(f"{file} has no suffix of a graph; {', '.join(known)} are known; save a table as .csv")
    reader = READERS.get(suffix)
    if columns and reader is not read_edge_list:
        raise UsageError(f"{file} is no table, as a .csv is; leave out --columns")
    if reader is None:
        return read_xml(read_bytes(file, RIGHT), file)
    text = read_text(file, RIGHT)
    if reader is read_edge_list and text.lstrip().lower().startswith(("*vertices", "*network")):
        reader = read_pajek  # which is saved as .txt, too
    if reader is read_edge_list and _JSON_START.match(text):
        if columns:
            raise UsageError(f"{file} holds JSON, not a table; omit --columns")
        reader = _read_node_link
    return read_edge_list(text, file, columns) if columns else reader(text, file)


def drawing_of(graph: Any, source: Path | str) -> Drawing:
    """A graph of networkx; its nodes' names are their labels, where they have some."""
    drawing = Drawing(source)
    for node, attributes in graph.nodes(data=True):
        drawing.node(str(node), str(attributes.get("label", node)))
    for one, other in graph.edges():
        drawing.edge(str(one), str(other), graph.is_directed())
    return drawing


def _read_gml(text: str, file: Path) -> Drawing:
    import networkx as nx

    try:
        return drawing_of(nx.parse_gml(text.split("\n"), label="id"), file)
    except UsageError:
        raise
    except Exception as error:  # it fails in ways of its own
        said = " ".join(str(error).partition("Hint:")[0].split())
        raise UsageError(f"{file} is no graph in GML: {said[:200] or type(error).__name__}") from error


def _read_graph6(text: str, file: Path) -> Drawing:
    """A graph in graph6, or in sparse6, which begins with a colon."""
    import networkx as nx
    from networkx.readwrite.graph6 import data_to_n

    lines = text.split()
    if len(lines) != 1:
        raise UsageError(f"{file} holds {len(lines)} graphs; one is needed")
    data = re.sub("^>>(graph6|sparse6)<<", "", lines[0])
    if wrong := re.search("[^?-~]", data.removeprefix(":")):
        raise UsageError(f"{file} is neither graph6 nor sparse6, which have no {wrong[0]!r}")
    if data[0] == ":":  # the other one is as long as its graph is large
        n, _ = data_to_n([ord(letter) - 63 for letter in data[1:]])
        require_bytes(BYTES_PER_NODE * n, f"the graph in {file}")
    try:
        graph = nx.from_sparse6_bytes(data.encode()) if data[0] == ":" else nx.from_graph6_bytes(data.encode())
    except (nx.NetworkXError, IndexError) as error:
        raise UsageError(f"{file} was cut, or is neither graph6 nor sparse6: {error}") from error
    return drawing_of(graph, file)


class _Node(msgspec.Struct):
    id: Any = None
    label: Any = None
    name: Any = None


class _Edge(msgspec.Struct):
    source: Any
    target: Any


class _NodeLink(msgspec.Struct):
    """What networkx and D3 write; networkx has called edges links."""

    nodes: list[_Node]
    edges: list[_Edge] | None = None
    links: list[_Edge] | None = None
    directed: bool = False

    def __post_init__(self) -> None:
        if self.edges is self.links is None:
            raise ValueError("there are no edges")


def _read_node_link(text: str, file: Path) -> Drawing:
    try:
        data = msgspec.json.decode(text, type=_NodeLink)
    except UNREADABLE as error:
        example = '{"nodes": [{"id": 0}, {"id": 1}], "edges": [{"source": 0, "target": 1}]}'
        raise UsageError(f"{file} is no graph in JSON: {error}; right is {example}") from error
    drawing = Drawing(file)
    edges = [*(data.edges or ()), *(data.links or ())]
    by_name = any(isinstance(edge.source, str) for edge in edges)  # else by place
    for place, node in enumerate(data.nodes):
        known_as = node.id if node.id is not None else node.name if by_name else place
        drawing.node(str(known_as), str(node.label or node.name or ""))
    for edge in edges:
        drawing.edge(str(edge.source), str(edge.target), data.directed)
    return drawing


RIGHT = "give a graph in a format of networkx"
READERS: dict[str, Callable[[str, Path], Drawing]] = {
    **dict.fromkeys((".edgelist", ".edges", ".csv", ".tsv", ".txt"), read_edge_list),
    ".adjlist": read_adjacency_list,
    ".gml": _read_gml,
    **dict.fromkeys((".g6", ".graph6", ".s6", ".sparse6"), _read_graph6),
    **dict.fromkeys((".net", ".pajek"), read_pajek),
    ".json": _read_node_link,
}
"""How text is read, by the file's suffix."""
