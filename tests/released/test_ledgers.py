"""The storage folder and the backups that 5ff93e9 wrote open with their state, handles, leases and timers."""

import shutil
from pathlib import Path

import pytest

import rayrdma
from rayrdma.framework.persistence.backups import list_stored_actors, restore
from tests.leftovers import wait_for

FILES = Path(__file__).parent / "files" / "5ff93e9"
LAST_TOKEN = 1798273070518481
NAMES = "alone", "pooled", "count", "settings", "jobs", "lock", "head"


def copy_storage(storage):
    shutil.copytree(FILES / "storage", storage)


def restore_backups(storage):
    storage.mkdir()
    restore(str(storage), "rayrdma.pool.default", FILES / "pool.backup")
    restore(str(storage), "alone", FILES / "alone.backup")


@pytest.mark.sampled
@pytest.mark.parametrize("fill", [copy_storage, restore_backups])
def test_ls_finds_every_actor_intact(tmp_path, fill):
    fill(tmp_path / "storage")
    found = {each.name: each.trouble for each in list_stored_actors(str(tmp_path / "storage"), check=True)}
    assert found == dict.fromkeys((*NAMES, "rayrdma.pool.default"), "")


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.parametrize(("fill", "last_rows"), [(copy_storage, ["reopened"]), (restore_backups, [])])
def test_every_actor_continues(on_ray, tmp_path, monkeypatch, fill, last_rows):
    fill(storage := tmp_path / "storage")
    monkeypatch.setenv("RAYRDMA_STORAGE_PATH", str(storage))
    before = {"pooled": ["first", 2, "transaction"], "alone": ["first", 4]}
    for (name, rows), total in zip(before.items(), (6, 7), strict=True):
        ledger = rayrdma.get_actor(name)
        wait_for(lambda ledger=ledger: "overdue" in ledger.all(), "the overdue timer")
        ledger.forward(0, "add", 1)  # through the handle in its state
        wait_for(lambda ledger=ledger, total=total: total in ledger.all(), "the counter's result")
        assert ledger.all() == [*rows, *last_rows, "overdue", total]
        assert ledger.status().messages.timers == 1
    assert dict(rayrdma.Dict("settings")) == {"rate": 0.1, "names": {"a", "b"}}
    jobs = rayrdma.Queue(name="jobs")
    assert {jobs.get(timeout=30) for _ in range(2)} == {"in flight", "waiting"}
    assert jobs.empty()
    with rayrdma.Lock("lock", lease=1) as token:
        assert token > LAST_TOKEN
    for name in NAMES:
        rayrdma.get_actor(name).stop(delete=True)


@pytest.mark.slow
@pytest.mark.live
def test_the_backup_of_a_pooled_actor_opens(on_ray, tmp_path):
    restore(str(tmp_path), "copy", FILES / "member.backup")
    ledger = rayrdma.get_actor("copy", storage_path=tmp_path)
    wait_for(lambda: "overdue" in ledger.all(), "the overdue timer")
    assert ledger.all() == ["first", 2, "transaction", "overdue"]
    ledger.stop(delete=True)
