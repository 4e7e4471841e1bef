"""Latencies between sites, from matrices as people save them and from the weights of graph files."""

import math
import pickle
import random
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import networkx as nx
import numpy as np
import pytest

from rayrdma.clusters import shortest_paths
from rayrdma.clusters.files import READERS
from rayrdma.clusters.topology import make_topology
from rayrdma.laboratory.sites import GRAPH_SUFFIXES, Sites, read_sites
from rayrdma.model.errors import UsageError

EXAMPLE = Path(__file__).parents[2] / "examples/services/sites.csv"
NAMES = "a", "b", "c"
MATRIX = (0, 30, 35.5), (30, 0, 65), (35.5, 65, 0)
CLEAN = "site,a,b,c\na,0,30,35.5\nb,30,0,65\nc,35.5,65,0\n"


def read(folder: Path, text: str, name: str = "sites.csv") -> Sites:
    (folder / name).write_text(text, encoding="utf-8", newline="")
    return read_sites(folder / name)


def latencies(sites: Sites) -> tuple[tuple[float, ...], ...]:
    return tuple(tuple(sites.between(one, other) for other in range(sites.count)) for one in range(sites.count))


def test_the_example_has_five_sites() -> None:
    sites = read_sites(str(EXAMPLE))
    assert (sites.count, sites.largest, sites.source) == (5, 130, str(EXAMPLE))
    assert (sites.names[2], sites.between(2, 3), sites.between(2, 2)) == ("europe", 105, 0.5)


def test_a_matrix_needs_no_numpy() -> None:
    code = f"from rayrdma.laboratory.sites import *; read_sites({str(EXAMPLE)!r}); import sys; print(*sys.modules)"
    assert "numpy" not in subprocess.check_output([sys.executable, "-c", code], text=True).split()


@pytest.mark.parametrize(
    "text",
    [
        CLEAN,
        "\ufeff" + CLEAN.replace("\n", "\r\n"),
        "sep=;\n" + CLEAN.replace(",", ";").replace(".", ","),
        CLEAN.replace(",", "\t"),
        CLEAN.replace(",", "   ").replace("site", ""),
        CLEAN.replace("35.5", '"35,5"').replace("b", '"b"'),
        CLEAN.replace("\n", ",,\n") + ",,,,,\n\n",
        "Latencies of 2026, one-way\n,,,,\n,site,a,b,c\n,a,0,30,35.5\n,b,30,0,65\n,c,35.5,65,0\nSource: a guess\n",
        ",a,b,c\nC ,35.5,65,0\na,0,30,35.5\nb,30,0,65\n",
        ",a,b,c\na,,30,35.5\nb,30,-,65\nc,35.5,65,\u2014\n",
        ",a,b,c\na,,30,35.5\nb,,,65\nc,,,\n",
        ",a,b,c\na\nb,30\nc,35.5,65\n",
        ",a,b,c\na,-,-,-\nb,30,-,-\nc,35.5,65,-\n",
        ",a,b,c\na,0,30,35.5\nb,0,0,65\nc,0,0,0\n",
        ",a,b,c\na,0ms,30 ms,35500us\nb,0.03s,0,65\u00a0ms\nc,35500 \u00b5s,6.5E+01,0\n",
        "latency (\u00b5s),a,b,c\na,0,30000,35500\nb,30000,0,65000\nc,35500,65ms,0\n",
        '"a","b","c"\n"a",0,30,35.5\n"b",30,0,65\n"c",35.5,65,0\n',
        "a,b,c\n0,30,35.5\n30,0,65\n35.5,65,0\n",
        "a,0,30,35.5\nb,30,0,65\nc,35.5,65,0\n",
        ",site,a,b,c\n0,a,0,30,35.5\n1,b,30,0,65\n2,c,35.5,65,0\n",
        "| | a | b | c |\n|---|---|---|---|\n| a | 0 | 30 | 35.5 |\n| b | 30 | 0 | 65 |\n| c | 35.5 | 65 | 0 |\n",
    ],
)
def test_a_saved_matrix_equals_the_clean_one(tmp_path: Path, text: str) -> None:
    sites = read(tmp_path, text)
    assert (sites.names, sites.matrix) == (NAMES, MATRIX)


