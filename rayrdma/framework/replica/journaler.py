"""Stores the batches that the leader applies in the actor's journal, before clients see any result.

The path of a response:
1. The log decides a batch, and the leader applies it. `Journaler` queues the batch, and its `send` receives the
   response.
2. All queued batches are stored in one write, with the outcomes of their commands. The leader then checks that no other
   cluster has claimed the actor: see `storage.journal`. While the disk is fast, the replica's own thread does
   this, because waking another thread would cost as much as the write. Otherwise the storage thread does.
3. Only then are the responses sent. A follower sends no responses, and redirects clients to the leader instead.

If the actor sets ``flush_seconds``, a response does not wait unless a batch has been unstored for longer than that, or
contains a command that must never be lost.

Threads and locks: `Journaler` owns the storage thread. "The replica's thread" is whichever thread holds the replica's
lock. `_journal_lock` protects the journal, and `_lock` protects the queue of batches and the held responses. The lock
order is `_journal_lock`, the replica's lock (taken for a snapshot), `_lock`. A thread that already holds the replica's
lock therefore only tries `_journal_lock` without blocking.
"""

from __future__ import annotations

import math
import threading
import time
import uuid
from collections import deque
from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from typing import NamedTuple

from rayrdma.framework.common import background_failures
from rayrdma.framework.core.consensus.entries import Batch, Command, Request
from rayrdma.framework.core.consensus.invariants import InvariantBroken
from rayrdma.framework.core.consensus.leader import Leader
from rayrdma.framework.core.consensus.log import Replica
from rayrdma.framework.core.consensus.serving import Redirect, Response
from rayrdma.framework.core.lifecycle.replay import StoredBatch
from rayrdma.framework.core.pools.pool_machine import FINISH_MOVE, START_MOVE
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.outbox_records import OUTBOX_PREFIX
from rayrdma.framework.persistence.records import heartbeat_steps
from rayrdma.framework.replica.checkpoints import Checkpoints
from rayrdma.framework.replica.interim_heartbeats import InterimHeartbeats
from rayrdma.framework.spec.actor_spec import Storage
from rayrdma.framework.storage.files import StorageFiles, local_path, open_storage_files, run_storage_steps
from rayrdma.framework.storage.journal import Moved
from rayrdma.framework.storage.journal_writer import JournalWriter
from rayrdma.model.regions import Record
from rayrdma.system.steady_clock import monotonic
from rayrdma.transports.blobs.blob import MIN_BLOB_BYTES
from rayrdma.transports.blobs.records import encode_record
from rayrdma.transports.local_socket import LocalSocket
from rayrdma.version import FORMAT

RETRY_AFTER_S = 0.2
"""The pause of the storage thread after a storage error."""
MAX_UNSTORED_BYTES = 16 << 20
"""The limit on the batches that a leader queues while the storage fails. Beyond it, the oldest batches are dropped, and
a snapshot is stored in their place later.
"""
LEADER_POLL_S = 0.05
"""The interval at which a thread that waits for the storage checks that this replica is still the leader."""
HEARTBEAT_INTERVAL_S = 1.0
"""The interval at which the leader writes a heartbeat to storage, to show other clusters that the actor is running."""
IDLE_AFTER_S, IDLE_PAUSE_S = 5.0, 15.0
"""A bucket bills each request. So after this long without a batch or a response, heartbeats to a bucket announce this
additional pause. The next response waits for a new heartbeat, as it does whenever one is overdue.
"""
MAX_INLINE_WRITE_S = 0.002
"""The replica's thread writes to storage itself only if the previous write was faster than this. Otherwise it leaves
the write to the storage thread, because a slow storage might block it forever.
"""
GATHER_SHARE, MAX_GATHER_S = 1 / 3, 0.05
"""After a write to a bucket, the next one waits for this share of its duration, until its callers have called again.
Otherwise they would all just miss that write, and wait for two.
"""
FENCED_ACQUIRE = "acquire_fenced"
"""The name of the primitives' method that issues a fencing token."""
URGENT_METHODS = OUTBOX_PREFIX, START_MOVE, FINISH_MOVE, FENCED_ACQUIRE
JOURNAL_JOB = "storing calls"


class HeldResponse(NamedTuple):
    """A message that is held back until every batch that it may reveal is stored. ``to`` identifies the client."""

    to: int
    message: Record


