"""``rayrdma topology``: what a graph tolerates, for people and as JSON, and what is no graph."""

from __future__ import annotations

import json
import sys
from pathlib import Path

import pytest

from rayrdma.clusters import solver
from rayrdma.clusters.isolation import WorkerCrashed
from tests.cli.command import Command


def shown(rayrdma: Command, *arguments: object) -> str:
    finished = rayrdma("topology", *arguments)
    assert (finished.code, finished.errors) == (0, "")
    return " ".join(finished.output.split())


@pytest.mark.slow
def test_a_graph_for_people(rayrdma: Command) -> None:
    text = shown(rayrdma, "petersen")
    for part in (
        "10, 15 edges, connected",
        "4/5 = 0.8 (exact",
        "paper tolerates 7 crashes of 10 (exact)",
        "Hybrid Ben-Or tolerates 8 crashes of 10 (exact); one more crash can block these survivors: {",
        "any algorithm tolerates 9 crashes of 10 (exact)",
        "Byzantine mm-robust-paxos tolerates 4 of 10 processes",
    ):
        assert part in text


def test_a_graph_that_is_not_connected_is_fine_and_said(rayrdma: Command) -> None:
    text = shown(rayrdma, "disjoint-clusters", "--sizes", "5,1,1")
    assert "7, 10 edges, not connected" in text
    assert "Hybrid Ben-Or tolerates 4 crashes of 7 (exact)" in text


def test_a_graph_as_json(rayrdma: Command) -> None:
    found = rayrdma("topology", "ring", "--processes", "8", "--json").json
    assert (found["n"], found["degree_min"], found["degree_max"]) == (8, 2, 2)
    assert found["expansion"]["fraction"] == "1/2"
    assert found["paper_bound"] == {"value": 5, "kind": "exact", "witness": []}
    assert (found["hbo_tolerance"]["value"], found["hbo_tolerance"]["kind"]) == (5, "exact")
    assert len(found["hbo_tolerance"]["witness"]) == 2
    cut = found["partition_bound"]["witness"]
    assert (found["partition_bound"]["value"], len(cut["s"]), len(cut["t"])) == (5, 2, 2)


def test_without_time_for_a_solver_a_certificate_and_an_attack_have_to_do(rayrdma: Command) -> None:
    text = shown(rayrdma, "random-regular", "--processes", "48", "--degree", "4", "--seconds", "0")
    assert "certified: at least" in text
    assert "attack found: at most" in text


def test_a_file_that_can_be_meant_in_two_ways_says_how_it_was_read(rayrdma: Command, tmp_path: Path) -> None:
    (tmp_path / "pandas.csv").write_text("0,1\n0,2\n1,2\n2,3\n")
    guessed = rayrdma("topology", "file", "--file", "pandas.csv")
    assert "4, 4 edges" in guessed.output
    assert (
        guessed.errors
        == "rayrdma: warning: line 1 of pandas.csv is read as an edge; if it is a header, pass --columns 0,1\n"
    )
    assert "4, 3 edges" in shown(rayrdma, "file", "--file", "pandas.csv", "--columns", "0, 1")


def test_a_graph_from_a_file_is_told_by_its_names(rayrdma: Command, tmp_path: Path) -> None:
    file = tmp_path / "friends.csv"
    file.write_text("Ann,New York\nNew York,Bob\nEve,\n")
    text = shown(rayrdma, "file", "--file", str(file))
    assert "4, 2 edges, not connected" in text
    assert "can block these survivors: {Eve}" in text
    assert "S = {Eve} and T = {Ann, New York, Bob} share no memory" in text
    found = rayrdma("topology", "file", "--file", str(file), "--json").json
    (alone,) = found["hbo_tolerance"]["witness"]  # a number, as --crash takes it
    assert found["names"][alone] == "Eve"
    assert found["partition_bound"]["witness"]["s"] == [alone]


def test_a_run_says_who_its_processes_are(rayrdma: Command, tmp_path: Path) -> None:
    (tmp_path / "two.csv").write_text("Ann,Bob\n")
    ran = rayrdma("run", "hybrid-ben-or", "--topology", "file", "--file", "two.csv")
    assert "p0 = Ann, p1 = Bob" in ran.output


def test_faults_and_the_diagram_use_the_names_of_a_graph_file(rayrdma: Command, tmp_path: Path) -> None:
    (tmp_path / "friends.csv").write_text('Ada,"Ada, Jr"\n"Ada, Jr",B&B\nB&B,p0\np0,Ada\n')
    run = "run", "hybrid-ben-or", "--topology", "friends.csv", "--json"
    for option, named, numbered in (
        ("--crash", "Ada@0, Ada, Jr@write:1", "p0@0,p1@write:1"),
        ("--pause", "B&B@0-2", "p2@0-2"),
        ("--partition", "Ada,B&B|Ada, Jr@0-2;B&B>Ada@3-4", "p0,p2|p1@0-2;p2>p0@3-4"),
        ("--byzantine", "B&B:silent", "p2:silent"),
    ):
        assert rayrdma(*run, option, named).json["faults"] == rayrdma(*run, option, numbered).json["faults"]
    ran = rayrdma(*run, "--crash", "p0@0", "--trace")
    assert ran.json["faults"] == ["p0@0"]
    assert "for the graph file's p0, write p3" in ran.errors
    assert ">B&amp;B</text>" in Path(ran.json["diagram"]).read_text()


