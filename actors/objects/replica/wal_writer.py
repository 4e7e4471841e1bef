"""The write-ahead log of a stored actor: it stores the batches that the leader applies before clients see any result.

The path of a response:
1. The log decides a batch, and the leader applies it. `StoredLog` queues the batch, and its `send` receives the
   response.
2. All queued batches are stored in one write, with the outcomes of their commands. The leader then checks that no other
   cluster has claimed the actor: see `rayrdma.storage.journal`. While the disk is fast, the replica's own thread does
   this, because waking another thread would cost as much as the write. Otherwise the storage thread does.
3. Only then are the responses sent. A follower sends no responses, and redirects clients to the leader instead.

If the actor sets ``flush_seconds``, a response does not wait unless a batch has been unstored for longer than that, or
contains a command that must never be lost.

Threads and locks: `StoredLog` is the storage thread. "The replica's thread" is whichever thread holds the replica's
lock. `_writes` protects the journal, and `_lock` protects the queue of batches and the held responses. The lock order
is `_writes`, the replica's lock (taken for a snapshot), `_lock`. A thread that already holds the replica's lock
therefore only tries `_writes` without blocking.
"""

from __future__ import annotations

import threading
import time
import uuid
from collections import deque
from collections.abc import Callable
from typing import NamedTuple, cast

from rayrdma.actors.objects.common import background_failures
from rayrdma.actors.objects.persistence.records import sign_of_life
from rayrdma.actors.objects.replica.checkpoints import COLLECTION_JOB, SNAPSHOT_JOB, Checkpoints
from rayrdma.actors.objects.spec.actor_spec import Storage
from rayrdma.model.regions import Record
from rayrdma.replication.consensus.entries import Batch, Command, CommandPart, Request
from rayrdma.replication.consensus.leader import Leader
from rayrdma.replication.consensus.log import Replica
from rayrdma.replication.consensus.serving import Redirect, Response
from rayrdma.replication.lifecycle.replay import OutcomeRecorder
from rayrdma.replication.pools.pool_machine import MOVE, Pool
from rayrdma.replication.state_machine.actor_machine import ObjectMachine
from rayrdma.replication.state_machine.outbox_records import MAIL
from rayrdma.storage.files import files_in, run
from rayrdma.storage.journal import Moved
from rayrdma.storage.journal_writer import Journal
from rayrdma.transports.local_socket import LocalSocket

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
MAX_INLINE_WRITE_S = 0.002
"""The replica's thread writes to storage itself only if the previous write was faster than this. Otherwise it leaves
the write to the storage thread, because a slow storage might block it forever.
"""
FENCED_ACQUIRE = "acquire_fenced"
"""The name of the primitives' method that issues a fencing token."""
JOB = "storing calls"


class Held(NamedTuple):
    """A message to the client ``to`` that is held back until every batch whose effects it may reveal is stored."""

    to: int
    message: Record


class Unstored(NamedTuple):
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


