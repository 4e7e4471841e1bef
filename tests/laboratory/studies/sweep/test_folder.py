"""The same command continues a sweep, and no finished row is ever lost."""

import errno
import os
import shutil
import signal
import sys
from pathlib import Path

import pandas
import pytest

from rayrdma import EnvironmentProblem, Sweep, UsageError
from rayrdma.laboratory.studies.sweep import page
from rayrdma.laboratory.studies.sweep.table import locked_folder
from tests.cli.command import run_alone, started
from tests.leftovers import wait_for

pytestmark = pytest.mark.usefixtures("undrawn")


def sweep(protocol="paxos", **options):
    return Sweep([protocol], **{"processes": [3, 5], "fractions": [0, 0.6], "seeds": 2, "jobs": 1} | options)


@pytest.fixture(scope="module")
def finished(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(page, "draw_figures", lambda view, load: ())
        return Path(sweep().run(tmp_path_factory.mktemp("finished")).table)


@pytest.fixture
def table(finished, tmp_path):
    return Path(shutil.copy(finished, tmp_path))


def test_a_sweep_that_grows_runs_only_the_new_points(table, tmp_path):
    grown = sweep(seeds=3, processes=[5, 4, 3])
    assert grown.run(table.parent).new_runs == 18 - 8
    assert table.read_bytes() == Path(grown.run(tmp_path / "at once").table).read_bytes()


@pytest.mark.parametrize("cut", [1, 2, 150])
def test_a_torn_last_line_runs_again(table, finished, cut):
    table.write_bytes(table.read_bytes()[:-cut])
    with pytest.warns(UserWarning, match="last line of .* was cut off"):
        assert sweep().run(table.parent).new_runs == 1
    assert table.read_bytes() == finished.read_bytes()


@pytest.mark.parametrize(
    "save",
    [
        lambda table: table.write_bytes(b"\xef\xbb\xbf" + table.read_bytes().replace(b"\n", b"\r\n") + b"\r\n"),
        lambda table: pandas.read_csv(table).sort_values("seed").to_csv(table, index=False),
        lambda table: pandas.read_csv(table).to_csv(table, index=False, quoting=1),
    ],
    ids=["Excel", "pandas", "quoted"],
)
def test_a_table_that_was_saved_again_still_holds(table, finished, save):
    save(table)
    assert sweep().run(table.parent).new_runs == 0
    assert table.read_bytes() == finished.read_bytes()


@pytest.mark.parametrize(
    ("damage", "said"),
    [
        (lambda text: text.replace(b",", b";"), "does not have the columns of a sweep"),
        (lambda text: text.replace(b"\n", b"\r"), "does not have the columns of a sweep"),
        (lambda text: text.decode().encode("utf-16"), "does not have the columns of a sweep"),
        (lambda text: b"a,b\n1,2", "does not have the columns of a sweep"),
        (lambda text: text.replace(b"graph,5", b"graph,x", 1), "line 6 of .* is damaged"),
    ],
)
def test_a_table_that_cannot_be_read_is_left_alone(table, damage, said):
    table.write_bytes(content := damage(table.read_bytes()))
    with pytest.raises(UsageError, match=said):
        sweep().run(table.parent)
    assert table.read_bytes() == content


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ({"protocol": "ben-or"}, "paxos with n = 3"),
        ({"seeds": 1}, "seed 1"),
        ({"schedule": "jitter"}, "--schedule constant"),
        ({"engine": "ray"}, "--engine sim"),
        ({"memories": 1}, "the default of --memories"),
    ],
)
def test_the_folder_of_another_sweep_is_left_alone(table, finished, options, said):
    with pytest.raises(UsageError, match=f"holds another sweep, with .*{said}"):
        sweep(**options).run(table.parent)
    assert table.read_bytes() == finished.read_bytes()