@pytest.mark.parametrize(
    "text",
    [
        "0,30,35.5\n30,0,65\n35.5,65,0\n",
        ",30,35.5\n30,,65\n35.5,65,\n",
        "0,30,35.5\n,0,65\n,,0\n",
        ",0,1,2\n0,0,30,35.5\n1,30,0,65\n2,35.5,65,0\n",
        "0,1,2\n0,30,35.5\n30,0,65\n35.5,65,0\n",
    ],
)
def test_sites_without_names_are_numbered(tmp_path: Path, text: str) -> None:
    sites = read(tmp_path, text)
    assert (sites.names, sites.matrix) == (("0", "1", "2"), MATRIX)


@pytest.mark.parametrize(
    ("text", "factor"),
    [
        (CLEAN.replace("site", "Region(s)"), 1),
        (CLEAN.replace("site", "latency(s)"), 1000),
        ("# measured in us-east-1\n" + CLEAN, 1),
        ("Latency in US regions (ms)\n" + CLEAN, 1),
        ("Means over 60 seconds\n" + CLEAN, 1),
        ("Unit: us\n" + CLEAN, 0.001),
        ("One way / \u00b5s\n" + CLEAN, 0.001),
        (CLEAN + "All values are in microseconds\n", 0.001),
    ],
)
def test_a_unit_counts_wherever_it_is_stated_and_no_other_word_does(tmp_path: Path, text: str, factor: float) -> None:
    assert read(tmp_path, text).between(0, 1) == pytest.approx(30 * factor)


def test_a_site_may_be_called_na(tmp_path: Path) -> None:
    assert read(tmp_path, ",NA,EU\nNA,0,40\nEU,40,0\n").names == ("NA", "EU")


def test_the_row_is_the_sender(tmp_path: Path) -> None:
    assert read(tmp_path, ",a,b\nb,7,0.25\na,0.5,5\n").matrix == ((0.5, 5), (7, 0.25))


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("", "has no latencies"),
        (CLEAN.replace("c,35.5,65,0\n", ""), "has a column for 'c' but no row"),
        ("site,a,b\na,0,30\nb,30,0\nc,35.5,65\n", "has a row for 'c' but no column"),
        (CLEAN + "b,30,0,65\n", "has 2 rows for 'b'"),
        (CLEAN + "mean,21,31,33\n", "has a row for 'mean' but no column"),
        (CLEAN.replace("0,65", "0,-65"), "from 'b' to 'c' is -65"),
        (CLEAN.replace("0,65", "0,inf"), "from 'b' to 'c' is 'inf'"),
        (CLEAN.replace("0,65", "0,1e999"), "from 'b' to 'c' is 1e999"),
        (CLEAN.replace("0,65", "0,NaN"), "from 'b' to 'c' is missing"),
        (CLEAN.replace("b,30,0,65", "b,0,65"), "from 'b' to 'c' is missing"),
        (CLEAN.replace("0,65", "0,60-70"), "from 'b' to 'c' is '60-70'"),
        (CLEAN.replace("0,65", '0,"1,500"'), "may mark thousands; write 1500 or 1,5000"),
        (";a;b\na;0,5;1.500\nb;30;0\n", "may mark thousands"),
        (CLEAN.replace(".", ","), "has a column without a name"),
        (CLEAN.replace("site", "RTT (ms)"), "says 'RTT', but latencies are one-way"),
        (CLEAN + "These are round trips\n", "says 'round trips', but latencies are one-way"),
        ("Latency in US regions\n" + CLEAN, "says 'US', which leaves its unit unclear"),
        ("In seconds\n" + CLEAN.replace("site", "(ms)"), "says 'seconds' and 'ms', which leaves its unit unclear"),
        ("0,1,2,3\n1,0,4,5\n2,4,0,6\n", "is not square"),
        ("0.5,30,35\n30,0.5,65\n", "may be a matrix or a list of edges"),
        ("1,30,35\n31,1,65\n36,66,1\n", "may be a matrix or a list of edges"),
        (",1,2,3,4,9\n,,5,6,7,8\n,,,8,9,7\n,,,,9,6\n,,,,,5\n,,,,,\n", "no names"),
        ("source,target\na,b\nb,c\n", "has no latencies"),
        ("source,target,km\na,b,5\nb,c,7\n", "attribute called latency"),
        ("source,target,latency\na,b,5\nb,c,\n", "in line 3 of .*, the latency from 'b' to 'c' is missing"),
        ("source,target,latency\na,b,5\nb,c,-7\n", "from 'b' to 'c' is -7"),
        ("source,target,latency\na,b,5\nc,d,7\n", "no path from 'a' to 'c'"),
    ],
)
def test_a_bad_file_gets_one_line(tmp_path: Path, text: str, cause: str) -> None:
    with pytest.raises(UsageError, match=cause) as raised:
        read(tmp_path, text)
    assert "\n" not in str(raised.value)