class StoredLog(threading.Thread):
    """The storage thread of a replica. It sits between the replica and its socket, and delays responses until stored.

    Args:
        storage: where and how the actor is stored.
        outbox: the socket through which responses are sent to clients.
        snapshot: returns the last applied slot and the serialized state after it, or None if the replica has stopped.
        is_preferred: returns whether this replica is the one that stores snapshots while the actor is busy.
        on_taken_over: called if another cluster has claimed the actor.
        actor_id: the id under which background failures are reported.
    Attributes:
        trouble: the storage error that calls are waiting on; empty if the storage works.
    """

    def __init__(
        self,
        storage: Storage,
        outbox: LocalSocket,
        snapshot: Callable[[], tuple[int, bytes] | None],
        is_preferred: Callable[[], bool],
        on_taken_over: Callable[[], None],
        actor_id: str,
    ) -> None:
        super().__init__(name="storage", daemon=True)
        self._files, self._epoch, self._outbox = files_in(storage.place), storage.epoch, outbox
        self._flush, self._actor_id = storage.flush_seconds, actor_id
        self._take_snapshot, self._moved = snapshot, on_taken_over
        self._checkpoints = Checkpoints(storage, actor_id, self._snapshot, is_preferred)
        self._lock = lock = threading.RLock()
        self._changed = threading.Condition(lock)
        # Signals newly stored slots to `wait`, without waking the storage thread.
        self._progress = threading.Condition(lock)
        self._batches: deque[Unstored] = deque()
        self._bytes = 0  # the total size of the queued batches
        self._held: list[Held] = []
        self._closed = self._awaited = False
        self._stored = 0
        self._urgent = 0  # the last slot that must be stored before it is acknowledged, regardless of flush_seconds
        # The last slot that this process has survived applying; only such slots may be stored (invariant K9).
        self._applied = 0
        self._writes = threading.Lock()  # held by the thread that uses the journal; protects the attributes below
        self._quick = False
        self._journal = Journal(self._epoch, uuid.uuid4().hex)
        self._term: Leader | None = None  # the leadership term that the journal belongs to
        self._heartbeat_at = 0.0
        self.trouble = ""

    # Methods that the replica's thread calls

    def attach(self, replica: Replica) -> None:
        """Queue every batch that the replica applies from now on. Call this method before the replica runs."""
        self._replica, state = replica, replica.state
        machine = cast(ObjectMachine | Pool, state.sessions.machine)
        self._outcomes = OutcomeRecorder(
            state.sessions, machine, lambda: replica.leader is not None, state.clock.elapsed
        )
        self._previous_at = time.monotonic()
        state.on_applied = self._queue

    def _queue(self, slot: int, batch: Batch, encoded: bytes) -> None:
        """Queue a batch that has just been applied."""
        now, took_s = time.monotonic(), 0
        if now >= self._previous_at + 1:  # if the previous batch was under a second ago, this one took 0 whole seconds
            took_s = int(min(now - self._previous_at, (self._replica.state.now() - batch.time) / 1e9))
        self._previous_at = now
        data = self._outcomes.stored_batch(encoded, took_s)
        self._checkpoints.applied(slot, len(data), now)
        with self._lock:
            self._applied = slot
            if self._flush and any(map(_is_urgent, batch.requests)):
                self._urgent = slot
            # A gap in the slots means that the replica has installed a snapshot.
            if self._batches and self._batches[-1].slot != slot - 1:
                self._batches.clear()
                self._bytes = 0
            self._batches.append(Unstored(slot, data, len(batch.requests), now))
            self._bytes += len(data)
            while len(self._batches) > self._replica.shape.ring and (
                self._replica.leader is None or self._bytes > MAX_UNSTORED_BYTES
            ):
                self._drop()  # safe: another leader has stored the batch, or a snapshot will replace it

    def send(self, to: int, instance: int, depth: int, message: Record) -> None:
        """Send a message to a client, but hold a response back until every batch that it may reveal is stored."""
        if isinstance(message, Response):
            if self._replica.leader is None:
                message = Redirect(message.number, self._replica.process.leader())
            else:
                with self._lock:
                    self._applied = self._replica.state.applied
                    must_wait = self._late(self._flush)
                if must_wait and not self._store_at_once():
                    with self._lock:
                        self._held.append(Held(to, message))
                        self._changed.notify_all()
                    return
        self._outbox.send(to, instance, depth, message)

    def _store_at_once(self) -> bool:
        """Store the queued batches on the calling thread if that is likely to be fast. Return whether all are stored
        now.
        """
        if not self._quick or self._closed or self._held or not self._writes.acquire(blocking=False):
            return False
        try:
            first, missing = self._missing()
            # Stored batches carry no slot number, so the first one must directly follow the journal's last slot. The
            # storage thread handles gaps, new terms and overdue heartbeats.
            is_contiguous = self._term is self._replica.leader and first == self._journal.stored + 1
            if not is_contiguous or time.monotonic() > self._heartbeat_at + HEARTBEAT_INTERVAL_S:
                return False
            if missing:
                self._add(missing)
        except Exception as error:  # the storage thread retries with a new journal
            self._quick = False
            if not isinstance(error, Moved):
                self._fail(error)
            return False
        finally:
            self._writes.release()
        return True

    def _drop(self) -> None:
        self._bytes -= len(self._batches.popleft().data)

    def _late(self, seconds: float) -> bool:
        """Return whether responses must wait: a batch has been unstored for over ``seconds``, or is urgent.

        The result is always True if ``seconds`` is 0.
        """
        if not seconds or self._stored < self._urgent:
            return True
        return bool(self._batches) and time.monotonic() > self._batches[0].since + seconds

    # Methods that any thread may call

    @property
    def unstored(self) -> int:
        """The number of calls that this replica has executed but not yet stored; 0 if it is not the leader."""
        with self._lock:
            is_leader = self._replica.leader is not None
            return sum(batch.calls for batch in self._batches if batch.slot > self._stored) if is_leader else 0

    def wait(self, slot: int) -> bool:
        """Wait until an applied slot may be acknowledged. Return False if this replica is no longer the leader."""
        with self._lock:
            self._applied = max(self._applied, slot)
            must_wait = self._late(self._flush)
        if not must_wait or self._store_at_once():
            return self._replica.leader is not None
        with self._lock:
            self._awaited = True
            self._changed.notify_all()
            while self._stored < slot and self._replica.leader is not None and not self._closed:
                self._progress.wait(LEADER_POLL_S)
            return self._stored >= slot

    def checkpoint(self) -> None:
        """Store a snapshot now, if this replica is the leader and has applied a batch since its last snapshot."""
        if self._replica.leader is not None:
            self._checkpoints.store_last()

    def close(self) -> None:
        """Stop storing batches, and let the storage thread exit. Responses that are held back are never sent."""
        for job in JOB, SNAPSHOT_JOB, COLLECTION_JOB:
            background_failures.resolve(self._actor_id, job)
        with self._lock:
            self._closed = True
            self._changed.notify_all()

    # Methods that run on the storage thread

    def run(self) -> None:
        """Store batches and heartbeats until `close` is called."""
        clock = self._replica.state.clock
        while not self._closed:
            with self._lock:
                interval_s = min(HEARTBEAT_INTERVAL_S, self._flush / 2 or HEARTBEAT_INTERVAL_S)
                self._changed.wait_for(lambda: self._held or self._awaited or self._closed, interval_s)
            # Let the log clock account for the wait: clients cannot renew their leases while responses are held back.
            clock.begin_storing()
            with self._writes:
                if not self._closed:  # once closed, the actor may have been stopped and its files deleted
                    self._go_on()
            if self.trouble:
                time.sleep(RETRY_AFTER_S)
            else:
                clock.end_storing()

    def _go_on(self) -> None:
        """Store the batches, heartbeat and snapshot that are due, then send the responses that waited for them."""
        with self._lock:
            held, self._held = self._held, []
            due = bool(held) or self._awaited or self._late(self._flush / 2)
            self._awaited = False
        leader = self._replica.leader
        # A new leader does not know the end of the log yet, so it must not write.
        if leader is not None and not leader.prepared.done:
            leader = None
        try:
            if leader is not None:
                if leader is not self._term:
                    self._begin(leader)
                if due:
                    self._store()
                if time.monotonic() > self._heartbeat_at + HEARTBEAT_INTERVAL_S:
                    run(self._files, sign_of_life(self._journal))
                    self._heartbeat_at = time.monotonic()
            self._checkpoints.poll(None if leader is None else self._journal, self._replica.state.sessions.size)
            if self.trouble:
                self.trouble = ""
                background_failures.resolve(self._actor_id, JOB)
            if not self._closed:
                self._tell(held, leader)
        except Moved:
            self._flush = 0.0  # every later response is now held back, and never sent
            self._moved()
            self.close()
        except Exception as error:  # after any error, acknowledge nothing until a retry has succeeded
            self._fail(error)
            with self._lock:
                self._held = held + self._held

    def _fail(self, error: Exception) -> None:
        """Report a storage error, and make the next attempt start a new journal."""
        background_failures.report(self._actor_id, JOB, error)
        self.trouble, self._term = f"calls are waiting for the storage: {background_failures.describe(error)}", None

    def _begin(self, leader: Leader) -> None:
        """Start a new journal, at the beginning of a leadership term or after an error."""
        known = max(self._stored, self._journal.stored)
        self._journal, self._term = Journal(self._epoch, uuid.uuid4().hex), leader
        run(self._files, self._journal.begin(max(leader.tail, self._applied), known))
        # The storage lacks slots that this replica has only in a snapshot.
        if leader.tail > self._journal.stored and not self._batches:
            self._jump()

    def _store(self) -> None:
        """Store every applied slot that is not stored yet, using a snapshot for those whose batches are unavailable."""
        self._note(self._journal.stored)
        first, missing = self._missing()
        if first > self._journal.stored + 1:  # this process has dropped the earlier batches, or never had them
            if self._jump():
                self._store()
            return
        self._add(missing)

    def _missing(self) -> tuple[int, list[Unstored]]:
        """Return the slot of the first queued batch, or the next slot if the queue is empty, and the queued batches."""
        with self._lock:
            return (self._batches[0].slot if self._batches else self._applied + 1), [*self._batches]

    def _add(self, missing: list[Unstored]) -> None:
        """Append batches to the journal in one write. They must directly follow its last slot."""
        if missing:
            started_at = time.monotonic()
            run(self._files, self._journal.store([batch.data for batch in missing]))
            self._quick = time.monotonic() < started_at + MAX_INLINE_WRITE_S
            self._checkpoints.written(sum(len(batch.data) for batch in missing))
        self._note(self._journal.stored)

    def _snapshot(self) -> tuple[int, bytes] | None:
        """Return the last applied slot and the serialized state after it, or None if the replica has stopped."""
        snapshot = self._take_snapshot()
        return None if self._closed else snapshot  # once closed, the snapshot may come from the next incarnation

    def _jump(self) -> bool:
        """Store a snapshot in place of the missing batches. Return False if the replica has stopped."""
        # Skip a snapshot of a slot that is already stored. It adds nothing, and one of slot 0 would overwrite the
        # epoch's initial state.
        if (snapshot := self._snapshot()) is not None and snapshot[0] > self._journal.stored:
            run(self._files, self._journal.jump(*snapshot))
        return snapshot is not None

    def _note(self, stored: int) -> None:
        """Record that every slot up to ``stored`` is in storage, drop those batches, and wake the waiting threads."""
        with self._lock:
            self._stored = stored
            while self._batches and self._batches[0].slot <= stored:
                self._drop()
            self._progress.notify_all()

    def _tell(self, held: list[Held], leader: Leader | None) -> None:
        """Send the held responses, or redirect their clients if this replica is no longer the leader."""
        for to, message in held:
            if leader is None and isinstance(message, Response):
                message = Redirect(message.number, self._replica.process.leader())
            self._outbox.send(to, 0, 0, message)


def _is_urgent(request: Request) -> bool:
    """Return whether a request must be stored before it is acknowledged, even if the actor sets ``flush_seconds``.

    That holds for requests whose results have effects outside the actor (invariant K8): message deliveries, moves out
    of a pool, and fencing tokens.
    """
    # The last part completes a long command but does not name its method, so assume that it is urgent.
    if isinstance(request, CommandPart):
        return request.index == request.parts - 1
    return isinstance(request, Command) and request.method.startswith((MAIL, MOVE, FENCED_ACQUIRE))
