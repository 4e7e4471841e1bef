"""A call is acknowledged only after it is stored, unless ``flush_seconds`` is set."""

from __future__ import annotations

import time
from dataclasses import replace
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from types import SimpleNamespace
from typing import Any

import pytest

from rayrdma.framework.caller.sessions.blocking import LogClient, result
from rayrdma.framework.core.consensus.entries import Batch, Command, Open
from rayrdma.framework.core.consensus.sessions import AskAgain
from rayrdma.framework.core.serde.calls import pack
from rayrdma.framework.node.dialing import LocalDialer
from rayrdma.framework.replica.runner import LocalReplica
from rayrdma.framework.storage.epochs import claim_epoch
from rayrdma.framework.storage.files import StorageProblem, open_storage_files, run_storage_steps
from rayrdma.framework.storage.journal import Moved
from rayrdma.model.regions import ENCODE
from tests.framework.persistence.test_storing import begin, leading, log_of, spec_of, stored_slots
from tests.leftovers import wait_for


@pytest.mark.slow
def test_a_process_that_leads_as_soon_as_it_is_back_stores_what_the_log_holds(tmp_path: Path) -> None:
    first, _ = begin(spec_of(tmp_path))
    with log_of(first) as folder:
        for number in (1, 2):
            replica = LocalReplica(folder, first, partial(folder.membership.claim_id, process=0))
            client = LogClient(LocalDialer(folder))
            command = Command(client.ask(Open("a")).session, number, number, "sell", pack((3,)))
            assert result(client.ask(command)) == 3 * number
            replica.leave()
    assert begin(spec_of(tmp_path))[1] == 6


@pytest.mark.slow
def test_who_asks_in_the_leaders_process_hears_only_what_is_stored(tmp_path: Path, monkeypatch: Any) -> None:
    """With remote memories, a slot is decided while its caller waits, and not when it is submitted."""
    first, _ = begin(spec_of(tmp_path))
    with log_of(first) as folder:
        local = LocalReplica(folder, first, partial(folder.membership.claim_id, process=0))
        session, replica = LogClient(LocalDialer(folder)).ask(Open("a")).session, local._supervisor.incarnation.replica

        class DecidedLater(SimpleQueue):
            def get(self, timeout: float) -> Any:
                with local._supervisor.lock:
                    replica.propose()
                return super().get()

        monkeypatch.setattr(replica, "submit", partial(replica.submit, more=True))
        monkeypatch.setattr("rayrdma.framework.replica.local_calls.SimpleQueue", DecidedLater)
        assert result(local.calls.try_execute(Command(session, 1, 1, "sell", pack((3,))))) == 3
        local.leave()
    assert begin(spec_of(tmp_path))[1] == 3


def test_what_a_replica_has_from_a_snapshot_is_no_batch(tmp_path: Path) -> None:
    first, _ = begin(spec_of(tmp_path))
    log = leading(first, [1, 2, 5, 6])
    log._has_waiter = True
    log._store_and_release()
    assert stored_slots(first) == (6, [])


def test_a_stored_batch_that_is_applied_just_before_a_write_is_not_stored_again(tmp_path: Path) -> None:
    first, _ = begin(spec_of(tmp_path))
    before = leading(first, [1, 2])
    before._has_waiter = True
    before._store_and_release()
    log = leading(first, [1])

    def apply_first() -> Any:
        del log._pending_batches
        log._enqueue_batch(2, batch := Batch(2, 0, ()), ENCODE(batch))
        return log._pending_batches()

    log._pending_batches, log._has_waiter = apply_first, True
    log._store_and_release()
    assert (log.last_error, stored_slots(first)) == ("", (0, [1, 2]))


def test_a_snapshot_that_was_installed_after_the_queued_batches_is_stored(tmp_path: Path) -> None:
    first, _ = begin(spec_of(tmp_path))
    log = leading(first, [1, 2])
    log._replica.leader.tail = log._applied_slot = 6
    log._take_snapshot, log._has_waiter = lambda: (6, b""), True
    log._store_and_release()
    assert stored_slots(first) == (6, [])


def test_a_replica_that_fails_before_it_has_filled_a_gap_sends_no_response(tmp_path: Path) -> None:
    log, sent = leading(begin(spec_of(tmp_path))[0], [5, 6]), []
    log._outbox = SimpleNamespace(send=lambda *message: sent.append(message))
    log._take_snapshot, log._held = lambda: None, [(0, "the result of slot 6")]
    log._store_and_release()
    assert (log.last_error, sent) == ("", [])


def test_a_deposed_leader_does_not_write_to_a_failed_journal(tmp_path: Path) -> None:
    log = leading(begin(spec_of(tmp_path))[0], [1])
    log._store_and_release()
    log._last_write_was_fast, log._heartbeat_at = True, float("inf")
    log._report_storage_error(StorageProblem("the disk has failed"))
    log._replica.leader = None
    log._enqueue_batch(2, batch := Batch(2, 0, ()), ENCODE(batch))
    assert not log.store(2, timeout=0)
    log.close()


def test_what_a_predecessor_has_stored_is_not_stored_as_what_follows(tmp_path: Path) -> None:
    first, _ = begin(spec_of(tmp_path))
    before = leading(first, [1, 2])
    before._has_waiter = True
    before._store_and_release()
    log = leading(first, [1, 2, 3])
    log._store_and_release()
    log._last_write_was_fast = True
    log._try_store_inline(time.monotonic())
    assert stored_slots(first) in [(0, [1, 2]), (0, [1, 2, 3])]


@pytest.mark.slow
@pytest.mark.parametrize(("flush_seconds", "stored"), [(0.1, 3), (1_000.0, 0)])
def test_who_would_rather_lose_something_does_not_wait(tmp_path: Path, flush_seconds: float, stored: int) -> None:
    first = spec_of(tmp_path)
    first, _ = begin(replace(first, storage=replace(first.storage, flush_seconds=flush_seconds)))
    with log_of(first) as folder:
        replica = LocalReplica(folder, first, partial(folder.membership.claim_id, process=0))
        client = LogClient(LocalDialer(folder))
        session = client.ask(
            Open("a")
        ).session  # a leader's first response waits for its first heartbeat, and is stored with it
        opened = replica.reporter.status().applied
        assert result(client.ask(Command(session, 1, 1, "sell", pack((3,))))) == 3
        if stored:
            wait_for(lambda: not replica.reporter.status().unstored, "the storage")
        status = replica.reporter.status()  # a slow machine may have repeated a request
        assert status.applied > opened
        assert status.unstored == 0 if stored else status.unstored >= status.applied - opened
        replica.leave()
    assert begin(spec_of(tmp_path))[1] == stored


@pytest.mark.slow
def test_who_does_not_wait_for_the_storage_is_told_nothing_by_a_cluster_that_was_replaced(tmp_path: Path) -> None:
    first = spec_of(tmp_path)
    first, _ = begin(replace(first, storage=replace(first.storage, flush_seconds=1_000.0)))
    with log_of(first) as folder:
        replica = LocalReplica(folder, first, partial(folder.membership.claim_id, process=0))
        client = LogClient(LocalDialer(folder))
        session = client.ask(Open("a")).session
        run_storage_steps(open_storage_files(first.storage.place), claim_epoch("another cluster"))
        wait_for((folder.path / "elsewhere").exists, "the first cluster to look")
        command = Command(session, 1, 1, "sell", pack((3,)))
        assert isinstance(replica.calls.try_execute(command), AskAgain), (
            "a process that has joined the actor must not get an acknowledgement either"
        )
        with pytest.raises(Moved):
            client.ask(command)
        replica.leave()
