"""Parse GraphML and GEXF. One parser handles both because their XML elements have nearly the same names.

The readers of networkx drop nested nodes and edges, invent the nodes that an edge misspells, and refuse a whole file
for an attribute that does not match its declared type.
"""

from __future__ import annotations

from json import detect_encoding
from pathlib import Path
from xml.etree import ElementTree

from rayrdma.clusters.parsed_graph import ParsedGraph
from rayrdma.model.errors import UsageError
from rayrdma.text_files import decode_text

from .weights import weight_among

DIRECTED = {
    **dict.fromkeys(("directed", "true", "1"), True),
    **dict.fromkeys(("undirected", "mutual", "false", "0"), False),
}
"""Whether an edge is directed, by the value of its ``type`` attribute (GEXF) or ``directed`` attribute (GraphML)."""


def read_xml(content: bytes, file: Path) -> ParsedGraph:
    """Parse a GraphML or GEXF file, in the encoding that its byte order mark or its XML declaration specifies."""
    # An editor that saves a file in another encoding writes a byte order mark, but does not update the declaration.
    document = content if detect_encoding(content) == "utf-8" else decode_text(content, file)
    try:
        root = ElementTree.fromstring(document)
    # ValueError and LookupError come from an unsupported or unknown encoding.
    except (ElementTree.ParseError, ValueError, LookupError) as error:
        raise UsageError(f"{file} is not valid XML: {error}") from error
    elements = [(each.tag.rpartition("}")[2], each) for each in root.iter()]
    # An attribute's value may be any XML, even with elements that are called node or edge.
    values = {inner for tag, each in elements if tag == "data" and len(each) for inner in each.iter()}
    elements = [element for element in elements if element[1] not in values]
    graphs = [each for tag, each in elements if tag == "graph"]
    if len(graphs) != 1:
        raise UsageError(f"{file} holds {len(graphs)} graphs; save exactly one, without nested groups of nodes")
    directed = "directed" in (graphs[0].get("edgedefault", "").lower(), graphs[0].get("defaultedgetype", "").lower())
    labels = {each.get("id") for tag, each in elements if tag == "key" and each.get("attr.name") in ("label", "name")}
    declared = [each for tag, each in elements if tag in ("key", "attribute") and each.get("for") != "node"]
    titles = {each.get("id"): each.get("attr.name") or each.get("title") or each.get("id") for each in declared}
    defaults = {titles[key.get("id")]: each.text for key in declared for each in key if each.tag.endswith("default")}
    graph = ParsedGraph(file)
    for tag, each in elements:
        if tag == "node":
            if "id" not in each.attrib:
                raise UsageError(f"{file} has a node without an id; give each node a unique id")
            graph.node(each.attrib["id"], each.get("label") or _label(each, labels))
        elif tag == "edge":
            direction = each.get("directed") or each.get("type") or ""
            is_directed = DIRECTED.get(direction.lower(), directed)
            weight = weight_among(defaults | _attributes(each, titles))
            graph.edge(each.get("source", ""), each.get("target", ""), is_directed, weight=weight)
        elif tag == "hyperedge":
            raise UsageError(f"{file} has a hyperedge; replace it with one edge per pair of nodes")
    return graph


def _attributes(edge: ElementTree.Element, titles: dict[str | None, str | None]) -> dict[str | None, str | None]:
    """Return an edge's attributes by their titles, from ``data`` (GraphML), or ``attvalue`` and ``weight`` (GEXF)."""
    attributes: dict[str | None, str | None] = {"weight": edge.get("weight")} if "weight" in edge.attrib else {}
    for each in edge.iter():
        if key := each.get("key") or each.get("for"):
            attributes[titles.get(key, key)] = each.get("value", each.text)
    return attributes


def _label(node: ElementTree.Element, labels: set[str | None]) -> str:
    """Return a GraphML node's display name, from a data key in ``labels`` or yEd's NodeLabel, or else ""."""
    texts = (each.text for each in node.iter() if each.get("key") in labels or each.tag.endswith("}NodeLabel"))
    return next((text.strip() for text in texts if text and text.strip()), "")