def test_two_sweeps_do_not_share_a_folder(table):
    with locked_folder(table.parent), pytest.raises(UsageError, match="another sweep is running"):
        sweep().run(table.parent)


def test_a_full_disk_loses_no_row(table, finished, monkeypatch):
    def full(descriptor):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    with monkeypatch.context() as patch:
        patch.setattr(os, "fdatasync", full)
        with pytest.raises(EnvironmentProblem, match="No space left on device") as raised:
            sweep(seeds=3).run(table.parent)
    assert raised.value.__notes__ == ["8 of 12 rows are saved, and the same command continues"]
    assert table.read_bytes() == finished.read_bytes()


@pytest.mark.slow
def test_an_edited_graph_file_runs_again(tmp_path):
    (graph := tmp_path / "graph.txt").write_text("a b\nb c\n")
    assert Sweep(["mm-paxos"], topologies=[graph]).run(tmp_path).new_runs == 1
    graph.write_text("a b\nb c\nc a\n")
    with pytest.warns(UserWarning, match="graph file of mm-paxos has changed"):
        result = Sweep(["mm-paxos"], topologies=[graph]).run(tmp_path)
    assert (result.runs, result.new_runs, len(pandas.read_csv(tmp_path / "outdated.csv"))) == (1, 1, 1)


def test_the_driver_of_live_points_refuses_to_ignore_the_edit_of_a_file_that_it_has_loaded(tmp_path, monkeypatch):
    monkeypatch.setattr("sys.path", sys.path[:])
    file = Path(shutil.copy(Path(__file__).with_name("protocols.py"), tmp_path / "edited_later.py"))
    sweep(f"{file}:Plain", engine="ray")
    file.write_text(file.read_text().replace("v0", "v1"))
    with pytest.raises(UsageError, match=r"edited_later\.py has changed since this process loaded it"):
        sweep(f"{file}:Plain", engine="ray")


@pytest.mark.slow
def test_an_edited_protocol_runs_again_and_the_others_do_not(tmp_path):
    source = Path(__file__).with_name("protocols.py").read_text()
    command = "sweep", "paxos", "mine.py:Plain,value=v0", "--processes", 3, "--seeds", 2, "--json"
    (tmp_path / "mine.py").write_text(source)
    assert run_alone(*command, folder=tmp_path).json["new_runs"] == 4
    (tmp_path / "mine.py").write_text(source.replace("decide(self.value)", "decide(value)"))
    edited = run_alone(*command, folder=tmp_path)
    assert (edited.code, edited.json["new_runs"], edited.json["verdicts"]) == (1, 2, {"decided": 2, "violated": 2})
    assert "plain,value=v0 has changed, so 2 points will run again" in edited.errors
    assert [*pandas.read_csv(tmp_path / "results/outdated.csv").verdict] == ["decided"] * 2


@pytest.mark.slow
@pytest.mark.parametrize("how", [signal.SIGKILL, signal.SIGINT])
def test_a_killed_sweep_continues_to_the_same_table(how, tmp_path):
    def lines():
        return table.read_bytes().count(b"\n") if table.exists() else 0

    table = tmp_path / "results/results.csv"
    command = "sweep", "paxos", "--processes", 30, "--fraction", "0,0.3", "--seeds", 150, "--schedule", "jitter"
    with started(*command, "--json", folder=tmp_path) as running:
        wait_for(lambda: lines() > 20, "some rows", 60)
        os.killpg(running.pid, how)
        _, errors = running.communicate()  # this also waits for the workers, which have the same pipe
    saved = lines() - 1
    assert saved < 300
    assert how == signal.SIGKILL or errors.startswith("rayrdma: interrupted; ")
    whole = Sweep(["paxos"], processes=[30], fractions=[0, 0.3], seeds=150, schedule="jitter")
    assert whole.run(table.parent).new_runs == 300 - saved
    assert table.read_bytes() == Path(whole.run(tmp_path / "uninterrupted").table).read_bytes()