class UnstoredBatch(NamedTuple):
    """An applied batch that must be stored, unless another replica has already stored it.

    Attributes:
        slot: the batch's slot in the log.
        data: the encoded `StoredBatch`.
        calls: the number of requests in the batch.
        since: the monotonic time at which the batch was applied.
    """

    slot: int
    data: bytes
    calls: int
    since: float


class Journaler:
    """A replica's access to the journal. It holds the replica's responses back until their batches are stored.

    Args:
        storage: where and how the actor is stored.
        outbox: the socket through which responses are sent to clients.
        snapshot: returns the last applied slot and the serialized state after it, or None if the replica has stopped.
        is_preferred: returns whether this replica is the one that stores snapshots while the actor is busy.
        on_taken_over: called if another cluster has claimed the actor.
        actor_id: the id under which background failures are reported.
        has_log: returns whether the log still exists on this node.
    Attributes:
        thread: the storage thread, which the owner starts after `attach`.
        last_error: the storage error that calls are waiting on; empty if the storage works.
        fail_replica: restarts the replica after a failed assertion. The owner sets it.
        broken: the failed assertion, after which nothing more is stored.
    """

    fail_replica: Callable[[InvariantBroken], None]
    broken: InvariantBroken | None = None

    def __init__(
        self,
        storage: Storage,
        outbox: LocalSocket,
        snapshot: Callable[[], tuple[int, bytes] | None],
        is_preferred: Callable[[], bool],
        on_taken_over: Callable[[], None],
        actor_id: str,
        has_log: Callable[[], bool] = lambda: True,
    ) -> None:
        self.thread = threading.Thread(target=self._run, name="storage", daemon=True)
        self._files, self._epoch, self._outbox = open_storage_files(storage.place), storage.epoch, outbox
        self._flush_s, self._actor_id, self._has_log = storage.flush_seconds, actor_id, has_log
        self._take_snapshot, self._on_taken_over = snapshot, on_taken_over
        self._checkpoints = Checkpoints(storage, actor_id, self._snapshot, is_preferred)
        self._interim = InterimHeartbeats(storage.place, self._write_interim_heartbeat, HEARTBEAT_INTERVAL_S)
        self._lock = lock = threading.RLock()
        self._work_available = threading.Condition(lock)
        # Signals newly stored slots to `wait`, without waking the storage thread.
        self._slot_stored = threading.Condition(lock)
        self._slot_waiters = 0  # how many threads wait for that signal
        self._batches: deque[UnstoredBatch] = deque()
        self._queued_bytes = 0  # the total size of the queued batches
        self._held: list[HeldResponse] = []
        self._closed = self._has_waiter = False
        self._stored_slot = 0
        # The last slot that must be stored before it is acknowledged, regardless of flush_seconds.
        self._urgent_slot = 0
        # The last slot that this process has applied without crashing. Only such slots may be stored, because a stored
        # call that kills its process would also kill every restore (rule K9 in `rayrdma.framework.storage.journal`).
        self._applied_slot = 0
        self._journal_lock = threading.Lock()  # held by the thread that uses the journal; protects the attributes below
        self._last_write_was_fast = False
        self._journal = JournalWriter(self._epoch, uuid.uuid4().hex)
        self._term: Leader | None = None  # the leadership term that the journal belongs to
        self._caught_up_term: Leader | None = None  # the latest term that has stored the slots of earlier ones
        self._heartbeat_at = -math.inf  # when the last heartbeat began, which found no claim of another cluster
        self._is_bucket, self._responded_at = local_path(storage.place) is None, -math.inf
        # The pause that the last heartbeat announced, and how late the next one may be before responses wait for it.
        self._pause_s = self._heartbeat_grace_s = 0.0
        self._expected_responses, self._gather_until = 0, -math.inf  # see `GATHER_SHARE`
        self.last_error = ""

    # Methods that the replica's thread calls

    def attach(self, replica: Replica) -> None:
        """Queue every batch that the replica applies from now on. Call this method before the replica runs."""
        self._replica, state = replica, replica.state
        self._previous_batch_at = monotonic()
        state.on_applied = self._enqueue_batch
        replica.must_wait = self._must_wait

    def _must_wait(self, request: Request) -> bool:
        """Hold the commands of an actor that makes calls, until this term has stored what came before it.

        That may take a snapshot. A method that blocks would prevent the snapshot, while it waits for the storage.
        """
        if self._caught_up_term is self._replica.leader or type(request) is not Command or not self._makes_calls():
            return False
        with self._lock:
            self._applied_slot = max(self._applied_slot, self._replica.state.applied)
            self._has_waiter = True
            self._work_available.notify_all()
        return True

    def _makes_calls(self) -> bool:
        """Return whether this is a stand-alone actor that has ever used its outbox."""
        machine = self._replica.state.sessions.machine
        return isinstance(machine, ActorMachine) and bool(machine.outbox.digest())

    def _may_leave_gap(self) -> bool:
        """Return whether a leader may drop a batch. As in `_must_wait`, that could fail a method that blocks."""
        return self._queued_bytes > MAX_UNSTORED_BYTES and (bool(self.last_error) or not self._makes_calls())

    def _enqueue_batch(self, slot: int, batch: Batch, encoded: bytes) -> None:
        """Queue a batch that has just been applied."""
        now, took_s = monotonic(), 0
        # A batch is stored with its duration in whole seconds, which is 0 if the previous batch was under a second ago.
        if now >= self._previous_batch_at + 1:
            took_s = int(min(now - self._previous_batch_at, (self._replica.state.now() - batch.time) / 1e9))
        self._previous_batch_at = now
        data = encode_record(StoredBatch(encoded, (), took_s, FORMAT))
        self._checkpoints.record_applied(slot, len(data), now)
        with self._lock:
            self._applied_slot = slot
            if self._flush_s and any(map(_is_urgent, batch.requests)):
                self._urgent_slot = slot
            # A gap in the slots means that the replica has installed a snapshot. The queue must be contiguous, so drop
            # it.
            if self._batches and self._batches[-1].slot != slot - 1:
                self._batches.clear()
                self._queued_bytes = 0
            self._batches.append(UnstoredBatch(slot, data, len(batch.requests), now))
            self._queued_bytes += len(data)
            while len(self._batches) > self._replica.shape.ring and (
                self._replica.leader is None or self._may_leave_gap()
            ):
                self._drop_oldest_batch()  # safe: another leader has stored the batch, or a snapshot will replace it

    def send(self, to: int, instance: int, depth: int, message: Record) -> None:
        """Send a message to a client, but hold a response back until every batch that it may reveal is stored."""
        if isinstance(message, Response):
            if self._replica.leader is None:
                message = Redirect(message.number, self._replica.process.leader())
            else:
                with self._lock:
                    self._applied_slot = self._replica.state.applied
                    self._responded_at = now = monotonic()
                    must_wait = not self._flush_s or self._is_overdue(self._flush_s)
                if must_wait and not self._try_store_inline(now):
                    with self._lock:
                        self._held.append(HeldResponse(to, message))
                        self._work_available.notify_all()
                    return
        self._outbox.send(to, instance, depth, message)

    def _try_store_inline(self, now: float) -> bool:
        """Store the queued batches on the calling thread if that should be fast. Return True if all are stored."""
        if (
            not self._last_write_was_fast
            or self._closed
            or self._held
            or self._queued_bytes >= MIN_BLOB_BYTES
            or not self._journal_lock.acquire(blocking=False)
        ):
            return False
        try:
            first, missing = self._pending_batches()
            # Stored batches carry no slot number, so the first one must directly follow the journal's last slot. The
            # storage thread handles gaps, new terms and overdue heartbeats.
            is_contiguous = self._term is self._replica.leader and first == self._journal.stored + 1
            if not is_contiguous or now > self._heartbeat_at + HEARTBEAT_INTERVAL_S:
                return False
            if missing:
                self._append_batches(missing)
        except Moved:  # the storage thread finds that too, and ends the replica
            self._last_write_was_fast = False
            return False
        except InvariantBroken as error:
            self._fail(error)
            return False
        except Exception as error:  # the storage thread retries with a new journal
            self._report_storage_error(error)
            return False
        finally:
            self._journal_lock.release()
        return True

    def _drop_oldest_batch(self) -> None:
        self._queued_bytes -= len(self._batches.popleft().data)

    def _is_overdue(self, seconds: float) -> bool:
        """Return whether responses must wait: a batch has been unstored for over ``seconds``, or is urgent.

        They also wait for a heartbeat that is long overdue, because another cluster may own the actor by then. The
        result is always True if ``seconds`` is 0.
        """
        if not seconds or self._stored_slot < self._urgent_slot:
            return True
        now = monotonic()
        return self._is_heartbeat_overdue(now) or (bool(self._batches) and now > self._batches[0].since + seconds)

    def _is_heartbeat_overdue(self, now: float) -> bool:
        return now > self._heartbeat_at + HEARTBEAT_INTERVAL_S + self._heartbeat_grace_s

    # Methods that any thread may call

    @property
    def unstored(self) -> int:
        """The number of calls that this replica has executed but not yet stored; 0 if it is not the leader."""
        with self._lock:
            is_leader = self._replica.leader is not None
            return sum(batch.calls for batch in self._batches if batch.slot > self._stored_slot) if is_leader else 0

    def wait(self, slot: int) -> bool:
        """Wait until an applied slot may be acknowledged. Return False if this replica is no longer the leader."""
        with self._lock:
            self._applied_slot = max(self._applied_slot, slot)
            self._responded_at = now = monotonic()
            must_wait = self._is_overdue(self._flush_s)
        if not must_wait or self._try_store_inline(now):
            return self._replica.leader is not None
        with self._lock:
            self._has_waiter = True
            self._work_available.notify_all()
            while self._stored_slot < slot or self._is_heartbeat_overdue(now):
                if self._replica.leader is None or self._closed:
                    return False
                self._slot_waiters += 1
                try:
                    self._slot_stored.wait(LEADER_POLL_S)
                finally:
                    self._slot_waiters -= 1
            return True

    def store(self, slot: int, timeout: float) -> bool:
        """Have an applied slot stored, regardless of ``flush_seconds``. Return whether it is within the timeout."""
        with self._lock:
            if self._stored_slot >= slot:
                return True
            self._applied_slot = max(self._applied_slot, slot)
        if self._try_store_inline(monotonic()):
            return True
        with self._lock:
            self._has_waiter = True
            self._work_available.notify_all()
            self._slot_waiters += 1
            try:
                if not timeout:
                    return False
                self._slot_stored.wait_for(lambda: self._stored_slot >= slot or self.broken, timeout)
                return self._stored_slot >= slot
            finally:
                self._slot_waiters -= 1

    def checkpoint(self) -> bool:
        """As the leader, store a snapshot unless one has all acknowledged calls. Return whether one has them now."""
        term = self._replica.leader
        if term is None or not term.prepared.done or self._replica.is_opening:
            return False
        return self._checkpoints.store_if_outdated(max(term.tail, self._replica.state.applied))

    def close(self) -> None:
        """Stop storing batches, and let the storage thread exit. Responses that are held back are never sent."""
        with self._lock:
            self._closed = True
            self._work_available.notify_all()
        self._checkpoints.close()
        background_failures.resolve(self._actor_id, JOURNAL_JOB)

    # Methods that run on the storage thread

    def _run(self) -> None:
        """Store batches and heartbeats until `close` is called."""
        clock = self._replica.state.clock
        while not self._closed:
            with self._lock:
                interval_s = min(HEARTBEAT_INTERVAL_S, self._flush_s / 2 or HEARTBEAT_INTERVAL_S)
                self._work_available.wait_for(lambda: self._held or self._has_waiter or self._closed, interval_s)
                if self._is_bucket and (gather_s := self._gather_until - monotonic()) > 0:
                    self._work_available.wait_for(self._has_gathered, gather_s)
            # Tell the log clock that a write begins. Clients cannot renew their leases while responses are held back,
            # so a long write must not make those leases expire.
            clock.begin_storing()
            with self._journal_lock:
                if not self._closed:  # once closed, the actor may have been stopped and its files deleted
                    self._store_and_release()
            if self.last_error:
                time.sleep(RETRY_AFTER_S)
            else:
                clock.end_storing()

    def _has_gathered(self) -> bool:
        return len(self._held) >= self._expected_responses or self._has_waiter or self._closed

    def _expect_callers(self, count: int, began: float) -> None:
        """Let the next write wait for the callers that are about to get their responses."""
        now = monotonic()
        self._expected_responses = len(self._held) + count
        self._gather_until = now + min((now - began) * GATHER_SHARE, MAX_GATHER_S)

    def _store_and_release(self) -> None:
        """Store the batches, heartbeat and snapshot that are due, then send the responses that waited for them."""
        began = monotonic()
        with self._lock:
            held, self._held = self._held, []
            is_awaited = bool(held) or self._has_waiter
            due = is_awaited or self._is_overdue(self._flush_s / 2)
            self._has_waiter = False
        leader = self._replica.leader
        # A new leader does not know the end of the log until it has finished its prepare phase, so it must not write
        # yet.
        if leader is not None and not leader.prepared.done:
            leader = None
        try:
            if leader is not None:
                if leader is not self._term:
                    self._start_journal(leader)
                if due:
                    self._store_pending()
                    if self._stored_slot >= leader.tail:
                        self._caught_up_term = leader
                now = monotonic()
                is_idle = not is_awaited and now > max(self._previous_batch_at, self._responded_at) + IDLE_AFTER_S
                if now > self._heartbeat_at + HEARTBEAT_INTERVAL_S + self._pause_s * is_idle:
                    # A joined replica outlives the removal of its log. Its heartbeat would make the restore fail.
                    if not self._has_log():
                        return self._stop_responding()
                    self._write_heartbeat(now, IDLE_PAUSE_S if is_idle and self._is_bucket else 0.0)
            if not self._replica.is_opening:  # a restore would trust a snapshot of the unconfirmed state (E9)
                self._checkpoints.poll(None if leader is None else self._journal, self._replica.state.sessions.size)
            if self.last_error:
                self.last_error = ""
                background_failures.resolve(self._actor_id, JOURNAL_JOB)
            self._expect_callers(len(held), began)
            if not self._closed:
                self._send_held(held, leader)
        except Moved:
            self._stop_responding(self._on_taken_over)
        except InvariantBroken as error:
            self._fail(error)
        except Exception as error:  # after any error, acknowledge nothing until a retry has succeeded
            self._report_storage_error(error)
            with self._lock:
                self._held = held + self._held

    def _write_heartbeat(self, now: float, pause_s: float) -> None:
        self._pause_s = 0.0  # if the write fails, it may still have withdrawn the previous announcement
        if pause_s:  # or it may still have made this one
            self._heartbeat_grace_s = 0.0
        run_storage_steps(self._files, heartbeat_steps(self._journal, pause_s))
        with self._lock:
            self._heartbeat_at, self._pause_s = now, pause_s
            self._heartbeat_grace_s = 0.0 if pause_s else 2 * self._flush_s
            self._slot_stored.notify_all()

    def _write_interim_heartbeat(self, files: StorageFiles) -> None:
        """Write a heartbeat on a background thread, on behalf of the storage thread, which holds `_journal_lock`."""
        if not self._closed and self._replica.leader is not None and self._has_log():
            self._pause_s = 0.0
            run_storage_steps(files, heartbeat_steps(self._journal))

    def _stop_responding(self, notify: Callable[[], None] = lambda: None) -> None:
        self._flush_s = 0.0  # every later response is now held back, and never sent
        notify()  # before the thread ends, which the supervisor would otherwise report as a failure
        self.close()

    def _fail(self, error: InvariantBroken) -> None:
        self.broken = error
        self._stop_responding(partial(self.fail_replica, error))
        with self._lock:
            self._slot_stored.notify_all()

    def _report_storage_error(self, error: Exception) -> None:
        """Report a storage error, and make the next attempt start a new journal."""
        self._last_write_was_fast = False  # so that no other thread writes to the failed one
        background_failures.report(self._actor_id, JOURNAL_JOB, error)
        if self._closed:  # the write was in flight during `close`, and nothing else would resolve its failure
            background_failures.resolve(self._actor_id, JOURNAL_JOB)
        self.last_error, self._term = f"calls are waiting for the storage: {background_failures.describe(error)}", None

    def _start_journal(self, leader: Leader) -> None:
        """Start a new journal, at the beginning of a leadership term or after an error."""
        known = max(self._stored_slot, self._journal.stored)
        self._journal, self._term, self._pause_s = JournalWriter(self._epoch, uuid.uuid4().hex), leader, 0.0
        run_storage_steps(self._files, self._journal.recover(max(leader.tail, self._applied_slot), known))
        # If the storage lacks slots for which this replica has no batches, only a snapshot can fill the gap.
        if leader.tail > self._journal.stored and not self._batches:
            self._store_snapshot_over_gap()

    def _store_pending(self) -> None:
        """Store every applied slot that is not stored yet, using a snapshot for those whose batches are unavailable."""
        self._mark_stored(self._journal.stored)
        first, missing = self._pending_batches()
        if first > self._journal.stored + 1:  # this process has dropped the earlier batches, or never had them
            if self._store_snapshot_over_gap():
                self._store_pending()
            return
        # A predecessor may have stored a batch that this replica has applied only since the queue was trimmed.
        missing = [batch for batch in missing if batch.slot > self._journal.stored]
        is_large = self._queued_bytes >= MIN_BLOB_BYTES
        with self._interim.continuing(self._heartbeat_at) if is_large else nullcontext():
            self._append_batches(missing)
        if self._pending_batches()[0] > self._journal.stored + 1:  # a snapshot was installed after those batches
            self._store_pending()

    def _pending_batches(self) -> tuple[int, list[UnstoredBatch]]:
        """Return the slot of the first queued batch, or the next slot if the queue is empty, and the queued batches."""
        with self._lock:
            return (self._batches[0].slot if self._batches else self._applied_slot + 1), [*self._batches]

    def _append_batches(self, missing: list[UnstoredBatch]) -> None:
        """Append batches to the journal in one write. They must directly follow its last slot."""
        if missing:
            stored = self._journal.stored
            if self._term is None:
                raise InvariantBroken("K7: a journal is written without a recovery")
            if missing[0].slot != stored + 1 or missing[-1].slot != stored + len(missing):
                raise InvariantBroken(f"K1: slots {missing[0].slot} to {missing[-1].slot} do not follow slot {stored}")
            started_at, batches = time.perf_counter(), [batch.data for batch in missing]
            run_storage_steps(self._files, self._journal.store(batches))
            self._last_write_was_fast = time.perf_counter() < started_at + MAX_INLINE_WRITE_S
            self._checkpoints.record_written(sum(map(len, batches)))
        self._mark_stored(self._journal.stored)

    def _snapshot(self) -> tuple[int, bytes] | None:
        """Return the last applied slot and the serialized state after it, or None if the replica has stopped."""
        snapshot = self._take_snapshot()
        return None if self._closed else snapshot  # once closed, the snapshot may come from the next incarnation

    def _store_snapshot_over_gap(self) -> bool:
        """Store a snapshot in place of the missing batches. Return False if the replica has stopped."""
        # Skip a snapshot of a slot that is already stored. It adds nothing, and one of slot 0 would overwrite the
        # epoch's initial state.
        with self._interim.continuing(self._heartbeat_at):
            if (snapshot := self._snapshot()) is not None and snapshot[0] > self._journal.stored:
                run_storage_steps(self._files, self._journal.store_snapshot_instead(*snapshot))
        if snapshot is None:  # the gap remains, so the responses that wait for it must not be sent (K1)
            self._stop_responding()
        return snapshot is not None

    def _mark_stored(self, stored: int) -> None:
        """Record that every slot up to ``stored`` is in storage, drop those batches, and wake the waiting threads."""
        with self._lock:
            self._stored_slot = stored
            while self._batches and self._batches[0].slot <= stored:
                self._drop_oldest_batch()
            if self._slot_waiters:
                self._slot_stored.notify_all()

    def _send_held(self, held: list[HeldResponse], leader: Leader | None) -> None:
        """Send the held responses, or redirect their clients if this replica is no longer the leader."""
        for to, message in held:
            if leader is None and isinstance(message, Response):
                message = Redirect(message.number, self._replica.process.leader())
            self._outbox.send(to, 0, 0, message)


def _is_urgent(request: Request) -> bool:
    """Return whether a request must be stored before it is acknowledged, even if the actor sets ``flush_seconds``.

    That holds for requests whose results have effects outside the actor: message deliveries, moves out of a pool, and
    fencing tokens (rule K8 in `rayrdma.framework.storage.journal`).
    """
    return isinstance(request, Command) and request.method.startswith(URGENT_METHODS)
