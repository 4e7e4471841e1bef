"""A sweep's rows say what single runs say, and a point that fails is a row too."""

import csv
import json
import os
import shlex
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pandas
import pytest
from pandas._libs.parsers import STR_NA_VALUES

import rayrdma
from rayrdma import CrashSet, Experiment, RunConfig, ScalingConfig, Sweep, UsageError, make_topology
from rayrdma.cli import main
from rayrdma.laboratory.results.result import Cause
from rayrdma.laboratory.studies.sweep.measure import measure_live, result_row
from rayrdma.laboratory.studies.sweep.saved import SavedRows
from rayrdma.laboratory.studies.sweep.table import MISSING_VALUES
from tests.laboratory.results.pages import Page
from tests.laboratory.studies.sweep import protocols

pytestmark = pytest.mark.usefixtures("undrawn")
FILE = protocols.__file__
BEN_OR = "hybrid-ben-or-common-coin"


def read(result):
    return pandas.read_csv(result.table)


def test_each_row_has_the_result_of_its_experiment(tmp_path):
    options = {"topologies": ["ring", "random-regular"], "degrees": [3], "processes": [12], "schedule": "jitter"}
    result = Sweep([BEN_OR, "paxos"], fractions=[0, 0.75], seeds=2, **options).run(tmp_path)
    table = read(result)
    assert (len(table), result.exit_code, {*result.verdicts}) == (12, 0, {"decided", "blocked"})
    graphs = {"ring": make_topology("ring", processes=12)}
    graphs["random-regular(degree=3)"] = make_topology("random-regular", processes=12, degree=3)
    for row in table.itertuples():
        graph = graphs.get(row.topology)
        alone = Experiment(
            row.protocol,
            scaling=ScalingConfig(12, topology=graph),
            run=RunConfig(schedule="jitter", seed=row.seed),
            faults=[CrashSet("random", row.fraction)],
        ).run()
        assert (row.verdict, row.reason, row.crashed) == (alone.verdict, alone.reason, 12 * row.fraction)
        assert row.tolerated == (5 if graph is None else rayrdma.fault_tolerance(graph, seconds=5).hybrid_ben_or)
        for prefix, costs in ("", alone.costs), ("first_", alone.first_decision_costs):
            for name in rayrdma.Costs.__struct_fields__[:-1]:
                cell = getattr(row, prefix + name)
                assert pandas.isna(cell) if costs is None else cell == getattr(costs, name)


