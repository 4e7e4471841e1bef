"""A graph file is read as it was meant, or refused in one line; never as another graph."""

from __future__ import annotations

import inspect
import json
from pathlib import Path

import networkx as nx
import numpy as np
import pytest

from rayrdma.clusters.topology import make_topology
from rayrdma.model.errors import UsageError

from .zoo import ZOO

WRITERS = {
    "edgelist": nx.write_edgelist,
    "adjlist": nx.write_adjlist,
    "gml": nx.write_gml,
    "graphml": nx.write_graphml,
    "g6": nx.write_graph6,
    "s6": nx.write_sparse6,
    "net": nx.write_pajek,
    "gexf": nx.write_gexf,
    "json": lambda graph, file: file.write_text(node_link_json(graph, "edges")),
}


@pytest.mark.parametrize("suffix", WRITERS)
def test_a_graph_from_a_file(suffix: str, tmp_path: Path) -> None:
    file = tmp_path / f"petersen.{suffix}"
    WRITERS[suffix](nx.petersen_graph(), file)
    topology = make_topology("file", file=file)
    assert topology.name == str(file)
    assert np.array_equal(topology.indices, ZOO["Petersen"].indices)


def test_processes_keep_their_numbers(tmp_path: Path) -> None:
    file = tmp_path / "some.edgelist"
    file.write_text("10 2\n2 0\n")
    assert make_topology("file", file=file).neighbours(1).tolist() == [0, 2]  # 0, 2, 10
    file.write_text("b a\na c\n")
    assert make_topology("file", file=file).neighbours(1).tolist() == [0, 2]  # b, a, c


def node_link_json(graph: nx.Graph, key: str) -> str:
    parameter = "edges" if "edges" in inspect.signature(nx.node_link_data).parameters else "link"  # before 3.4
    return json.dumps(nx.node_link_data(graph, **{parameter: key}))


def test_links_of_an_older_networkx(tmp_path: Path) -> None:
    file = tmp_path / "old.json"
    file.write_text(node_link_json(nx.cycle_graph(5), "links"))
    assert make_topology("file", file=file).edges == 5


BAD_GRAPHS: list[tuple[nx.Graph, tuple[str, ...], str]] = [
    (
        nx.DiGraph([(0, 1), (1, 2)]),
        ("gml", "graphml", "net", "gexf", "json"),
        "a directed edge from '0' to '1' and none",
    ),
    (nx.Graph(), tuple(WRITERS), "has no processes; a graph needs 1 or more"),
]


@pytest.mark.parametrize(
    ("graph", "suffix", "said"), [(graph, suffix, said) for graph, suffixes, said in BAD_GRAPHS for suffix in suffixes]
)
def test_a_graph_that_is_none_for_us(graph: nx.Graph, suffix: str, said: str, tmp_path: Path) -> None:
    file = tmp_path / f"bad.{suffix}"
    WRITERS[suffix](graph, file)
    with pytest.raises(UsageError, match=said):
        make_topology("file", file=file)


@pytest.mark.parametrize(
    "content", [b"\xff\xfe\x00 no graph", b"this is no graph\nat all, none\n", b"[]", b"{", b"3", b"{}"]
)
@pytest.mark.parametrize("suffix", sorted(set(WRITERS) - {"adjlist", "net"}))
def test_a_file_that_is_no_graph(content: bytes, suffix: str, tmp_path: Path) -> None:
    file = tmp_path / f"bad.{suffix}"
    file.write_bytes(content)
    with pytest.raises(UsageError) as error:
        make_topology("file", file=file)
    assert str(file) in str(error.value)
    assert "\n" not in str(error.value)


def test_files_that_can_not_be_read(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match=r"cannot read .*: No such file or directory"):
        make_topology("file", file=tmp_path / "missing.gml")
    with pytest.raises(UsageError, match=r"has an unknown suffix; use one of .adjlist, .csv, .dot, .edgelist"):
        make_topology("file", file=tmp_path / "missing.png")
    with pytest.raises(UsageError, match="is compressed; unpack it"):
        make_topology("file", file=tmp_path / "links.txt.gz")
    (tmp_path / "folder.gml").mkdir()
    with pytest.raises(UsageError, match=r"cannot read .*: Is a directory"):
        make_topology("file", file=tmp_path / "folder.gml")
    (tmp_path / "two.g6").write_bytes(b">>graph6<<A_\n>>graph6<<A_\n")
    with pytest.raises(UsageError, match="holds 2 graphs; save exactly one"):
        make_topology("file", file=tmp_path / "two.g6")


