"""A sweep notices an edit of any file that a point has imported or read, and of no other."""

import json
import sys
from contextlib import nullcontext
from pathlib import Path

import pytest

import rayrdma
from rayrdma import Sweep, UsageError
from rayrdma.laboratory.studies.sweep import api
from rayrdma.laboratory.studies.sweep.measure import Measured

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("undrawn")]
SOURCE = """
import glob, importlib, os, pathlib, threading
from rayrdma import Protocol
{top}
class Mine(Protocol):
    name, needs_memories, elects, rule = "mine", False, False, "rule"

    async def propose(self, value):
        self.process.decide("v0" if {agrees} else value)
"""
READS = "'True' in pathlib.Path(__file__).with_name('rule.txt').read_text()"


@pytest.fixture(autouse=True)
def in_a_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def write(agrees, top=""):
    Path("mine.py").write_text(SOURCE.format(top=top, agrees=agrees))


def sweep(*others, **options):
    return Sweep(["mine.py:Mine", *others], processes=[3], seeds=2, jobs=1, **options).run("out")


@pytest.mark.parametrize(
    ("file", "top", "agrees"),
    [
        ("rule.py", "from rule import AGREES", "AGREES"),
        ("rule.py", "", "importlib.import_module(self.rule).AGREES"),
        ("rule.txt", "", READS),
    ],
    ids=["import", "import_module", "data"],
)
def test_an_edit_runs_the_points_of_that_protocol_again(file, top, agrees):
    write(agrees, top)
    Path(file).write_text("AGREES = True")
    assert sweep("paxos").verdicts == {"decided": 4}
    Path(file).write_text("AGREES = False")
    with pytest.warns(UserWarning, match="of mine has changed, so 2 points will run again"):
        edited = sweep("paxos")
    assert (edited.new_runs, edited.exit_code) == (2, 1)
    assert sweep("paxos").new_runs == 0


def test_a_file_that_was_missing_counts_once_it_exists():
    write(READS)
    assert sweep().verdicts == {"error": 2}
    assert json.loads(Path("out/files.json").read_text()) == {"mine": {"rule.txt": "missing"}}
    Path("rule.txt").write_text("True")
    with pytest.warns(UserWarning, match="a file of mine has changed"):
        assert sweep().verdicts == {"decided": 2}


@pytest.mark.parametrize(
    "agrees", ["not os.path.exists('flags/a')", "not pathlib.Path('flags/a').is_file()", "not glob.glob('flags/*')"]
)
def test_a_file_that_is_only_looked_for_counts_but_its_content_does_not(agrees):
    write(agrees)
    Path("flags").mkdir()
    assert sweep().verdicts == {"decided": 2}
    Path("flags/a").touch()
    with pytest.warns(UserWarning, match="a file of mine has changed"):
        assert sweep().verdicts == {"violated": 2}
    Path("flags/a").write_text("more")
    Path("unrelated").touch()
    assert sweep().new_runs == 0


@pytest.mark.parametrize(
    "size", ["os.path.getsize('data')", "os.stat('data').st_size", "pathlib.Path('data').stat()[6]"]
)
def test_the_size_of_a_file_counts(size):
    write(f"{size} == 0")
    Path("data").touch()
    assert sweep().verdicts == {"decided": 2}
    Path("data").write_text("more")
    with pytest.warns(UserWarning, match="a file of mine has changed"):
        assert sweep().verdicts == {"violated": 2}


def test_a_module_that_was_missing_counts_once_it_exists():
    write("agrees()", "def agrees():\n try: importlib.import_module('optional_rule')\n except ImportError: return True")
    assert sweep().verdicts == {"decided": 2}
    Path("unrelated.py").touch()
    assert sweep().new_runs == 0
    Path("optional_rule.py").touch()
    with pytest.warns(UserWarning, match="a file of mine has changed"):
        assert sweep().verdicts == {"violated": 2}


def test_what_a_point_writes_does_not_count():
    write("(log := pathlib.Path(f'log{self.process.id}')).write_text('x' * self.process.n) and log.read_text()")
    assert sweep().verdicts == {"decided": 2}
    Path("log0").unlink()
    assert sweep().new_runs == 0


def test_an_edit_during_a_sweep_is_noticed_at_the_next_start():
    def edit(description, done, total):
        Path("rule.txt").write_text("False" if done else "True")

    write(READS)
    assert Sweep(["mine.py:Mine"], processes=[3], seeds=2, jobs=1).run("out", edit).verdicts["decided"] == 1
    Path("rule.txt").write_text("False")
    with pytest.warns(UserWarning, match="a file of mine has changed"):
        assert sweep().verdicts == {"violated": 2}


def test_the_files_of_live_points_are_found_in_the_simulator(monkeypatch):
    monkeypatch.setattr("sys.path", sys.path[:])
    monkeypatch.setattr("rayrdma.system.ray_support.cluster.ray_session", lambda address: nullcontext())
    monkeypatch.setattr(api, "_measure_live", lambda job: Measured(job.row("decided", "")))
    write(READS)
    Path("rule.txt").write_text("True")
    assert [sweep(engine="ray").new_runs for _ in range(2)] == [2, 0]
    Path("rule.txt").write_text("False")
    with pytest.warns(UserWarning, match="a file of mine has changed"):
        assert sweep(engine="ray").new_runs == 2


def test_a_damaged_list_of_files_is_refused():
    write("True")
    sweep()
    Path("out/files.json").write_text("{")
    with pytest.raises(UsageError, match=r"cannot read .*files\.json; restore it"):
        sweep()


def test_a_global_that_cannot_be_pickled_is_loaded_by_each_worker():
    write("not LOCK.locked()", "LOCK = threading.Lock()")
    assert sweep().verdicts == {"decided": 2}
    write("LOCK.locked()", "LOCK = threading.Lock()")
    with pytest.warns(UserWarning, match="of mine has changed"):
        assert sweep().verdicts == {"violated": 2}


def test_a_global_list_from_a_set_keeps_its_rows_and_replays(monkeypatch):
    monkeypatch.setattr("sys.path", sys.path[:])
    write("self.process.note('names', NAMES)", "NAMES = tuple({f'name {number}' for number in range(20)})")
    first = sweep()
    assert sweep().new_runs == 0
    assert rayrdma.replay(first.replay).verdict == "violated"


def test_a_point_that_depends_on_the_hash_seed_is_an_error():
    write("self.process.note('names', [*{f'name {number}' for number in range(20)}])")
    result = sweep()
    assert (result.verdicts, result.exit_code) == ({"error": 2}, 65)
    assert "depends on the order of a set" in result.problems["error"]
