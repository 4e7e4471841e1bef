"""Read a shared-memory graph from a file in one of the common formats. The suffix selects the parser."""

from __future__ import annotations

import re
import sys
import warnings
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import msgspec

from rayrdma.clusters.parsed_graph import ParsedGraph
from rayrdma.model.errors import UsageError
from rayrdma.model.regions import MALFORMED_DATA_ERRORS
from rayrdma.system.capacity import BYTES_PER_NODE, require_own_bytes
from rayrdma.text_files import read_bytes, read_text

from .dot import read_dot
from .edge_lists import read_adjacency_list, read_edge_list
from .matrix_market import BANNER, read_matrix_market
from .pajek import read_pajek
from .weights import weight_among
from .xml_graphs import read_xml

_JSON_START = re.compile(r'\s*(\{\s*"[^"\n]*"\s*:|\[\s*[\[{])')
"""Matches the start of a JSON object, or of an array of arrays or objects."""
_PAJEK_START = re.compile(r"\s*\*(vertices|network)|(?s:.*?)\n[ \t]*\*vertices[ \t]+\d", re.IGNORECASE)
"""Matches the first section of a Pajek network, which may follow comments or a title."""
_DOT_START = re.compile(r"""\s*(strict\s+)?(di)?graph(\s+(\w+|"[^"]*"))?\s*\{(?![}'"])""", re.IGNORECASE)
"""Matches the start of a DOT graph, but not an edge of networkx such as ``graph b {}``."""
_GML_KEY = re.compile(
    r'"[^"]*"|#.*|\b(?:(graph|node|edge)(?=\s*\[)|(id|source|target|directed|label)(?=\s))', re.IGNORECASE
)
"""Matches a string, a comment, a key that opens a block (group 1), or another key that we use (group 2)."""
_GML_GRAPH = re.compile(r'"[^"]*"|#.*|\b(graph\s*\[)')
_JSON_KEY = re.compile(r'"(nodes|edges|links|directed|id|label|name|source|target)"(?=\s*:)', re.IGNORECASE)


def read_graph(file: Path, columns: Sequence[str] = ()) -> ParsedGraph:
    """Parse a graph file. For a tabular file, ``columns`` may name the two columns that hold the edges' endpoints.

    Raises:
        UsageError: the file cannot be read, its suffix is unknown, or its content is not a graph or is ambiguous.
    """
    suffix = file.suffix.lower()
    if suffix in (".gz", ".bz2", ".xz", ".zip"):
        raise UsageError(f"{file} is compressed; unpack it, and pass the graph file")
    if suffix not in (known := sorted([*READERS, ".graphml", ".gexf"])):
        raise UsageError(f"{file} has an unknown suffix; use one of {', '.join(known)} (.csv for a table)")
    reader = READERS.get(suffix)
    if columns and reader is not read_edge_list:
        raise UsageError(f"{file} is not a table such as a .csv; omit --columns")
    if reader is None:
        return read_xml(read_bytes(file, GRAPH_FILE_ADVICE), file)
    text = read_text(file, GRAPH_FILE_ADVICE)
    if reader is not read_edge_list:
        return reader(text, file)
    for name, start, reader in _SAVED_AS_TABLES:
        if start.match(text):
            if columns:
                raise UsageError(f"{file} holds {name}, not a table; omit --columns")
            return reader(text, file)
    return read_edge_list(text, file, columns)


def parsed_from_networkx(graph: Any, source: Path | str) -> ParsedGraph:
    """Convert a networkx graph to a `ParsedGraph`. A node's ``label`` attribute, if it has one, becomes its name."""
    parsed = ParsedGraph(source)
    for node, attributes in graph.nodes(data=True):
        parsed.node(str(node), str(attributes.get("label", node)))
    for one, other, attributes in graph.edges(data=True):
        parsed.edge(str(one), str(other), graph.is_directed(), weight=weight_among(attributes))
    return parsed


def _read_gml(text: str, file: Path) -> ParsedGraph:
    import networkx as nx

    blocks = Counter(found[1] for found in _GML_KEY.finditer(text) if found[1])
    # networkx expects lower-case keys. If the blocks have them, keys such as Source and ID may be the file's own data.
    if not all(map(str.islower, blocks)):
        text = _GML_KEY.sub(lambda found: found[0].lower() if found.lastindex else found[0], text)
    # networkx refuses parallel links unless the graph declares them, which most files do not.
    text = _GML_GRAPH.sub(lambda found: f"{found[1]} multigraph 1 " if found[1] else found[0], text)
    try:
        graph = nx.parse_gml(text.split("\n"), label="id")
    except Exception as error:  # networkx raises many different exception types for malformed GML
        reason = " ".join(str(error).partition("Hint:")[0].split())
        raise UsageError(f"{file} is not a valid GML graph: {reason[:200] or type(error).__name__}") from error
    _warn_of_ignored_gml(graph, blocks, file)
    return parsed_from_networkx(graph, file)