def edges_of(file: Path, columns=None) -> str:
    """``ann-bob bob-cid eve``: the edges by name, and nodes without any."""
    topology = make_topology("file", file=file, columns=columns)
    names = topology.names or tuple(map(str, range(topology.n)))
    found = [f"{names[p]}-{names[q]}" for p in range(topology.n) for q in topology.neighbours(p) if p < q]
    return " ".join(found + [name for name, degree in zip(names, topology.degrees, strict=True) if not degree])


XML = "<graphml xmlns='http://graphml.graphdrawing.org/xmlns'>{}<graph edgedefault='undirected'>{}</graph></graphml>"
ENDS = "<node id='a'/><node id='b'/>"
MATRIX = "%%MatrixMarket matrix "

MEANT = [
    # suffix, what the file holds, its edges
    ("edgelist", "0, 1\n1, 2\n2, 0\n", "0-1 0-2 1-2"),
    ("edgelist", "a b\nb c#4\nc#4 a # they form a ring\n# so it is\n", "a-b a-c#4 b-c#4"),
    ("edgelist", "0 1\n1 0\n\n2\n", "0-1 2"),
    ("edgelist", "% 3 nodes\n// and\n1 2\n2 3\n", "1-2 2-3"),
    (
        "json",
        '{"nodes": [{"name": "1"}, {"name": "0"}, {"name": "2"}], "links": [{"source": "1", "target": "2"}]}',
        "1-2 0",
    ),
    ("edgelist", "0 1 {}\n1 2 {'weight': 7, 'since': 'May'}\n", "0-1 1-2"),
    ("edgelist", "a,b c;d {}\na,b e {}\n", "a,b-c;d a,b-e"),
    ("edgelist", '"New  York" "#4"\n"#4" Rome', "New York-#4 #4-Rome"),
    ("edgelist", "1e3 1000\n1000 ff\n", "1e3-1000 1000-ff"),
    ("edgelist", "1\t2\n10\t2\n", "1-2 2-10"),
    ("edges", "0\u00a01\n1\u00a02\n", "0-1 1-2"),
    (
        "csv",
        "New York,Rome\nRome,Z\u00fcrich\nZu\u0308rich,New York\nOslo,\n",
        "New York-Rome New York-Zürich Rome-Zürich Oslo",
    ),
    ("csv", "sep=;\nSource;Target;Type;Weight\na;b;Undirected;1,5\nb;c;;\n", "a-b b-c"),
    ("csv", ",from,to\n0,a,b\n1,b,c\n", "a-b b-c"),
    ("csv", '"Smith, Al",Bo\nBo,Cy\n', "Smith, Al-Bo Bo-Cy"),
    ("csv", "0,1\nAnn,Bob\nBob,Cy\n", "Ann-Bob Bob-Cy"),
    ("csv", "source,target,one,other\n1,2,Ann,Bob\n2,3,Bob,Cy\n", "1-2 2-3"),
    ("txt", "source target\nann bob {}\nbob cy {}\n", "ann-bob bob-cy"),
    ("csv", 'Source,source,target,note\nmail,ann,bob,{}\nmail,bob,cy,"ann, bob"\n', "ann-bob bob-cy"),
    ("csv", ",0,1\n0,2,3\n1,3,4\n", "2-3 3-4"),
    ("csv", 'source,target,note\nAnn,Bob,"met at work\nin 2019"\nBob,Cy,\n', "Ann-Bob Bob-Cy"),
    ("csv", "# 2 friends\n# source, target, weight\n0,41,1\n41,7,1\n", "0-41 7-41"),
    ("edgelist", "source target {}\ntarget sink {}\n", "source-target target-sink"),
    ("adjlist", "0: 1 2\n1: 0 2\n2: 0 1\n3:\n", "0-1 0-2 1-2 3"),
    ("adjlist", "New York: Rome, Oslo\nRome: Oslo\n", "New York-Rome New York-Oslo Rome-Oslo"),
    ("adjlist", "10.0.0.1:80 10.0.0.2:80\n10.0.0.2:80\n", "10.0.0.1:80-10.0.0.2:80"),
    ("gml", 'graph [ node [ id 0 label "Zürich" ] node [ id 1 label "b" ] edge [ source 0 target 1 ] ]', "Zürich-b"),
    ("graphml", XML.format("", ENDS + "<edge source='a' target='b'/>"), "a-b"),
    (
        "graphml",
        XML.format(
            "<key id='d' attr.name='label'/>",
            "<node id='0'><data key='d'>Ann</data></node><node id='1'/><edge source='0' target='1'/>",
        ),
        "Ann-1",
    ),
    ("net", "*Vertices 3\n1 Ann\n2 Ann\n*Arcs\n*Edges\n1 3 0.5\n", "Ann (1)-3 Ann (2)"),
    ("net", '*Vertices 3\n1 "New York" 0.1 0.2\n*Edgeslist\n1 2 3\n', "New York-2 New York-3"),
    ("txt", '*Vertices 3\n1 "A"\n2 "B"\n3 "C"\n*Edges\n1 2\n2 3\n', "A-B B-C"),
    ("net", "*Vertices 3\n*Matrix\n0 1 0.0\n1 0 0.5\n0 0.5 0\n", "1-2 2-3"),
    ("json", '{"nodes": [{"id": 0}, {"id": 1}], "links": [{"source": "0", "target": "1"}]}', "0-1"),
    ("json", '{"nodes": [{"name": "Ann"}, {"name": "Bob"}], "links": [{"source": 0, "target": 1}]}', "Ann-Bob"),
    ("g6", ":An\r\n", "0-1"),
    # Repeated labels. The ids still give the order, as they did when they replaced all names.
    ("net", "*Vertices 3\n1 9\n2 9\n3 5\n*Edges\n1 3\n", "9 (1)-5 9 (2)"),
    ("net", '*Vertices 3\n1 A\n2 A\n3 "A (1)"\n*Edges\n1 3\n', "A (1) (1)-A (1) A (2)"),
    # Titles
    ("csv", "Friends,,\nsource,target\nAnn,Bob\n", "Ann-Bob"),
    ("csv", 'Source target list of "ours\n\nBy Ann; 2020; draft\nFrom,To\nAnn,Bob\n', "Ann-Bob"),
    ("txt", "Calls from Ann to Bob\nsource target\nAnn Bob\n", "Ann-Bob"),
    ("tsv", "My friends\nFromNodeId\tToNodeId\n1\t2\n", "1-2"),
    # Weights
    ("edgelist", "0 1 7\n1 2 7\n2 0 7\n", "0-1 0-2 1-2"),
    ("edgelist", "a b 0.5\nb c -1E-3\nd\n", "a-b b-c d"),
    ("edgelist", "1\n2 3 0.5\n3 4 0.5\n", "2-3 3-4 1"),
    ("csv", "a;b;1,5\nb;c;2,5\n", "a-b b-c"),
    ("csv", "6,2,4,1289241911.7\n6,5,2,1289241941.5\n", "2-6 5-6"),
    # Letter case
    (
        "GML",
        'Graph [ Node [ ID 0 Label "Node [" ] NODE [ ID 1 Label "b" ] Edge [ Source 0 Target 1 ] ]',
        "Node [-b",
    ),
    ("gml", 'Creator "graph [" graph [ node [ id 0 ID 7 ] node [ id 1 ] edge [ source 0 target 1 Source 9 ] ]', "0-1"),
    ("json", '{"Nodes": [{"Id": "a"}, {"Id": "b"}], "Edges": [{"Source": "a", "Target": "b"}]}', "a-b"),
    ("gexf", '<?xml version="1.0" encoding="UTF-8"?>' + XML.format("", "<node id='0' label='Zoë'/>"), "Zoë"),
    # DOT
    ("dot", 'GRAPH { a -- b -- "Zoë" [weight=2]; d } // end', "a-b b-Zoë d"),
    (
        "gv",
        '/* x */ strict graph g {\n node [label="\\N"]\n a [label="New\\nYork"]\n a:n -- {b c}\n}',
        "New York-b New York-c",
    ),
    ("txt", "digraph { a -> b -> a; subgraph cluster { b -> c [dir=both] } }", "a-b b-c"),
    ("txt", "graph b {}\nb c {}\n", "graph-b b-c"),
    # Matrix Market
    ("mtx", MATRIX + "coordinate pattern symmetric\n% c\n\n4 4 2\n2 1\n\n3 2", "1-2 2-3 4"),
    ("MTX", "\n%MATRIXMARKET MATRIX COORDINATE INTEGER GENERAL\n2\t2\t2\n1;2;0,5\n2;1;7\n", "1-2"),
    ("csv", MATRIX + "coordinate real symmetric,,\n2,2,1\n2,1,0.5\n", "1-2"),
    ("mtx", MATRIX + "array real general\n2 2\n0\n1\n1\n0\n", "1-2"),
    # Pajek
    ("net", "*Vertices 3\n*Matrix\n-0 1e-3 0,0\n0,5 . -1\n0E0 2 +0.00\n", "1-2 2-3"),
    ("net", "*Vertices 4\n*Arcslist\n1 2 3\n2 1\n3 1\n*Edges\n3 4\n", "1-2 1-3 3-4"),
    ("net", "*Vertices 5 2\n*Matrix\n0 1 1\n1 0 0\n", "1-4 1-5 2-3"),
    ("net", "*Vertices 3 1\n*Edges\n1 2\n3 1\n", "1-2 1-3"),
    ("net", "3 friends\n*Network ours\n*Vertices 3\n*Edges\n1 2\n", "1-2 3"),
    ("txt", "% our team\n*Vertices 3\n1 a\n2 b\n3 c\n*Edges\n1 2\n2 3\n", "a-b b-c"),
    # The comments of KONECT and SNAP
    (
        "tsv",
        "% bip unweighted\n% 4 3 3\n1 2\n1 3\n2 3\n3 1\n",
        "left1-right2 left1-right3 left2-right3 left3-right1",
    ),
    ("tsv", "% bip positive\n10 1 5\n1 1 5\n1 2 7\n", "left1-right1 left1-right2 left10-right1"),
    ("tsv", "% bip unweighted\n1 4\n1 3\n2 3\n", "1-3 1-4 2-3"),
    ("tsv", "% sym unweighted\n1 2\n2 3\n", "1-2 2-3"),
    ("txt", "# Directed graph (each unordered pair of nodes is saved once): a.txt\n0\t1\n1\t0\n", "0-1"),
    ("txt", "# Undirected graph: a.txt\n# Directed graph made symmetric\n0\t1\n1\t2\n", "0-1 1-2"),
    # Python's JSON
    ("json", '{"nodes": [{"id": 0, "key": ' + "9" * 5000 + '}], "edges": []}', "0"),
    ("json", '{"nodes": [{"id": "a", "label": NaN}, {"id": "NaN"}], "edges": []}', "a NaN"),
    ("json", '{"nodes": [{"id": "a\\ud800b"}], "edges": []}', "a b"),
    # Matrix Market, beyond what scipy checks
    ("mtx", MATRIX + "array real symmetric\n% c\n3 3\n0\n1\n0\n0\n1\n0\n", "1-2 2-3"),
    ("mtx", MATRIX + "array real skew-symmetric\n3 3\n1\n0\n1\n", "1-2 2-3"),
    ("mtx", MATRIX + "coordinate unsigned-integer symmetric\n2 2 1\n2 1 1\n", "1-2"),
    ("mtx", MATRIX + "coordinate pattern symmetric\n2 2 1\n2 1.0\n", "1-2"),
    # GraphML and GEXF
    ("graphml", XML.format("", ENDS + "<data><x:node xmlns:x='urn:x' id='c'/></data>"), "a b"),
    (
        "graphml",
        f"<graphml><graph edgedefault='directed'>{ENDS}<edge source='a' target='b' directed='0'/></graph></graphml>",
        "a-b",
    ),
    (
        "gexf",
        f"<gexf><graph><node id='g'><nodes>{ENDS}</nodes>"
        "<edges><edge source='a' target='b'/></edges></node></graph></gexf>",
        "a-b g",
    ),
]


