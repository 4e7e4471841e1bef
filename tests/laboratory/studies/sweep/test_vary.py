"""Anything can be an axis, and each axis and each metric is a column."""

import csv
import json
import shlex
import shutil
import sys
from pathlib import Path

import numpy as np
import pandas
import pytest

import rayrdma
from rayrdma import Links, Sweep, UsageError
from rayrdma.actors import by_value
from rayrdma.cli import main
from rayrdma.laboratory.studies.sweep.measure import _experiment
from tests.laboratory.studies.sweep import measured
from tests.laboratory.studies.sweep.measured import Awkward, Fragile, Pinger

pytestmark = pytest.mark.usefixtures("undrawn")


@pytest.fixture(autouse=True)
def in_a_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("sys.path", sys.path[:])
    shutil.copy(measured.__file__, "mine.py")


def sweep(protocol=Pinger, out="out", **options):
    return Sweep([protocol], **{"processes": [2], "jobs": 1} | options).run(out)


def read(result):
    return pandas.read_csv(result.table)


def test_parameters_links_and_the_duration_are_axes():
    vary = {"k": np.array([3, 1]), "latency": ["2ms", 4], "duration": ["25ms", "1s"]}
    table = read(sweep(vary=vary, links=Links(ordered=True)))
    columns = "k", "latency", "duration", "doubled", "value.mean", "delay_ms.max", "value.count"
    assert table[[*columns]].to_numpy().tolist() == [
        [k, latency, duration, 2 * k, k, latency, count]
        for k in (3, 1)
        for latency in (2, 4)
        for duration, count in ((25, 3), (1000, 5))
    ]
    assert {*table.links} == {"latency=2,ordered=true", "latency=4,ordered=true"}


@pytest.mark.slow
def test_a_sweep_with_axes_grows_to_the_same_table_whatever_the_spelling():
    sweep(vary={"k": [1], "loss": [0.1]})
    grown = sweep(vary={"loss": ["10%", 0.1], "k": ["1", 2]}, seeds=2)
    at_once = sweep(vary={"k": [1, 2], "loss": [0.1]}, seeds=2, out="at once")
    assert (grown.runs, grown.new_runs) == (4, 3)
    assert Path(grown.table).read_bytes() == Path(at_once.table).read_bytes()


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("options", "said"),
    [
        ({"vary": {"k": [2]}}, "n = 2, k = 1, fraction"),
        ({"vary": {"k": [1], "pings": [1]}}, "k = 1"),
        ({"links": "loss=0.1"}, "the default of --links"),
        ({"duration": 20}, "--duration 30"),
        ({"pause": "p1@1-2"}, "the default of --pause"),
        ({"crash": "p1@1"}, "--crash random"),
        ({"byzantine": "p1:silent"}, "the default of --byzantine"),
    ],
)
def test_rows_of_other_conditions_are_never_mixed_in(options, said):
    saved = {"vary": {"k": [1]}, "duration": 30}
    sweep(**saved)
    with pytest.raises(UsageError, match=f"holds another sweep, with .*{said}"):
        sweep(**saved | options)


def test_no_name_takes_the_place_of_another_column():
    vary = {"k": [7], "timeout": [0.5], "label": ["=x", "NA", "007"], "protocol.jitter": [-1], "links.jitter": [0]}
    result = sweep(Awkward, vary=vary)
    content = Path(result.table).read_bytes()
    rows = [*csv.DictReader(content.decode().splitlines())]
    assert [row["label"] for row in rows] == ["'=x", "'NA", "007"]
    expected = {"k": "7", "vary_timeout": "0.5", "timeout": "600.0", "protocol.jitter": "-1", "links.jitter": "0"}
    expected |= {"messages": "5", "metric_messages": "0", "metric_k": "1", "'=1+1": "2", "metric_value.mean": "3"}
    expected |= {"value.mean": "7", "metric_metric_x": "4", "two\\nlines": "5", "'NA": "7"}
    assert expected.items() <= rows[0].items()
    assert sweep(Awkward, vary=vary).new_runs == 0
    assert Path(result.table).read_bytes() == content


