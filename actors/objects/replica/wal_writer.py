"""Stores what a replica has executed before any client learns of it, if the actor has a storage.

The path of a result:
1. The log decides a batch, and the leader applies it. `StoredLog` queues the batch, and `send` gets the result.
2. All batches that have accumulated are stored in one write, with the outcomes of their commands. The leader then
   checks that no other cluster has claimed the actor: see `rayrdma.storage.journal`. While the disk is fast, the
   replica's own thread does this, because waking another thread costs as much. Otherwise the storage thread does.
3. Only then are the results sent. A follower sends no results, but names the leader.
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
MAX_UNSTORED_BYTES = 16 << 20
"""Batches that a leader keeps for a storage that does not accept them. A snapshot replaces any more."""
LEADER_POLL_S = 0.05
"""How often a thread that waits for the storage checks that this replica still leads."""
HEARTBEAT_INTERVAL_S = 1.0
MAX_INLINE_WRITE_S = 0.002
"""After a slower write, the replica's thread leaves the next one to the storage thread: it might never return."""
FENCED_ACQUIRE = "acquire_fenced"
"""The method of a primitive that issues a fencing token."""
JOB = "storing calls"


class Held(NamedTuple):
    """A message that waits until everything that it may reveal is stored."""

    to: int
    message: Record


class Unstored(NamedTuple):
    """A batch that has to be stored, unless another replica has stored it.

    Attributes:
        data: the encoded `StoredBatch`.
        calls: how many requests it has.
        since: when it was applied.
    """

    slot: int
    data: bytes
    calls: int
    since: float