@pytest.mark.sampled
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize(("suffix", "content", "edges"), MEANT)
def test_a_file_is_read_as_it_was_meant(suffix: str, content: str, edges: str, encoding: str, tmp_path: Path) -> None:
    file = tmp_path / f"graph.{suffix}"
    file.write_text(content, encoding, newline="\n" if encoding == "utf-8" else "\r\n")
    assert edges_of(file) == edges


REFUSED = [
    # suffix, what the file holds, what is said of it
    ("edgelist", "0 1\n0 2 7\n", "line 2 of .* has '7' after the two names of an edge; give every edge a numeric"),
    ("edgelist", "0: 1\n1: 2\n", "line 1 of .* has the name '0:'; .* save lists of neighbours as .adjlist"),
    ("edgelist", "a #4\nb a\n", "line 1 of .* has the name '#4'; put a name with '#' in quotes"),
    ("edgelist", "0-1\n1-2\n", "has no line with two names; write an edge as: ann bob"),
    ("edgelist", "4 3\n0 1\n1 2\n2 3\n", "line 1 of .* may be a node count"),
    ("edgelist", "0 1\n01 2\n", "has the nodes '1' and '01'; use one spelling"),
    ("edgelist", "0E+00 1\n1E+00 2\n", r"has the nodes '1' and '1E\+00'; use one spelling"),
    ("edgelist", "ann bob\nBob cid\n", "has the nodes 'bob' and 'Bob'"),
    ("edgelist", "ann bob\nbob, cid\n", "line 1 of .* has no ',', which separates names elsewhere"),
    ("edgelist", "0 1, 1 2\n", "line 1 of .* has the name '0 1'; write one edge per line"),
    ("edgelist", "\x1b[1mann bob\n", "or contain control characters"),
    ("csv", "Name,Friend\nAnn,Bob\nBob,Cid\n", "line 1 of .* like a header, [^;]*; pass --columns Name,Friend "),
    ("csv", "Ann,Cy\nsource,target\nAnn,Bob\n", "line 1 of .* is above the header, but may be an edge"),
    ("csv", "```\nsource,target\nAnn,Bob\n```\n", "line 4 of .* remove the Markdown fences"),
    ("txt", "0 1 1\n1 0 1\n1 1 0\n", "may be an adjacency matrix; save it as .mtx"),
    ("txt", "0 1 1 0\n1 0 1 0\n", "may be an adjacency matrix; save it as .mtx"),
    ("txt", "0 1 3\n1 0 2\n2 1 3\n3 0 2\n", "may list the neighbours of each node; save it as .adjlist"),
    ("txt", "3 3 2\n1 2 5\n2 3 5\n", "may begin with the size of a matrix"),
    ("txt", "a b 1,5\nb c 1,5\n", "may separate names by ',' or a space"),
    ("dot", "digraph { a -> b }", "has a directed edge from 'a' to 'b' and none back"),
    ("dot", "graph {\n a -> b }", "is not valid DOT: .*syntax error in line 2 near '->'"),
    ("dot", "graph { 1a -- b }", "is not valid DOT: .*badly delimited number '1a'"),
    ("dot", "graph { a -- b } graph { c -- d }", "save exactly one graph"),
    ("dot", "graph { a -- b } c -- d", "save exactly one graph"),
    ("dot", 'graph { "%a" -- b }', "has a node whose name is empty or starts with '%'"),
    ("dot", "", "is not valid DOT"),
    ("mtx", MATRIX + "coordinate pattern general\n2 3 1\n1 2\n", "is not square: it has 2 rows and 3 columns"),
    ("mtx", MATRIX + "coordinate pattern general\n2 2 1\n1 2\n", r"not symmetric: .* at \(1, 2\) and none at \(2, 1\)"),
    ("mtx", MATRIX + "coordinate pattern symmetric\n2 2 2\n2 1\n", "is not a valid Matrix Market file"),
    ("mtx", MATRIX + "coordinate pattern symmetric\n2 2 1\n3 1\n", "is not a valid Matrix Market file: Line 3"),
    ("mtx", MATRIX + "coordinate pattern symmetric\n2 2 1\n2 1x\n", "line 3 of .* has '1x'"),
    ("mtx", MATRIX + "coordinate pattern symmetric\n9999999999999 9999999999999 0\n", "would take about"),
    ("mtx", "2 2 1\n2 1\n", "has no Matrix Market banner"),
    ("csv", "source,target\nsource,a\na,target\n", "line 1 of .* or pass --columns source,target"),
    ("csv", "source,target,type\na,b,Directed\n", "line 2 of .* has a directed edge from 'a' to 'b' and none back"),
    ("csv", "source,target\nSmith, Al,Bo\n", "line 2 of .* has 'Bo' after its last column"),
    ("csv", "a;b,c\nb;c,d\n", "may separate names by ';' or ','"),
    ("csv", "a,b c\na,b d\n", "may separate names by ',' or a space"),
    ("csv", ",b\nb,c\n", "line 1 of .* has 'b', but not the other end of an edge; write both names in each line"),
    ("csv", "source,target,calls\nAnn,Bob,3\nTotal,,3\n", "line 3 of .* has 'Total', but .* remove totals"),
    ("csv", "source,target\nAnn,Bob\nDee,-\n", "line 3 of .* has the name '-'; leave the cell empty"),
    ("csv", 'Ann,"Bob, Cy"\nBob,Ann\nCy,Ann\n', "line 1 of .* has 'Bob, Cy' in one cell, and each part is a node"),
    ("csv", 'Ann,"Bob\nby"\nBob,Ann\n', "line 1 of .* has the name 'Bob.nby'; a name cannot .* control characters"),
    (
        "csv",
        "Person,Friend,Start,End\nAnn,Bob,2019,2021\nBob,Cy,2020,2022\n",
        "line 1 of .* has several columns that may be the ends of edges; choose two with --columns Person,Friend",
    ),
    ("csv", '"a,b\nb,c\n', "line 1 of .* has malformed quotes"),
    ("adjlist", "0: 1\n1 2\n", "line 2 of .* has no ':' after its node, but other lines do"),
    ("adjlist", "0:1 2\n1:2\n", "line 1 of .* has '0:1', which may be a node and its neighbour"),
    ("adjlist", "New York Rome\nRome\n", "line 1 of .* has 'York', which may be part of a name"),
    (
        "graphml",
        XML.format("", ENDS + "<edge source='a' target='x'/>"),
        "an edge to 'x', which is not one of its nodes",
    ),
    ("graphml", XML.format("", f"<node id='g'><graph>{ENDS}</graph></node>"), "holds 2 graphs; save exactly one"),
    ("graphml", XML.format("", ENDS + "<hyperedge/>"), "has a hyperedge"),
    ("net", "*Vertices 2\n*Edges\n1 3\n", "line 3 of .* has an edge to '3', which is not one of its nodes"),
    ("net", "*Vertices 9999999999999\n", "would take about"),
    ("net", "*Vertices 2\n3 Ann\n", "line 2 of .* has vertex '3'; use a number from 1 to 2"),
    ("net", "*Vertices 2\n*Partition\n", "line 2 of .* has '\\*Partition'"),
    ("net", "*Vertices 2\n*Vertices 2\n", "line 2 of .* is malformed or repeated"),
    ("json", '{"nodes": [{"id": "a"}, {"id": "a"}], "edges": []}', "has a second node 'a'"),
    ("json", '{"nodes": [{"id": "a"}], "arcs": []}', "there are no edges; expected a graph like"),
    ("g6", "&A_", "is neither graph6 nor sparse6, which cannot contain '&'"),
    ("g6", "D~", "is truncated, or is neither graph6 nor sparse6"),
    ("s6", ":~~~~~~~~", "would take about"),
    ("adjlist", "4 3\n2\n1 3 4\n2\n2\n", "line 4 of .* begins with '2', as line 2 does"),
    ("edgelist", "1" * 5000 + " 1\n", "has a name of over 1000 characters"),
    ("net", "*Vertices 4 2\n*Edges\n1 2\n", "line 3 of .* of a two-mode network; number the second mode from 3"),
    ("txt", "0.0e+00 1.0e+00 1.0e+00\n0.0e+00 0.0e+00 1.0e+00\n", "may be an adjacency matrix"),
    ("net", "*Vertices 3\n*Matrix\n0 1 0\n1 0 0\n", "line 2 of .* a matrix of 2 lines; write 3 lines of 3 numbers"),
    ("net", "*Vertices 2\n*Matrix\n0,0\n0,0\n", "line 3 of .* has 1 cells; write 2 lines of 2 numbers"),
    ("net", "*Vertices 2\n*Matrix\n0 inf\ninf 0\n", "line 3 of .* has 'inf'; write 1 for a link, and 0 for none"),
    ("net", "*Vertices 2\n1 a\n2 b\n1 2\n", r"line 4 of .* repeats vertex 1; if it is an edge, write '\*Edges'"),
    ("net", "*Vertices 3\n*Arcs\n1 2\n*Edges\n2 3\n", "line 3 of .* has a directed edge from '1' to '2'"),
    ("net", "*Vertices 2 2\n", "line 1 of .* is malformed or repeated"),
    ("net", "1 2\n*Vertices 2\n", "line 1 of .* is outside a section"),
    (
        "txt",
        "# Directed graph: links.txt\n# Nodes: 3 Edges: 2\n# FromNodeId\tToNodeId\n0\t1\n1\t2\n",
        "line 4 of .* has a directed edge from '0' to '1' and none back; .* remove line 1, which declares",
    ),
    ("tsv", "\n% asym unweighted\n1 2\n2 3\n", "line 3 of .* has a directed edge .* remove line 2, which declares"),
    ("mtx", MATRIX + "array real symmetric\n3 3\n0 1 0\n1 0 1\n0 1 0\n", "has 3 of 6 lines; write its lower triangle"),
    ("mtx", MATRIX + "array real skew-symmetric\n3 3\n1\n", "has 1 of 3 lines"),
    ("mtx", MATRIX + "coordinate real symmetric\n2 2 1\n2 1.0 1\n", "line 3 of .* a column that is not an integer"),
    ("mtx", MATRIX + "coordinate pattern symmetric\n20 20 1\n12 1e1\n", "line 3 of .* a column that is not an integer"),
    ("graphml", XML.format("", ENDS + "<edge source='a' target='b' directed='1'/>"), "has a directed edge from 'a'"),
    ("graphml", XML.format("", ENDS + "<node name='c'/>"), "has a node without an id"),
]


