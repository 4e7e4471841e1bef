"""A failure that passes neither deletes what is stored nor leaves anything behind."""

from __future__ import annotations

import time
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec
import pytest

from rayrdma.framework.common import background_failures
from rayrdma.framework.hosting import creation
from rayrdma.framework.persistence.pool_replay import DEFAULT_SETTINGS
from rayrdma.framework.replica.checkpoints import COLLECTION_JOB, SNAPSHOT_JOB, Checkpoints
from rayrdma.framework.storage.files import Folder, StorageProblem, open_storage_files
from rayrdma.framework.storage.journal_writer import JournalWriter
from rayrdma.framework.storage.operations import Epochs, Operation
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.system.ray_support.nodes import actor_names
from tests.framework.hosting.test_manager_recovery import shop_in
from tests.framework.persistence.test_storing import begin, leading, sell, spec_of, stored_slots
from tests.leftovers import wait_for


def fail_next(monkeypatch: pytest.MonkeyPatch, kind: type, times: int) -> None:
    """Make the next operations of a kind fail in every folder."""
    execute, failures = Folder.execute, iter(range(times))

    def execute_or_fail(folder: Folder, operation: Operation) -> Any:
        if isinstance(operation, kind) and next(failures, None) is not None:
            raise StorageProblem("the storage does not work")
        return execute(folder, operation)

    monkeypatch.setattr(Folder, "execute", execute_or_fail)


def test_a_restore_that_finds_a_port_closed_keeps_what_is_stored(
    clean_world: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(shares: object) -> None:
        raise EnvironmentProblem("the port is closed")

    sell(begin(replace(spec_of(tmp_path), kind="tests.framework.shop.Shop"))[0], 3, 4)
    with monkeypatch.context() as patched:
        patched.setattr(creation, "check_ports_reachable", refuse)
        with pytest.raises(EnvironmentProblem, match="the port is closed"):
            shop_in(tmp_path, replicas=1)
    wait_for(lambda: "shop" not in actor_names(), "the name to be free")
    shop = shop_in(tmp_path, replicas=1)
    try:
        assert shop.sell(1) == 8
    finally:
        shop.stop(delete=True)


@pytest.mark.slow
def test_a_failed_read_does_not_end_the_retention_of_earlier_clusters(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def restore(keep: float | None) -> Any:
        spec, settings = spec_of(tmp_path), msgspec.structs.replace(DEFAULT_SETTINGS, keep=keep)
        return begin(replace(spec, storage=replace(spec.storage, settings=settings, keep=keep or 0.0)))[0].storage

    restore(3_600.0)
    restore(None)
    fail_next(monkeypatch, Epochs, 1)
    with pytest.raises(StorageProblem):
        restore(None)
    storage = restore(None)
    assert (storage.keep, sorted(open_storage_files(storage.place).execute(Epochs()))) == (3_600.0, [1, 2, 3])


def test_retries_of_a_failed_write_add_no_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    spec, _ = begin(spec_of(tmp_path))
    log = leading(spec, [1, 2])
    log._has_waiter = True
    log._store_and_release()
    log._batches, log._applied_slot = leading(spec, [3])._batches, 3
    store, retries = JournalWriter.store, 20

    def store_only_old(journal: JournalWriter, batches: list[bytes]) -> Any:
        if journal.stored + len(batches) > 2:
            raise StorageProblem("the disk has no room for this batch")
        return store(journal, batches)

    files = {*tmp_path.rglob("*.batches")}
    with monkeypatch.context() as patched:
        patched.setattr(JournalWriter, "store", store_only_old)
        for _ in range(retries):
            log._has_waiter = True
            log._store_and_release()
    assert log.last_error
    assert {*tmp_path.rglob("*.batches")} == files
    log._has_waiter = True
    log._store_and_release()
    assert (log.last_error, stored_slots(spec)) == ("", (0, [1, 2, 3]))


def test_a_deposed_leader_withdraws_the_failures_of_jobs_that_it_will_not_retry(tmp_path: Path) -> None:
    checkpoints = Checkpoints(spec_of(tmp_path).storage, actor_id := str(tmp_path), lambda: None, lambda: False)
    checkpoints.record_applied(1, 100, time.monotonic())
    for job in SNAPSHOT_JOB, COLLECTION_JOB:
        background_failures.report(actor_id, job, StorageProblem("the disk is full"))
    checkpoints.poll(JournalWriter(1, "leader"), 100)
    assert len(background_failures.failures(actor_id)) == 2
    checkpoints.poll(None, 100)
    assert background_failures.failures(actor_id) == {}
