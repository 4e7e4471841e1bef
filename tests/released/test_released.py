"""What releases offered works: programs written for them, files that they wrote, and each name, option and key."""

from __future__ import annotations

import runpy
import shutil
from pathlib import Path

import pytest

from rayrdma import Dict, Queue, get_actor, replay, replicated
from rayrdma.actors.objects.backups import restore
from rayrdma.replication.machine import ObjectMachine
from rayrdma.transports.storage import SnapshotFolder
from tests.actors.leftovers import wait_for
from tests.actors.relay import Relay
from tests.cli.command import Command

from .store import SOLD
from .surface import read, surface

HERE = Path(__file__).parent
PROGRAMS = sorted((HERE / "programs").glob("*.py"))
REPLAYS = (HERE / "files" / "replays.jsonl").read_text().splitlines()


@pytest.fixture
def rayrdma(capsys: pytest.CaptureFixture[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Command:
    monkeypatch.chdir(tmp_path)
    return Command(capsys)


def test_all_that_was_public_is_there() -> None:
    today, released = surface(), read((HERE / "surface.txt").read_text())
    gone = {name: lost for name, items in released.items() if (lost := items - today.get(name, set()))}
    assert not gone


@pytest.mark.parametrize("program", PROGRAMS, ids=lambda program: program.stem)
def test_a_program_runs(program: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    runpy.run_path(str(program), run_name="__main__")


def test_a_derived_protocol_is_held_against_the_invariants_it_inherits(rayrdma: Command) -> None:
    found = rayrdma("run", f"{HERE}/programs/own_check.py:Mine", "--schedule", "adversary", "--rounds", 20)
    assert (found.code, "both use ballot" in found.output) == (1, True)


def test_a_protocol_that_declares_no_messages_runs_in_the_simulator(rayrdma: Command) -> None:
    assert rayrdma("run", f"{HERE}/programs/undeclared.py:FirstSpeaker").code == 0


def test_a_protocol_may_give_its_regions_in_a_tuple_and_its_checks_in_a_list(rayrdma: Command) -> None:
    assert rayrdma("run", f"{HERE}/programs/loose.py:Loose").code == 0


@pytest.mark.parametrize("gone", [("--strategy", "pct"), ("--faults", "crash,permission-race")])
def test_an_option_that_is_gone_says_what_is_done_instead(rayrdma: Command, gone: tuple[str, str]) -> None:
    found = rayrdma("explore", "paxos", "--budget", 20, "--jobs", 1, *gone)
    assert (found.code, found.errors.count("\n")) == (0, 1)


@pytest.mark.slow
def test_recorded_runs_are_reproduced(tmp_path: Path) -> None:
    """Of every protocol, and of liars whose behaviour has had two meanings."""
    for recorded in REPLAYS:
        (tmp_path / "replay.json").write_text(recorded)
        assert replay(tmp_path / "replay.json").verdict in ("decided", "blocked", "violated")


def test_a_snapshot_is_restored(tmp_path: Path) -> None:
    shutil.copytree(HERE / "files" / "snapshots", tmp_path, dirs_exist_ok=True)
    kept = SnapshotFolder(str(tmp_path), "stock").newest()
    assert kept is not None
    machine = ObjectMachine({})
    machine.restore(kept[1])
    assert (kept[0], machine.value) == (42, {"apple": 3, "pear": [1, 2.5, None]})


@pytest.mark.slow
@pytest.mark.live
def test_stored_objects_are_as_they_were(on_ray: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    place = tmp_path / "objects"
    shutil.copytree(HERE / "files" / "objects", place)
    monkeypatch.setenv("RAYRDMA_STORAGE_PATH", str(place))
    restore(str(place), "settings", place / "settings.backup")
    settings, jobs, shop = Dict("settings"), Queue(name="jobs"), get_actor("shop")
    assert (dict(settings), jobs.get()) == ({"rate": 0.1, "names": ["a", "b"]}, ("first", b"job"))
    assert shop.sell("apple", 1) == 2 * SOLD + 1
    sender = get_actor("sender")
    today = replicated(replicas=1)(Relay).options(name="today").remote()
    assert wait_for(lambda: sender.heard(2), "the answer to the message that has waited") == [1, 1]
    sender.tell(0, "note", "after")
    assert (wait_for(lambda: sender.heard(3), "its receiver")[2], sender.status().messages.timers) == (2, 1)
    pooled = get_actor("pooled")
    pooled.tell(0, "add", 1)
    assert (wait_for(lambda: pooled.heard(3), "its neighbour"), pooled.status().messages.timers) == ([2, "step", 4], 1)
    for one in (settings, jobs, shop, sender, today, get_actor("receiver"), pooled, get_actor("pooled count")):
        one.stop()