@pytest.mark.parametrize(("suffix", "content", "said"), REFUSED)
def test_what_may_be_another_graph_is_refused(suffix: str, content: str, said: str, tmp_path: Path) -> None:
    (tmp_path / f"graph.{suffix}").write_text(content)
    with pytest.raises(UsageError, match=said) as error:
        make_topology("file", file=tmp_path / f"graph.{suffix}")
    assert "\n" not in str(error.value)


@pytest.mark.parametrize(
    ("content", "columns", "edges"),
    [
        ("Person,Friend,Start,End\nAnn,Bob,2019,2021\nBob,Cy,2020,2022\n", ("person", "Friend"), "Ann-Bob Bob-Cy"),
        ("source;Who;Whom\nmail;Ann;Bob\nmail;Cy;\n", ("Who", "Whom"), "Ann-Bob Cy"),
        ("Our team\nWho,Whom\nAnn,Bob\n", ("Who", "Whom"), "Ann-Bob"),
        ("# From\tTo\n0\t1\n", ("From", "To"), "0-1"),
        ("a,Zoë\nAnn,Bob\nCy,\n", ("Zoe\u0308", "a"), "Ann-Bob Cy"),
        ("0,1\n0,2\n1,2\n", ("0", "1"), "0-2 1-2"),
        ("# a, b, weight\n1,2,7\n", ("b", "a"), "1-2"),
        ("source,target\nsource,a\na,target\n", ("source", "target"), "source-a a-target"),
    ],
)
def test_the_columns_can_be_said(content, columns, edges, tmp_path):
    (tmp_path / "graph.csv").write_text(content)
    assert edges_of(tmp_path / "graph.csv", columns) == edges


