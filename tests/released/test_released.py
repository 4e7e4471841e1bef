"""The replay files, snapshot folders and actors that the first releases have stored still open."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from rayrdma import Dict, Queue, get_actor, replay, replicated
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.earlier.snapshot_folder import SnapshotFolder
from rayrdma.framework.persistence.backups import restore
from tests.framework.relay import Relay
from tests.leftovers import wait_for

HERE = Path(__file__).parent
SOLD = 40
"""The number of sales that `store.py` made."""
REPLAYS = (HERE / "files" / "replays.jsonl").read_text().splitlines()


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
    machine = ActorMachine({})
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
        one.stop(delete=True)
