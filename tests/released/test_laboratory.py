"""Released replay files are reproduced, and interrupted sweeps continue. See `store_laboratory.py`."""

from __future__ import annotations

import csv
import json
import warnings
from pathlib import Path
from typing import Any

import pytest

import rayrdma
from tests.cli.command import Command

from .depot_files import ARCHIVES, files_of
from .examples import unpack, unpack_examples
from .store_laboratory import SWEEPS

RUNS = json.loads(files_of("8daa4824/replays")["index.json"])
RUNS_OF_8423F0C3 = [json.loads(line) for line in (ARCHIVES / "8423f0c3/replays.jsonl").read_text().splitlines()]
NOT_MEASURED = {"reason", "replay", "command", "version", "digest"}
"""The columns in which a later version may describe the same run differently."""
LACK_A_FAULT = {"56-disk-paxos.json"}
"""The runs in which a fault never strikes. Up to 0.5.0, their exit code was 0 nevertheless."""

Row = dict[str, str]


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directory in which the release ran. The tests share it, so that each protocol's file is loaded once."""
    folder = tmp_path_factory.mktemp("project")
    unpack_examples(folder)
    unpack("replays", folder)
    return folder


@pytest.fixture
def command(project: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Command:
    monkeypatch.chdir(project)
    return Command(capsys)


def read_rows(table: Path) -> list[Row]:
    if not table.exists():
        return []
    with table.open(newline="", encoding="utf-8") as file:
        return list(csv.DictReader(file))


def missing_from(rows: list[Row], expected: list[Row]) -> list[Row]:
    """Return the expected rows that are not among ``rows``, which may have more columns."""
    return [row for row in expected if not any(row.items() <= other.items() for other in rows)]


def continue_sweep(name: str, folder: Path) -> list[Row]:
    """Finish a released sweep in ``folder/name``, and return the rows that the release had saved."""
    unpack("sweeps", folder)
    saved = read_rows(folder / name / "results.csv")
    assert 0 < len(saved) < len(read_rows(folder / f"{name}.csv"))
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", ".* has rows of rayrdma 0.5.0.dev0, which .* keeps")
        warnings.filterwarnings("ignore", "the code or the graph file of .* has changed")
        rayrdma.Sweep(**SWEEPS[name], jobs=1).run(folder / name)
    return saved


@pytest.mark.sampled
@pytest.mark.parametrize("run", RUNS, ids=lambda run: run["file"])
def test_a_recorded_run_is_reproduced(command: Command, run: dict[str, Any]) -> None:
    finished = command("replay", run["file"], "--json")
    assert finished.code == (2 if run["file"] in LACK_A_FAULT else run["exit"]), finished.errors
    assert (finished.json["verdict"], finished.json["decisions"]) == (run["verdict"], run["decisions"])


@pytest.mark.parametrize("run", RUNS_OF_8423F0C3, ids=lambda run: f"{run['replay']['protocol']}-{run['verdict']}")
def test_a_run_of_8423f0c3_is_reproduced(command: Command, run: dict[str, Any], tmp_path: Path) -> None:
    (tmp_path / "replay.json").write_text(json.dumps(run["replay"]))
    finished = command("replay", tmp_path / "replay.json", "--json")
    assert finished.code == run["exit"], finished.errors
    assert (finished.json["verdict"], finished.json["decisions"]) == (run["verdict"], run["decisions"])


def test_the_recorded_runs_have_every_type_of_fault() -> None:
    files = files_of("8daa4824/replays")
    faults = {name for run in RUNS for fault in json.loads(files[run["file"]])["faults"] for name in fault}
    assert faults == {"crash", "restart", "pause", "partition", "byzantine", "lost_completion", "clock_skew"}


@pytest.mark.slow
@pytest.mark.parametrize("name", SWEEPS)
def test_a_sweep_continues_to_the_same_results(command: Command, name: str, tmp_path: Path) -> None:
    saved = continue_sweep(name, tmp_path)
    rows, finished = read_rows(tmp_path / name / "results.csv"), read_rows(tmp_path / f"{name}.csv")
    # The rows of a built-in protocol whose code has changed are set aside, and their points run again.
    assert not missing_from(rows + read_rows(tmp_path / name / "outdated.csv"), saved)
    measured = [{column: value for column, value in row.items() if column not in NOT_MEASURED} for row in finished]
    assert (len(rows), missing_from(rows, measured)) == (len(finished), [])


@pytest.mark.slow
@pytest.mark.python311
def test_a_sweep_keeps_the_rows_and_replay_files_of_an_unchanged_protocol(command: Command, tmp_path: Path) -> None:
    saved = continue_sweep("own", tmp_path)
    assert not missing_from(read_rows(tmp_path / "own" / "results.csv"), saved)
    replays = [command("replay", tmp_path / "own" / row["replay"], "--json") for row in saved if row["replay"]]
    assert [replay.json["verdict"] for replay in replays] == ["violated"] * 3