@pytest.mark.parametrize(
    ("suffix", "columns", "said"),
    [
        ("csv", ("b", "x"), r"line 1 of .* has no columns called 'x'; choose two of \['a', 'b', 'a', 'c'\]"),
        ("csv", ("b", "a"), "line 1 of .* has 2 columns called 'a'"),
        ("txt", ("b", "c"), "line 3 of .* repeats the header"),
        ("csv", ("b", "B"), "columns must be two different names"),
        ("csv", "ab", "columns must be two different names"),
        ("gexf", ("a", "b"), "is not a table such as a .csv; omit --columns"),
    ],
)
def test_columns_that_are_not_there(suffix, columns, said, tmp_path):
    (tmp_path / f"graph.{suffix}").write_text("a,b,a,c\n1,2,3,4\na,b,a,c\n")
    with pytest.raises(UsageError, match=said):
        edges_of(tmp_path / f"graph.{suffix}", columns)


@pytest.mark.parametrize("suffix", sorted(set(WRITERS) - {"g6"}))
def test_parallel_links_and_loops_get_one_warning(suffix: str, tmp_path: Path) -> None:
    file = tmp_path / f"graph.{suffix}"
    WRITERS[suffix](nx.MultiGraph([(0, 1), (0, 1), (0, 1), (1, 1), (1, 2)]), file)
    with pytest.warns(UserWarning, match=r"ignored 1 loop( and 2 parallel links)? in .*, starting with") as caught:
        assert edges_of(file) == "0-1 1-2"
    assert len(caught) == 1