def _warn_of_ignored_gml(graph: Any, blocks: Counter[str], file: Path) -> None:
    """Warn of what networkx takes for mere attributes: misplaced blocks, and the direction of a single edge."""
    written = sum(count for key, count in blocks.items() if key.lower() != "graph")
    if (misplaced := written - len(graph) - graph.number_of_edges()) > 0:
        warnings.warn(
            f"ignored {misplaced:,} of the nodes and edges in {file}, which are not directly inside 'graph [ ]'; "
            "check the brackets",
            stacklevel=1,
        )
    if not graph.is_directed() and any(directed == 1 for *_, directed in graph.edges(data="directed")):
        warnings.warn(
            f"edges of {file} with 'directed 1' are read as going both ways; remove them if they do not", stacklevel=1
        )


def _read_graph6(text: str, file: Path) -> ParsedGraph:
    """Parse a graph in graph6 format, or in sparse6 format, which starts with a colon."""
    import networkx as nx
    from networkx.readwrite.graph6 import data_to_n

    lines = text.split()
    if len(lines) != 1:
        raise UsageError(f"{file} holds {len(lines)} graphs; save exactly one")
    data = re.sub("^>>(graph6|sparse6)<<", "", lines[0])
    if wrong := re.search("[^?-~]", data.removeprefix(":")):
        raise UsageError(
            f"{file} is neither graph6 nor sparse6, which cannot contain {wrong[0]!r}; "
            "export it again, or give it the suffix of its real format"
        )
    if data[0] == ":":  # a tiny sparse6 file can declare a huge graph, whereas a graph6 file grows with its graph
        n, _ = data_to_n([ord(letter) - 63 for letter in data[1:]])
        require_own_bytes(BYTES_PER_NODE * n, f"the graph in {file}")
    try:
        graph = nx.from_sparse6_bytes(data.encode()) if data[0] == ":" else nx.from_graph6_bytes(data.encode())
    except (nx.NetworkXError, IndexError) as error:
        raise UsageError(f"{file} is truncated, or is neither graph6 nor sparse6: {error}") from error
    return parsed_from_networkx(graph, file)


class _Node(msgspec.Struct):
    id: Any = None
    label: Any = None
    name: Any = None


class _Edge(msgspec.Struct):
    source: Any
    target: Any


class _NodeLink(msgspec.Struct):
    """The node-link JSON format of networkx and D3. Older networkx versions write ``links`` instead of ``edges``."""

    nodes: list[_Node]
    edges: list[_Edge] | None = None
    links: list[_Edge] | None = None
    directed: bool = False

    def __post_init__(self) -> None:
        if self.edges is self.links is None:
            raise ValueError("there are no edges")


def _json_integer(digits: str) -> int | str:
    """Convert an integer, unless it is so long that ``int`` may refuse it, and the whole file with it."""
    return int(digits) if len(digits) < sys.int_info.str_digits_check_threshold else digits


def _read_node_link(text: str, file: Path) -> ParsedGraph:
    import json

    if '"nodes"' not in text:  # some serializers capitalize every key
        text = _JSON_KEY.sub(lambda found: found[0].lower(), text)
    try:
        # Python writes NaN and Infinity, which are not JSON, and which msgspec's decoder refuses.
        document = json.loads(text, parse_constant=lambda _: None, parse_int=_json_integer)
        data = msgspec.convert(document, _NodeLink)
    except (ValueError, *MALFORMED_DATA_ERRORS) as error:
        example = '{"nodes": [{"id": 0}, {"id": 1}], "edges": [{"source": 0, "target": 1}]}'
        raise UsageError(f"{file} is not a valid JSON graph: {error}; expected a graph like {example}") from error
    parsed = ParsedGraph(file)
    edges = [*(data.edges or ()), *(data.links or ())]
    # Nodes without an id are identified by name if edges use strings, and otherwise by position.
    by_name = any(isinstance(edge.source, str) for edge in edges)
    for position, node in enumerate(data.nodes):
        known_as = node.id if node.id is not None else node.name if by_name else position
        parsed.node(str(known_as), str(node.label or node.name or ""))
    for edge, attributes in zip(edges, [*(document.get("edges") or ()), *(document.get("links") or ())], strict=True):
        parsed.edge(str(edge.source), str(edge.target), data.directed, weight=weight_among(attributes))
    return parsed


GRAPH_FILE_ADVICE = "pass the path of a readable graph file"
READERS: dict[str, Callable[[str, Path], ParsedGraph]] = {
    **dict.fromkeys((".edgelist", ".edges", ".csv", ".tsv", ".txt"), read_edge_list),
    ".adjlist": read_adjacency_list,
    ".gml": _read_gml,
    **dict.fromkeys((".g6", ".graph6", ".s6", ".sparse6"), _read_graph6),
    **dict.fromkeys((".net", ".pajek"), read_pajek),
    **dict.fromkeys((".dot", ".gv"), read_dot),
    ".mtx": read_matrix_market,
    ".json": _read_node_link,
}
"""The parser for each text format, keyed by file suffix."""
_SAVED_AS_TABLES: tuple[tuple[str, re.Pattern[str], Callable[[str, Path], ParsedGraph]], ...] = (
    ("a Pajek network", _PAJEK_START, read_pajek),
    ("JSON", _JSON_START, _read_node_link),
    ("DOT", _DOT_START, read_dot),
    ("a matrix", BANNER, read_matrix_market),
)
"""The formats that are recognized by their start in a file with a table's suffix, such as .txt."""