def test_a_metric_that_raises_or_is_nan_loses_no_row():
    result = sweep(Fragile, vary={"k": [3, 2, 1]})  # the column of the metric appears only with the second row
    table = read(result)
    assert ([*table.verdict], [*table.fragile.fillna(-1)]) == (["error", "done", "done"], [-1, -1, 1])
    assert "the metric fragile of fragile,k=3 raised KeyError" in table.reason[0]
    assert (result.exit_code, sweep(Fragile, vary={"k": [3, 2, 1]}).new_runs) == (65, 0)


@pytest.mark.slow
def test_a_table_with_metrics_that_pandas_has_saved_still_holds():
    result = sweep(vary={"k": [1, 2]}, duration=30)
    content = Path(result.table).read_bytes()
    read(result).to_csv(result.table, index=False)
    assert sweep(vary={"k": [1, 2]}, duration=30).new_runs == 0
    assert Path(result.table).read_bytes() == content


def test_a_sweep_that_uses_nothing_new_has_the_released_columns():
    columns = [*read(sweep("paxos", processes=[3])).columns]
    assert (len(columns), columns[4:6], columns[-1]) == (43, ["seed", "engine"], "digest")


@pytest.mark.slow
def test_an_edited_file_of_latencies_outdates_only_its_rows():
    def run():
        return sweep(vary={"latency": ["one.csv", Path("other sites.csv")]})

    for name in "one.csv", "other sites.csv":
        Path(name).write_text("site,a,b\na,0,3\nb,3,0\n")
    assert [*read(run())["delay_ms.max"]] == [3, 3]
    Path("one.csv").write_text("site,a,b\na,0,4\nb,4,0\n")
    with pytest.warns(UserWarning, match="matrix of latencies of pinger has changed, so 1 point will run again"):
        assert [*read(run())["delay_ms.max"]] == [4, 3]
    assert [*pandas.read_csv("out/outdated.csv").latency] == ["one.csv"]


@pytest.mark.slow
def test_a_point_whose_samples_are_gone_runs_again():
    Path("out", read(sweep(seeds=2)).samples[1]).unlink()
    assert sweep(seeds=2).new_runs == 1


@pytest.mark.slow
def test_the_command_of_a_row_repeats_its_run_with_every_fault(capsys):
    Path("my sites.csv").write_text("site,a,b\na,1,3\nb,3,1\n")
    faults = "--crash 'p1@5-15ms:down,random@25' --pause p2@1-4 --partition 'p0|p3@2ms-8ms' --byzantine p4:mine.py:Liar"
    axes = "--processes 8 --fraction 0,0.25 --vary k=2 --vary loss=20% --duration 45ms --machines 2"
    links = "--links 'latency=my sites.csv,jitter=500us,cpu=10us,bandwidth=1Mbps'"
    assert main(shlex.split(f"sweep mine.py:Pinger,pings=4 {axes} {links} {faults} --jobs 1 --json")) == 0
    capsys.readouterr()
    table = pandas.read_csv("results/results.csv")
    assert table["value.max"].max() == 99
    for row in table.to_dict("records"):
        main([*shlex.split(row["command"])[1:], "--json"])
        again = json.loads(capsys.readouterr().out)
        assert len(again["faults"]) == 4 + row["crashed"]
        assert (again["metrics"], again["costs"]["messages"]) == ({"doubled": row["doubled"]}, row["messages"])
        assert again["samples"]["delay_ms"]["mean"] == pytest.approx(row["delay_ms.mean"], rel=1e-12)


@pytest.mark.slow
def test_a_violation_replays_with_its_parameters_links_and_behaviour():
    result = sweep("mine.py:Checked", vary={"k": [1, 2]}, processes=[3], links="jitter=1", byzantine="p2:mine.py:Liar")
    assert [*read(result).verdict] == ["done", "violated"]
    assert rayrdma.replay(result.replay).reason == read(result).reason[1]


@pytest.mark.slow
def test_an_edited_behaviour_outdates_the_rows():
    assert read(sweep("mine.py:Pinger", byzantine="p1:mine.py:Liar"))["value.max"][0] == 99
    Path("mine.py").write_text(Path("mine.py").read_text().replace("Ping(99)", "Ping(100)"))
    with pytest.warns(UserWarning, match="has changed, so 1 point will run again"):
        assert read(sweep("mine.py:Pinger", byzantine="p1:mine.py:Liar"))["value.max"][0] == 100