@pytest.mark.slow
@pytest.mark.parametrize(("engine", "names"), [("sim", [BEN_OR, "disk-paxos"]), ("array", [BEN_OR, "mm-paxos"])])
def test_the_command_of_a_row_repeats_its_run(engine, names, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    Path("my graph.csv").write_text("source,target\n" + "".join(f"n{id},n{(id + 2) % 9}\n" for id in range(9)))
    topologies = ["torus", "random-regular", "petersen", "my graph.csv"]
    swept = Sweep(names, topologies=topologies, degrees=[2], processes=[20], fractions=[0.7], seeds=3, engine=engine)
    table = read(swept.run("out"))
    assert {*table.processes} == {20, 10, 9}
    for row in table[table.seed > 0].itertuples():
        main([*shlex.split(row.command)[1:], "--json"])
        again = json.loads(capsys.readouterr().out)
        assert (again["verdict"], again["reason"]) == (row.verdict, row.reason)
        assert engine == "array" or again["costs"]["message_bytes"] == row.message_bytes


@pytest.mark.slow
def test_a_point_that_fails_is_a_row_and_the_others_run(tmp_path):
    names = [f"{FILE}:Fails", "hybrid-ben-or"]
    options = {"topologies": ["random-regular"], "degrees": [1], "processes": range(1, 7), "timeout": 3}
    result = Sweep(names, **options).run(tmp_path)
    table = read(result).set_index(["protocol", "processes"])
    assert [*table.verdict["fails"]] == ["decided", "error", "lost", "violated", "timeout", "decided"]
    assert [*table.verdict["hybrid-ben-or"]] == ["invalid", "decided"] * 3
    assert "KeyError" in table.reason["fails", 2]
    assert "exit code 3" in table.reason["fails", 3]
    assert table.reason["fails", 5] == "still running after 3 s; raise --timeout"
    assert "processes times degree must be even" in table.reason["hybrid-ben-or", 3]
    assert (result.exit_code, [*result.problems]) == (1, ["violated", "lost", "error", "timeout", "invalid"])

    replay = table.replay["fails", 4]
    assert rayrdma.replay(tmp_path / replay).reason == table.reason["fails", 4]
    assert result.replay == str(tmp_path / replay)
    page = Path(result.page).read_text()
    assert f'href="./{replay}"' in page
    assert "script" not in Page(page).tags

    assert Sweep(names, **options).run(tmp_path).new_runs == 1  # the lost one
    assert Sweep(names, **options | {"timeout": 1}).run(tmp_path).new_runs == 2


@pytest.mark.parametrize(
    ("cause", "losses", "verdict"),
    [
        (Cause.DECIDED, ["node0 has lost m1"], "lost"),
        (Cause.LOST, ["node0 has lost m1"], "lost"),
        (Cause.VIOLATION, ["node0 has lost m1"], "violated"),
        (Cause.WAITING, [], "blocked"),
        (Cause.STILL_ACTIVE, [], "timeout"),
        (Cause.SLOW_ACTOR, [], "timeout"),
        (Cause.OWN_CODE, [], "timeout"),
    ],
)
def test_the_verdict_of_a_live_row_follows_from_the_cause_and_the_losses(cause, losses, verdict, tmp_path):
    grid = Sweep(["paxos"], processes=[3], engine="ray")._grid
    (point,) = grid.points()
    result = msgspec.structs.replace(Experiment("paxos").run(), verdict=cause.verdict, cause=cause, losses=losses)
    row = result_row(grid.job(point), result)
    assert row.verdict == verdict
    SavedRows(tmp_path, grid).add(row, None)
    assert (point in SavedRows(tmp_path, grid).rows) == (verdict != "lost")


def test_a_fraction_that_crashes_nobody_is_no_success(tmp_path):
    sweep = Sweep(["paxos"], processes=[3, 10], fractions=[0, 0.1])
    for result in sweep.run(tmp_path), sweep.run(tmp_path):
        assert (result.verdicts, result.exit_code) == ({"decided": 4}, 2)
        assert result.untested == ["a fraction of 0.1 crashes none of 3 processes"]
    assert [*read(result).crashed] == [0, 0, 0, 1]


def test_a_protocol_without_a_valid_point_is_no_success(tmp_path):
    result = Sweep([protocols.Refuses, "paxos"], processes=[2]).run(tmp_path)
    assert (result.untested, result.exit_code) == (["refuses has no valid point"], 2)
    assert Sweep([protocols.Refuses, "paxos"], processes=[1, 2]).run(tmp_path).exit_code == 0


@pytest.mark.parametrize("verdict", ["invalid", "blocked"])
def test_a_row_that_an_earlier_version_may_have_misjudged_runs_again(verdict, tmp_path):
    grid = Sweep(["paxos"], processes=[3], engine="ray")._grid
    row = grid.job(*grid.points()).row(verdict, "")
    SavedRows(tmp_path, grid).add(msgspec.structs.replace(row, version="0.4.9"), None)
    saved = SavedRows(tmp_path, grid)
    assert not saved.rows
    saved.add(row, None)
    assert SavedRows(tmp_path, grid).rows


def test_a_failure_after_the_start_is_never_invalid(tmp_path):
    result = Sweep([protocols.Refuses], processes=[1, 2, 3]).run(tmp_path)
    assert ([*read(result).verdict], result.exit_code) == (["decided", "invalid", "error"], 65)


@pytest.mark.parametrize(("is_in_set_up", "verdict"), [(True, "invalid"), (False, "error")])
def test_a_live_point_is_invalid_only_if_its_set_up_refuses_it(is_in_set_up, verdict, monkeypatch):
    def refuse(*arguments):
        raise UsageError("a message is too long")

    def start(*arguments):
        return nullcontext(SimpleNamespace(rounds=refuse))

    monkeypatch.setattr("rayrdma.actors.coordinator.Coordinator.start", refuse if is_in_set_up else start)
    grid = Sweep(["paxos"], processes=[3], engine="ray")._grid
    assert measure_live(grid.job(*grid.points())).row.verdict == verdict


def test_a_point_that_is_too_large_for_the_default_graph_names_a_sparse_one(tmp_path):
    rows = read(Sweep(["mm-paxos-linear"], processes=[100_000]).run(tmp_path))
    assert {*rows.verdict} == {"invalid"}
    assert rows.reason[0].endswith("--topology random-regular --degree 8")


def test_clients_add_no_fault_tolerance(tmp_path):
    assert [*read(Sweep([protocols.Service], processes=[3]).run(tmp_path)).tolerated] == [1]


def test_a_name_stays_text(tmp_path):
    result = Sweep([protocols.Formula], processes=[2]).run(tmp_path)
    (row,) = csv.DictReader(Path(result.table).read_text().splitlines())
    assert row["protocol"] == f"'{protocols.Formula.name}"
    assert "&lt;b&gt;$_$&lt;/b&gt; 名" in Path(result.page).read_text()
    assert Sweep([protocols.Formula], processes=[2]).run(tmp_path).new_runs == 0


def test_no_name_reads_as_a_missing_value(tmp_path):
    assert {text for text in STR_NA_VALUES if text and not text.startswith("-")} <= MISSING_VALUES
    sweep = Sweep([type("Absent", (protocols.Plain,), {"name": "NA"})], processes=[2])
    assert [*read(sweep.run(tmp_path)).protocol] == ["'NA"]
    assert sweep.run(tmp_path).new_runs == 0


def kill_the_worker(job):
    os._exit(3)


def test_a_bound_that_fails_does_not_stop_the_sweep(tmp_path, monkeypatch):
    monkeypatch.setattr("rayrdma.laboratory.studies.sweep.api.prove_bound", kill_the_worker)
    with pytest.warns(UserWarning, match="the bound of ring with n = 5 is unknown.*exit code 3"):
        (row,) = read(Sweep(["mm-paxos"], topologies=["ring"], processes=[5]).run(tmp_path)).itertuples()
    assert (row.verdict, pandas.isna(row.tolerated)) == ("decided", True)


@pytest.mark.parametrize(
    ("names", "options", "said"),
    [
        (["paxos"], {"seeds": 10**9}, "1,000,000,000 points, and the limit is 1,000,000"),
        (["paxos"], {"processes": range(1, 10**9)}, "limit is 1,000,000 points"),
        (["paxos"], {"seeds": 0}, "number of seeds"),
        (["paxos"], {"fractions": [50]}, "less than 1, not 50"),
        (["paxos"], {"fractions": [float("nan")]}, "not nan"),
        (["paxos"], {"processes": []}, "paxos needs its numbers of processes"),
        (["paxos"], {"processes": 3}, "pass a list"),
        (["paxos"], {"topologies": ["ring"]}, "omit the topologies"),
        (["paxos"], {"engine": "array"}, "use --engine sim for paxos"),
        (["paxos"], {"engine": "ray", "schedule": "jitter"}, "only the simulator has schedules"),
        (["paxos"], {"crash": "worst"}, "--topology none"),
        ([BEN_OR], {"engine": "array", "max_events": 1}, "omit --max-events"),
        ([BEN_OR], {"topologies": ["torus"], "processes": [10**30 + 57]}, "no engine runs"),
        (["paxos"], {"fractions": [1 - 1e-13]}, "less than 1"),
        (["paxos"], {"timeout": 0}, "above 0"),
        ("paxos", {}, "pass a list"),
        ([], {}, "at least one protocol"),
        ([BEN_OR], {"topologies": ["random-regular"]}, "needs --degree"),
        ([BEN_OR], {"topologies": ["ring"], "degrees": [4]}, "none of the sweep's topologies takes --degree"),
        ([BEN_OR], {"topologies": ["rnig"]}, "there is no topology 'rnig'"),
        ([protocols.Plain, type("Other", (protocols.Plain,), {"value": 1})], {}, "both named 'plain'"),
    ],
)
def test_an_invalid_sweep_is_refused_at_once(names, options, said):
    with pytest.raises(UsageError, match=said):
        Sweep(names, **{"processes": [3]} | options)


@pytest.mark.parametrize(
    ("verdicts", "code"),
    [("blocked invalid", 0), ("invalid", 64), ("decided unknown", 2), ("timeout error", 65), ("error lost", 69)],
)
def test_the_exit_code(verdicts, code):
    result = rayrdma.SweepResult("", "", [], 0, 0, {}, {})
    assert msgspec.structs.replace(result, verdicts=dict.fromkeys(verdicts.split(), 1)).exit_code == code