def test_values_in_python() -> None:
    pd = pytest.importorskip("pandas")
    frame = pd.DataFrame(MATRIX, index=NAMES, columns=NAMES)
    for value in (MATRIX, np.array(MATRIX), np.triu(MATRIX), [np.array(row) for row in MATRIX], pd.DataFrame(MATRIX)):
        assert read_sites(value) == Sites(("0", "1", "2"), MATRIX)
    triangle = {"a": {"b": 30, "c": "35.5ms"}, "b": {"c": 65}}
    frames = frame, frame[::-1], frame.reset_index(), frame.reset_index(drop=True), frame.replace(0, math.nan)
    for value in (triangle, frame.to_dict(), *frames):
        assert read_sites(value) == Sites(NAMES, MATRIX)


@pytest.mark.parametrize(
    ("value", "cause"),
    [
        ([], "has no sites"),
        (None, "has?v?e? None in place of a row"),
        ([1, 2], "1 in place of a row"),
        ([[0, 1], [1]], "is not square"),
        ([[0, -1], [1, 0]], "from '0' to '1' is -1"),
        ([[0, math.inf], [1, 0]], "is 'inf'"),
        ([[0, math.nan], [math.nan, 0]], "is missing"),
        ([[0, True], [1, 0]], "is 'True'"),
        ({"a": 1}, "must map each site to a mapping"),
        ({"a": {"b": 1, "c": 2}}, "from 'b' to 'c' is missing"),
        ("sites.xlsx", "save the latencies as CSV"),
        ("missing.csv", "cannot read missing.csv"),
    ],
)
def test_a_bad_value_gets_one_line(value: Any, cause: str) -> None:
    with pytest.raises(UsageError, match=cause):
        read_sites(value)


def write_json(graph: Any, file: Path) -> None:
    file.write_bytes(msgspec.json.encode(nx.node_link_data(graph, edges="edges")))


def write_table(graph: Any, file: Path) -> None:
    rows = (f"{one};{other};7;{1000 * weight:g}" for one, other, weight in graph.edges(data="weight"))
    file.write_text("\n".join(("from;to;weight;Latency (us)", *rows)))


def write_dot(graph: Any, file: Path) -> None:
    edges = (f'{one} -- {other} [latency="{weight}ms"]' for one, other, weight in graph.edges(data="weight"))
    file.write_text(f"graph {{ {'; '.join(edges)} }}")


def write_matrix_market(graph: Any, file: Path) -> None:
    from scipy.io import mmwrite

    mmwrite(file, nx.to_scipy_sparse_array(graph, nodelist=sorted(graph)))


WRITERS: dict[str, Callable[[Any, Path], object]] = {
    "g.edgelist": nx.write_edgelist,
    "g.txt": nx.write_weighted_edgelist,
    "g.csv": write_table,
    "g.gml": nx.write_gml,
    "g.graphml": nx.write_graphml,
    "g.gexf": nx.write_gexf,
    "g.net": nx.write_pajek,
    "g.json": write_json,
    "g.dot": write_dot,
    "g.mtx": write_matrix_market,
}