@pytest.mark.parametrize(
    "command",
    [["topology"], ["run", "hybrid-ben-or", "--topology"], ["scale", "--engine", "sim", "--topology"]],
    ids=lambda command: command[0],
)
def test_a_path_is_accepted_as_a_topology(rayrdma: Command, command: list[str]) -> None:
    Path("friends.csv").write_text("Year,Person,Friend\n2020,Ann,Bob\n2021,Bob,Eve\n")
    finished = rayrdma(*command, "friends.csv", "--columns", "Person,Friend")
    assert finished.code == 0, finished.errors
    assert "friends.csv" in finished.output


def test_a_path_gives_the_same_graph_as_the_file_option(rayrdma: Command) -> None:
    Path("friends.csv").write_text("Ann,Bob\nBob,Eve\n")
    assert shown(rayrdma, "friends.csv") == shown(rayrdma, "file", "--file", "friends.csv")


def test_a_built_in_name_wins_over_a_file(rayrdma: Command) -> None:
    Path("petersen").write_text("Ann,Bob\n")
    assert rayrdma("topology", "petersen", "--json").json["n"] == 10
    assert rayrdma("topology", "petersen", "--json").json["byzantine"] == 4


def test_a_wrong_path_is_reported_as_a_file(rayrdma: Command) -> None:
    rayrdma.fails(64, ["cannot read missing.csv: No such file", "pass the path"], "topology", "missing.csv")
    rayrdma.fails(64, ["graphs/friends", "suffix"], "topology", "graphs/friends")
    rayrdma.fails(64, ["a.csv", "--file b.csv", "pass only one"], "topology", "a.csv", "--file", "b.csv")


@pytest.mark.parametrize("indent", [None, 2])
def test_a_json_graph_in_a_txt_file_is_read(rayrdma: Command, indent: int | None) -> None:
    graph = {"nodes": [{"id": "Ann"}, {"id": "Bob"}, {"id": "Eve"}], "links": [{"source": "Ann", "target": "Bob"}]}
    Path("graph.txt").write_text("\n" + json.dumps(graph, indent=indent))
    found = rayrdma("topology", "graph.txt", "--json").json
    assert (found["names"], found["edges"]) == (["Ann", "Bob", "Eve"], 1)
    rayrdma.fails(64, ["graph.txt holds JSON", "omit --columns"], "topology", "graph.txt", "--columns", "a,b")


@pytest.mark.parametrize("text", ['{"nodes": [{"id": 0}', '{"Ann": ["Bob"]}', "[[0, 1], [1, 2]]"])
def test_other_json_in_a_txt_file_gets_an_example(rayrdma: Command, text: str) -> None:
    Path("graph.txt").write_text(text)
    rayrdma.fails(64, ["graph.txt", "JSON", '{"nodes": [{"id": 0}'], "topology", "graph.txt")


def test_quoted_names_in_brackets_are_not_json(rayrdma: Command) -> None:
    Path("graph.txt").write_text('"[[a]]" b\nb c\n')
    assert rayrdma("topology", "graph.txt", "--json").json["edges"] == 2


def test_what_the_extra_brings_is_named(rayrdma: Command, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "networkx", None)
    Path("friends.gml").write_text("graph []")
    finished = rayrdma("topology", "file", "--file", "friends.gml")
    remedy = "run pip install '.[lab]' in rayrdma's source directory"
    assert (finished.code, finished.said()) == (69, f"this command needs networkx: {remedy}\n")


def test_scale_names_the_extra_before_it_runs(rayrdma: Command, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "scipy", None)
    rayrdma.fails(69, ["scipy", "[lab]"], "scale", "--engine", "sim", "--topology", "ring", "--processes", "100")
    assert not Path("runs").exists()


def test_parallel_links_and_loops_get_one_line(rayrdma: Command) -> None:
    Path("sites.csv").write_text("Ann,Bob\nAnn,Bob\nBob,Bob\n")
    finished = rayrdma("topology", "sites.csv", "--json")
    assert finished.json["edges"] == 1
    (line,) = finished.errors.splitlines()
    assert line.startswith("rayrdma: warning: ignored 1 loop and 1 parallel link in sites.csv")


def test_names_stay_text(rayrdma: Command) -> None:
    names = ["<img src=x>", "[/red]:smile:", "</script>", "a\x1b[2Jb"]
    graph = {"nodes": [{"id": name} for name in names], "edges": [{"source": names[0], "target": names[1]}]}
    Path("odd.json").write_text(json.dumps(graph))
    run = "run", "hybrid-ben-or", "--topology", "odd.json"
    for text in (shown(rayrdma, "odd.json"), " ".join(rayrdma(*run).output.split())):
        assert all(name in text for name in names[:3])
        assert "\x1b" not in text
    page = Path(rayrdma(*run, "--trace", "--json").json["diagram"]).read_text()
    assert "&lt;img src=x&gt;" in page
    assert "<img" not in page


def test_a_failed_solver_leaves_the_bounds(rayrdma: Command, monkeypatch: pytest.MonkeyPatch) -> None:
    def crash(*_: object) -> None:
        raise WorkerCrashed("its process ended: Killed")

    monkeypatch.setattr(solver, "call_isolated", crash)
    finished = rayrdma("topology", "random-regular", "--processes", "24", "--degree", "3")
    assert finished.code == 0
    assert "certified: at least" in finished.output
    (line,) = finished.errors.splitlines()
    assert line.startswith("rayrdma: warning: the exact solver failed (its process ended: Killed)")


def test_one_crash_is_singular(rayrdma: Command) -> None:
    Path("friends.csv").write_text("Ann,Bob\nBob,Eve\n")
    text = shown(rayrdma, "friends.csv")
    assert "tolerate 1 crash " in text
    assert "1 crashes" not in text