class StoredLog(threading.Thread):
    """Stands between a replica and its clients.

    Args:
        outbox: sends the results.
        snapshot: returns the last applied slot, and the state after it as it is stored; None if the replica has ended.
        keeps: returns whether this is the replica that stores the snapshots of a busy actor.
        moved: is called if another cluster has claimed the actor.
        actor_id: under which background failures are reported.
    Attributes:
        trouble: why calls are waiting for the storage.
    """

    def __init__(
        self,
        storage: Storage,
        outbox: LocalSocket,
        snapshot: Callable[[], tuple[int, bytes] | None],
        keeps: Callable[[], bool],
        moved: Callable[[], None],
        actor_id: str,
    ) -> None:
        super().__init__(name="storage", daemon=True)
        self._files, self._epoch, self._outbox = files_in(storage.place), storage.epoch, outbox
        self._flush, self._actor_id = storage.flush_seconds, actor_id
        self._take_snapshot, self._moved = snapshot, moved
        self._checkpoints = Checkpoints(storage, actor_id, self._snapshot, keeps)
        self._lock = lock = threading.RLock()
        self._changed = threading.Condition(lock)
        self._progress = threading.Condition(lock)  # of what is stored; it does not wake the storage thread
        self._batches: deque[Unstored] = deque()
        self._bytes = 0  # of these
        self._held: list[Held] = []
        self._closed = self._awaited = False
        self._stored = 0
        self._urgent = 0  # the last slot that must be stored before it is acknowledged, whatever flush_seconds is
        self._applied = 0  # K9: the last slot that this process has applied and survived
        self._writes = threading.Lock()  # held by the thread that uses the journal; it protects what follows
        self._quick = False
        self._journal = Journal(self._epoch, uuid.uuid4().hex)
        self._term: Leader | None = None  # that the journal belongs to
        self._heartbeat_at = 0.0
        self.trouble = ""

    # Called by the replica's thread

    def attach(self, replica: Replica) -> None:
        """Store what a replica applies from now on. Call this before the replica runs."""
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
        if now >= self._previous_at + 1:  # otherwise it cannot have taken a second
            took_s = int(min(now - self._previous_at, (self._replica.state.now() - batch.time) / 1e9))
        self._previous_at = now
        data = self._outcomes.stored_batch(encoded, took_s)
        self._checkpoints.applied(slot, len(data), now)
        with self._lock:
            self._applied = slot
            if self._flush and any(map(_is_urgent, batch.requests)):
                self._urgent = slot
            if self._batches and self._batches[-1].slot != slot - 1:  # the replica has installed a snapshot
                self._batches.clear()
                self._bytes = 0
            self._batches.append(Unstored(slot, data, len(batch.requests), now))
            self._bytes += len(data)
            while len(self._batches) > self._replica.shape.ring and (
                self._replica.leader is None or self._bytes > MAX_UNSTORED_BYTES
            ):
                self._drop()  # if another replica leads, it has stored the batch

    def send(self, to: int, instance: int, depth: int, message: Record) -> None:
        """Send a message once everything that it may reveal is stored."""
        if isinstance(message, Response):
            if self._replica.leader is None:
                message = Redirect(message.number, self._replica.process.leader())
            else:
                with self._lock:
                    self._applied = self._replica.state.applied
                    late = self._late(self._flush)
                if late and not self._store_at_once():
                    with self._lock:
                        self._held.append(Held(to, message))
                        self._changed.notify_all()
                    return
        self._outbox.send(to, instance, depth, message)

    def _store_at_once(self) -> bool:
        """Store the missing batches in this thread if that is likely to be fast. Return whether all are stored now."""
        if not self._quick or self._closed or self._held or not self._writes.acquire(blocking=False):
            return False
        try:
            first, missing = self._missing()
            # A stored batch has no slot number, so only the next one may follow. The storage thread handles the rest.
            follows = self._term is self._replica.leader and first == self._journal.stored + 1
            if not follows or time.monotonic() > self._heartbeat_at + HEARTBEAT_INTERVAL_S:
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
        """Return whether a batch may have been unstored for longer than ``seconds``, or must be stored at once."""
        if not seconds or self._stored < self._urgent:
            return True
        return bool(self._batches) and time.monotonic() > self._batches[0].since + seconds

    # Called by any thread

    @property
    def unstored(self) -> int:
        """How many calls this replica has executed that are not stored yet; 0 if it does not lead."""
        with self._lock:
            led = self._replica.leader is not None
            return sum(batch.calls for batch in self._batches if batch.slot > self._stored) if led else 0

    def wait(self, slot: int) -> bool:
        """Wait until an applied slot may be acknowledged. Return False if this replica no longer leads."""
        with self._lock:
            self._applied = max(self._applied, slot)
            late = self._late(self._flush)
        if not late or self._store_at_once():
            return self._replica.leader is not None
        with self._lock:
            self._awaited = True
            self._changed.notify_all()
            while self._stored < slot and self._replica.leader is not None and not self._closed:
                self._progress.wait(LEADER_POLL_S)
            return self._stored >= slot

    def checkpoint(self) -> None:
        """Store a snapshot now, if this replica leads and has applied anything since its last one."""
        if self._replica.leader is not None:
            self._checkpoints.store_last()

    def close(self) -> None:
        """Stop storing and sending."""
        for job in JOB, SNAPSHOT_JOB, COLLECTION_JOB:
            background_failures.resolve(self._actor_id, job)
        with self._lock:
            self._closed = True
            self._changed.notify_all()

    # The storage thread

    def run(self) -> None:
        """Store batches and heartbeats until closed."""
        clock = self._replica.state.clock
        while not self._closed:
            with self._lock:
                interval_s = min(HEARTBEAT_INTERVAL_S, self._flush / 2 or HEARTBEAT_INTERVAL_S)
                self._changed.wait_for(lambda: self._held or self._awaited or self._closed, interval_s)
            clock.begin_storing()  # while results are withheld, holders cannot renew their leases
            with self._writes:
                if not self._closed:  # otherwise the actor may be gone, and its files with it
                    self._go_on()
            if self.trouble:
                time.sleep(RETRY_AFTER_S)
            else:
                clock.end_storing()

    def _go_on(self) -> None:
        """Store what is due, and then send the messages that waited for it."""
        with self._lock:
            held, self._held = self._held, []
            due = bool(held) or self._awaited or self._late(self._flush / 2)
            self._awaited = False
        leader = self._replica.leader
        if leader is not None and not leader.prepared.done:  # it does not know the end of the log yet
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
            self._flush = 0.0  # so every later result waits, for ever
            self._moved()
            self.close()
        except Exception as error:  # whatever it is, nothing is acknowledged until it is over
            self._fail(error)
            with self._lock:
                self._held = held + self._held

    def _fail(self, error: Exception) -> None:
        """Report an error of the storage, and discard the journal."""
        background_failures.report(self._actor_id, JOB, error)
        self.trouble, self._term = f"calls wait for the storage: {background_failures.describe(error)}", None

    def _begin(self, leader: Leader) -> None:
        """Start a journal for a new term, or after an error."""
        known = max(self._stored, self._journal.stored)
        self._journal, self._term = Journal(self._epoch, uuid.uuid4().hex), leader
        run(self._files, self._journal.begin(max(leader.tail, self._applied), known))
        if leader.tail > self._journal.stored and not self._batches:  # this replica has those slots from a snapshot
            self._jump()

    def _store(self) -> None:
        """Store everything that is missing."""
        self._note(self._journal.stored)
        first, missing = self._missing()
        if first > self._journal.stored + 1:  # this process has dropped the batches before, or never had them
            if self._jump():
                self._store()
            return
        self._add(missing)

    def _missing(self) -> tuple[int, list[Unstored]]:
        """Return the first slot that this replica has and that is not stored yet, and the batches from there on."""
        with self._lock:
            return (self._batches[0].slot if self._batches else self._applied + 1), [*self._batches]

    def _add(self, missing: list[Unstored]) -> None:
        """Store the next batches."""
        if missing:
            began = time.monotonic()
            run(self._files, self._journal.store([batch.data for batch in missing]))
            self._quick = time.monotonic() < began + MAX_INLINE_WRITE_S
            self._checkpoints.written(sum(len(batch.data) for batch in missing))
        self._note(self._journal.stored)

    def _snapshot(self) -> tuple[int, bytes] | None:
        """Return the last applied slot and the state after it, or None if the replica has ended."""
        taken = self._take_snapshot()
        return None if self._closed else taken  # it may be of the next incarnation

    def _jump(self) -> bool:
        """Store a snapshot in place of the missing batches. Return False if the replica has ended."""
        # A snapshot of a stored slot adds nothing, and that of slot 0 would replace the epoch's first state.
        if (taken := self._snapshot()) is not None and taken[0] > self._journal.stored:
            run(self._files, self._journal.jump(*taken))
        return taken is not None

    def _note(self, stored: int) -> None:
        """Record that everything up to a slot is stored."""
        with self._lock:
            self._stored = stored
            while self._batches and self._batches[0].slot <= stored:
                self._drop()
            self._progress.notify_all()

    def _tell(self, held: list[Held], leader: Leader | None) -> None:
        for to, message in held:
            if leader is None and isinstance(message, Response):
                message = Redirect(message.number, self._replica.process.leader())
            self._outbox.send(to, 0, 0, message)


def _is_urgent(request: Request) -> bool:
    """Return whether a result must never be lost: a dispatcher or a move acts on it (M4), or it is a fencing token."""
    if isinstance(request, CommandPart):  # the last part of a long command does not say whose it is
        return request.index == request.parts - 1
    return isinstance(request, Command) and request.method.startswith((MAIL, MOVE, FENCED_ACQUIRE))