@pytest.mark.parametrize("name", WRITERS)
def test_a_graph_gives_shortest_paths_in_the_numbering_of_its_topology(tmp_path: Path, name: str) -> None:
    graph = nx.Graph()
    graph.add_weighted_edges_from([(3, 1, 2.5), (1, 0, 10.0), (0, 2, 1.5), (2, 1, 4.0), (3, 0, 20.0)])
    WRITERS[name](graph, tmp_path / name)
    sites = read_sites(tmp_path / name)
    assert latencies(sites) == ((0, 5.5, 1.5, 8), (5.5, 0, 4, 2.5), (1.5, 4, 0, 6.5), (8, 2.5, 6.5, 0))
    assert sites.largest == 8
    assert sites.names == (make_topology("file", file=tmp_path / name).names or ("0", "1", "2", "3"))
    for copy in (pickle.loads(pickle.dumps(sites)), msgspec.json.decode(msgspec.json.encode(sites), type=Sites)):
        assert (copy, hash(copy), latencies(copy)) == (sites, hash(sites), latencies(sites))


def test_a_graph_may_have_directions_loops_and_parallel_links(tmp_path: Path) -> None:
    sites = read(tmp_path, "a,b,5\nb,a,7\na,a,0.5\nb,c,9\nb,c,2\n")
    assert latencies(sites) == ((0.5, 5, 7), (7, 0, 2), (9, 2, 0))


def test_every_format_of_graphs_is_known() -> None:
    assert {*GRAPH_SUFFIXES, ".csv", ".tsv", ".txt"} == {*READERS, ".graphml", ".gexf"}


def test_an_edited_replay_file_cannot_hold_sites_that_do_not_match() -> None:
    with pytest.raises(msgspec.ValidationError, match="do not match"):
        msgspec.json.decode('{"names": ["a", "b"], "matrix": [[0, 1]]}', type=Sites)


@pytest.mark.parametrize("is_directed", [False, True])
def test_the_search_from_both_ends_agrees_with_networkx(monkeypatch: pytest.MonkeyPatch, is_directed: bool) -> None:
    monkeypatch.setattr(shortest_paths, "MAX_NODES_WITH_ROWS", 0)
    monkeypatch.setattr(shortest_paths, "MAX_NODES_WITH_EXACT_LONGEST", 0)
    rng, graph = random.Random(0), nx.connected_watts_strogatz_graph(60, 4, 0.3, seed=0)
    graph = graph.to_directed() if is_directed else graph
    nx.set_edge_attributes(graph, {edge: rng.choice((0, 1, 2, 5, 40)) for edge in graph.edges}, "weight")
    sites = Sites(tuple(map(str, graph)), arcs=tuple(graph.edges(data="weight")))
    expected = dict(nx.all_pairs_dijkstra_path_length(graph))
    assert latencies(sites) == tuple(tuple(expected[one][other] for other in range(60)) for one in range(60))
    assert 1 <= sites.largest / max(map(max, latencies(sites))) <= 2


@pytest.mark.parametrize("make", [nx.cycle_graph, nx.star_graph])
def test_neighbours_in_a_large_graph_need_only_a_local_search(monkeypatch: pytest.MonkeyPatch, make: Any) -> None:
    arcs = tuple((one, other, 1.0 + other % 7) for one, other in make(5_000).edges)
    sites, pushed = Sites(tuple(map(str, range(5_001))), arcs=arcs), list[object]()
    push = shortest_paths.heappush  # type: ignore[attr-defined]
    monkeypatch.setattr(shortest_paths, "heappush", lambda heap, item: (pushed.append(item), push(heap, item)))
    assert all(sites.between(one, other) == sites.between(other, one) == ms for one, other, ms in arcs)
    assert len(pushed) < 5 * len(arcs)