GML_NODES = "node [ id 0 ] node [ id 1 ] node [ id 2 ]"
GML_EDGES = "edge [ source 0 target 1 ] edge [ source 0 target 1 ] edge [ source 1 target 2 ]"
WARNED = [
    # suffix, what the file holds, its edges, the warning
    ("gml", f"graph [ {GML_NODES} {GML_EDGES} ]", "0-1 1-2", "ignored 1 parallel link in"),
    ("graphml", XML.format("", ENDS + 2 * "<edge source='a' target='b'/>"), "a-b", "ignored 1 parallel link in"),
    ("txt", "# FromNodeId\tToNodeId\n0\t1\n1\t0\n1\t1\n1\t2\n2\t1\n", "0-1 1-2", "1 loop in .* '1' to '1' in line 4;"),
    ("txt", "0 1\n2 2\n", "0-1 2", "ignored 1 loop"),
    ("dot", "digraph { a -> a -> b -> a -> b }", "a-b", "ignored 1 loop and 1 parallel link in"),
    ("mtx", MATRIX + "coordinate real symmetric\n2 2 3\n1 1 4\n2 1 -1\n2 2 4\n", "1-2", "ignored 2 loops in"),
    ("mtx", MATRIX + "coordinate real symmetric\n3 3 2\n2 1 1\n3 1 0\n", "1-2 3", "value 0, which are not read"),
    ("csv", "Year,2020\nsource,target\na,b\n", "a-b", "line 1 of .* is skipped as a title; if it is an edge"),
    ("csv", "0,5,6\n1,6,7\n", "0-5 1-6", "column 3 of .* is read as weights, although it contains node names"),
    ("txt", "a b 1\na c 0\n", "a-b a-c", "with the weight 0 are read as edges"),
    ("txt", "a b 1.0e+00\na c 0.0e+00\n", "a-b a-c", "with the weight 0 are read as edges"),
    ("gml", f"graph [ {GML_NODES} ] edge [ source 0 target 1 ]", "0 1 2", "ignored 1 of the nodes and edges in"),
    ("gml", f"graph [ {GML_NODES} edge [ source 0 target 1 directed 1 ] ]", "0-1 2", "are read as going both ways"),
]


