"""Replay files of the two logs, whose steps have changed since 5ff93e9.

That release wrote the files in `files/log-replays`, with ``rayrdma run`` and these arguments:

    replicated-log.json   replicated-log --seed 11 --crash p0@write:9
    moving-log.json       moving-log --seed 11 --schedule jitter --crash m0@3
    shorter.json          replicated-log --seed 1 --byzantine p3:garbage
    byzantine.json        replicated-log --seed 1 --byzantine p3:mutate
    no-clients.json       replicated-log --crash p3@0,p4@0
"""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from rayrdma.laboratory.faults.parsing import parse_crashes
from rayrdma.laboratory.results.replay import load_replay
from rayrdma.version import VERSION
from tests.cli.command import Command

FILES = Path(__file__).parent / "files" / "log-replays"


@pytest.fixture
def rayrdma(capsys: pytest.CaptureFixture[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Command:
    monkeypatch.chdir(tmp_path)
    return Command(capsys)


@pytest.mark.parametrize(
    ("protocol", "memories", "schedule", "crash"),
    [("replicated-log", 3, "constant", "p0@write:9"), ("moving-log", 9, "jitter", "m0@3")],
)
def test_the_recorded_scenario_opens(protocol: str, memories: int, schedule: str, crash: str) -> None:
    scenario = load_replay(FILES / f"{protocol}.json").scenario()
    assert (scenario.protocol.name, scenario.memories, scenario.schedule) == (protocol, memories, schedule)
    assert (scenario.seed, scenario.rounds, scenario.faults) == (11, 1, tuple(parse_crashes(crash)))


@pytest.mark.parametrize(
    ("name", "protocol"),
    [
        ("replicated-log", "replicated-log"),
        ("moving-log", "moving-log"),
        ("shorter", "replicated-log"),  # the recorded choices run out
        ("byzantine", "replicated-log"),  # the different run makes the protocol raise
    ],
)
def test_the_error_names_the_version_and_the_remedy(rayrdma: Command, name: str, protocol: str) -> None:
    cause = f"recorded with rayrdma 0.1.0, whose {protocol} takes different steps"
    remedies = ["the release that recorded it", f"rayrdma run {protocol}"]
    rayrdma.fails(65, ["not reproduced", cause, *remedies], "replay", FILES / f"{name}.json")


def test_a_run_with_the_same_steps_is_reproduced(rayrdma: Command) -> None:
    finished = rayrdma("replay", FILES / "no-clients.json", "--json")
    assert (finished.code, finished.json["verdict"]) == (2, "blocked")


@pytest.mark.parametrize("protocol", ["replicated-log", "moving-log"])
def test_a_new_recording_is_reproduced(rayrdma: Command, protocol: str) -> None:
    folder = Path(rayrdma("run", protocol, "--json").json["folder"])
    assert rayrdma("replay", folder / "replay.json").code == 0


@pytest.mark.parametrize(("protocol", "version"), [("replicated-log", VERSION), ("paxos", "0.1.0")])
def test_other_differences_are_not_blamed_on_a_changed_log(rayrdma: Command, protocol: str, version: str) -> None:
    file = Path(rayrdma("run", protocol, "--json").json["folder"]) / "replay.json"
    changes = {"trace_sha256": "0" * 64, "versions": {"rayrdma": version}}
    file.write_text(json.dumps(json.loads(file.read_text()) | changes))
    rayrdma.fails(65, ["not reproduced", "the trace differs"], "replay", file)