def test_a_live_point_can_send_its_class_to_actors_and_has_its_faults_in_seconds():
    options = {"vary": {"k": [5]}, "crash": "p1@0.5-1:down", "pause": "p0@20ms-30ms", "duration": "2s"}
    grid = Sweep([Pinger], processes=[2], engine="ray", **options)._grid
    scenario = _experiment(grid.job(*grid.points())).scenario()
    assert by_value.load(by_value.dump(scenario.protocol, [scenario.protocol])).k == 5
    assert ([*map(str, scenario.faults)], scenario.duration) == (["p1@0.5-1:down", "p0@0.02-0.03"], 2000)
    assert grid.marks == [(20, 30, "p0 paused"), (500, 1000, "p1 down")]


def test_a_fault_that_never_strikes_is_no_success():
    for _ in range(2):
        result = sweep(crash="p1@1s", duration=30)
        assert (result.untested, result.exit_code) == (["p1@1000 never struck in 1 run"], 2)


def test_a_value_without_a_valid_point_is_no_success():
    result = sweep(vary={"needs_processes": [1, 3]})
    assert (result.untested, result.exit_code) == (["needs_processes = 3 has no valid point"], 2)


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ({"vary": {"kk": [1]}}, "'kk' names no parameter of pinger and no setting; choose one of jitter, k, label, "),
        ({"vary": {"links.k": [1]}}, "names no parameter"),
        ({"vary": {"seed": [1]}}, "use --seeds"),
        ({"vary": {"jitter": [1]}}, r"write protocol\.jitter or links\.jitter"),
        ({"vary": {"k": [1], "protocol.k": [2]}}, "given twice"),
        ({"vary": {"k": [1.5]}}, "use the form k=1"),
        ({"vary": {"k": []}}, "has no values"),
        ({"vary": {"k": 3}}, "pass a list"),
        ({"vary": {"k": [None]}}, "no value for the axis k"),
        ({"vary": ["k"]}, "pass a dict"),
        ({"vary": {"label": ["a:b"]}}, "without commas and colons"),
        ({"vary": {"loss": [0, 1]}}, "a loss of 1 is invalid"),
        ({"vary": {"latency": [-1]}}, "a latency of -1 is invalid"),
        ({"vary": {"duration": [0]}}, "a duration of 0 is invalid"),
        ({"vary": {"k": range(2000), "pings": range(2000)}}, "4,000,000 points"),
        ({"protocols": [Pinger, "paxos"], "vary": {"k": [1]}}, "paxos has no parameter 'k'"),
        ({"protocols": ["mm-paxos"], "engine": "array", "vary": {"loss": [0]}}, "use --engine sim"),
        ({"protocols": ["mm-paxos"], "engine": "array", "crash": "p0@1"}, "use --engine sim"),
        ({"crash": "rnadom"}, "is not a crash"),
        ({"crash": "random,random@3"}, "only one set"),
        ({"pause": [rayrdma.Pause(0, 1, 2)]}, "pass one line of text"),
        ({"byzantine": "p0:nobody"}, "nobody"),
        ({"links": {"loss": 0}}, "does not describe links"),
    ],
)
def test_an_invalid_axis_or_condition_is_refused_at_once(options, said):
    with pytest.raises(UsageError, match=said):
        Sweep(**{"protocols": [Pinger], "processes": [2]} | options)


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        ("paxos --vary k", "as in --vary k=1,2,3"),
        ("paxos --vary loss=0 --vary loss=0.1", "given twice"),
        ("mine.py:Pinger,k=2 --vary k=1,2", "sets k, which is an axis"),
    ],
)
def test_the_command_refuses_an_axis_in_one_line_before_it_writes(arguments, said, capsys):
    assert main(["sweep", *arguments.split(), "--processes", "3"]) == 64
    assert said in " ".join(capsys.readouterr().err.split())
    assert not Path("results").exists()