@pytest.mark.parametrize(("suffix", "content", "edges", "said"), WARNED)
def test_what_is_left_out_gets_one_warning(suffix: str, content: str, edges: str, said: str, tmp_path: Path) -> None:
    (tmp_path / f"graph.{suffix}").write_text(content)
    with pytest.warns(UserWarning, match=said) as caught:
        assert edges_of(tmp_path / f"graph.{suffix}") == edges
    assert len(caught) == 1


def test_a_third_column_of_friends_is_not_left_out_without_a_word(tmp_path):
    (tmp_path / "wide.csv").write_text("Name,Friend 1,Friend 2\nAnn,Bob,Cy\nBob,Cy,Eve\n")
    with pytest.warns(UserWarning, match="the column 'Friend 2' of .* is ignored, although it contains node names"):
        assert edges_of(tmp_path / "wide.csv", ("Name", "Friend 1")) == "Ann-Bob Bob-Cy"


def test_a_pajek_matrix_from_numpy_is_still_a_ring(tmp_path: Path) -> None:
    ring = nx.to_numpy_array(nx.cycle_graph(6))
    np.savetxt(tmp_path / "ring.net", ring, header="*Vertices 6\n*Matrix", comments="")
    assert edges_of(tmp_path / "ring.net") == "1-2 1-6 2-3 3-4 4-5 5-6"


def test_json_attributes_need_not_be_finite(tmp_path: Path) -> None:
    graph = nx.cycle_graph(5)
    graph.nodes[0]["latitude"] = float("nan")
    graph.edges[0, 1]["capacity"] = float("inf")
    (tmp_path / "ring.json").write_text(node_link_json(graph, "edges"))
    assert edges_of(tmp_path / "ring.json") == "0-1 0-4 1-2 2-3 3-4"
