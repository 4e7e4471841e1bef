"""When a replica stores a snapshot, and deletes the files that snapshots cover.

A snapshot bounds the calls that a restore has to replay. One is stored:

* when as many bytes of batches have accumulated as the state is large, by the replica that is least in the way;
* when the actor has gone idle or its Ray is about to end, by the leader, so that most restores replay nothing.

The work runs on a short-lived thread, so neither calls nor heartbeats wait for it, and a failure stops neither.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable

from rayrdma.actors.objects.common import background_failures
from rayrdma.actors.objects.spec.actor_spec import Storage
from rayrdma.storage.files import files_in, run
from rayrdma.storage.journal_writer import Journal, keep
from rayrdma.storage.operations import Steps
from rayrdma.storage.paths import is_bucket

MIN_BYTES_BETWEEN = 1 << 20
"""Bytes of batches between two snapshots of a busy actor, at least, and between two garbage collections."""
BUCKET_WRITE_BYTES = 2 << 10
"""What one write to a bucket counts as. Each is an object of its own, which must be listed and read."""
IDLE_AFTER_S = 1.0
MIN_IDLE_INTERVAL_S = 5.0
IDLE_BYTES_PER_S = 1 << 20
"""Idle snapshots write no more than this on average, so a large actor that is called now and then stays cheap."""
PAUSE_BYTES_PER_S = 10 << 20
"""A state must have been idle for a second per this many bytes, because a call that arrives waits for the pickling."""
RETRY_AFTER_S = 2.0
SNAPSHOT_JOB, COLLECTION_JOB = "storing a snapshot", "deleting old files from the storage"


class Checkpoints:
    """The snapshots and garbage collection of one replica.

    Args:
        actor_id: under which failures are reported.
        snapshot: returns the last applied slot and the state after it as it is stored; None if the replica has ended.
        is_preferred: returns whether this is the replica that stores the snapshots of a busy actor.
    """

    def __init__(
        self,
        storage: Storage,
        actor_id: str,
        snapshot: Callable[[], tuple[int, bytes] | None],
        is_preferred: Callable[[], bool],
    ) -> None:
        self._storage, self._actor_id, self._snapshot, self._is_preferred = storage, actor_id, snapshot, is_preferred
        self._files = files_in(storage.place)
        self._write_bytes = BUCKET_WRITE_BYTES if is_bucket(storage.place) else 0
        self._thread: threading.Thread | None = None
        self._applied = self._covered = 0  # the last slot that was applied, and that a snapshot of this replica has
        self._applied_at = 0.0
        self._applied_bytes = self._writes = 0  # since the last snapshot
        self._written_bytes = 0  # since the last garbage collection
        self._size = 0  # of the last snapshot
        self._stored_at = -math.inf
        self._store_after, self._collect_after = 0.0, math.inf

    def applied(self, slot: int, size: int, now: float) -> None:
        """Record that this replica has applied a batch of ``size`` bytes."""
        self._applied, self._applied_at = slot, now
        self._applied_bytes += size

    def written(self, size: int) -> None:
        """Record that this replica has stored batches of ``size`` bytes in one write."""
        self._written_bytes += size
        self._writes += 1

    def poll(self, journal: Journal | None, state_bytes: int) -> None:
        """Start the work that is due. The caller must have exclusive use of ``journal``, which only a leader has."""
        now = time.monotonic()
        if self._thread is not None and self._thread.is_alive():
            return
        if journal is None:  # the leader has taken this job over
            background_failures.resolve(self._actor_id, COLLECTION_JOB)
        if journal is not None and (now >= self._collect_after or self._written_bytes > MIN_BYTES_BETWEEN):
            self._written_bytes = 0
            self._start(self._collect_garbage, journal.tidy(time.time(), self._storage.keep))
        elif self._is_due(journal, state_bytes, now):
            if now >= self._store_after:
                self._start(self._store)
        elif journal is None:
            background_failures.resolve(self._actor_id, SNAPSHOT_JOB)

    def _is_due(self, journal: Journal | None, state_bytes: int, now: float) -> bool:
        threshold = max(MIN_BYTES_BETWEEN, self._size)
        if self._applied_bytes > threshold and self._is_preferred():
            return True
        if journal is None or self._applied <= self._covered:
            return False
        if self._writes * self._write_bytes > max(threshold, state_bytes):
            return True
        is_idle = now - self._applied_at >= max(IDLE_AFTER_S, state_bytes / PAUSE_BYTES_PER_S)
        is_rested = now - self._stored_at >= max(MIN_IDLE_INTERVAL_S, self._size / IDLE_BYTES_PER_S)
        return is_idle and is_rested and journal.stored >= self._applied

    def _start(self, work: Callable[..., None], *args: object) -> None:
        self._thread = threading.Thread(target=work, args=args, name="checkpoint", daemon=True)
        self._thread.start()

    def store_last(self) -> None:
        """Store a snapshot in this thread, unless the last one is up to date."""
        if self._applied > self._covered:
            self._store()

    def _store(self) -> None:
        began = time.monotonic()
        try:
            if (taken := self._snapshot()) is None:
                return
            slot, state = taken
            run(self._files, keep(self._storage.epoch, slot, state))
        except Exception as error:
            background_failures.report(self._actor_id, SNAPSHOT_JOB, error)
            self._store_after = time.monotonic() + RETRY_AFTER_S + 10 * (time.monotonic() - began)
        else:
            background_failures.resolve(self._actor_id, SNAPSHOT_JOB)
            self._covered, self._size, self._stored_at = slot, len(state), time.monotonic()
            self._applied_bytes = self._writes = 0
            self._collect_after = 0.0

    def _collect_garbage(self, steps: Steps[None]) -> None:
        self._collect_after = time.monotonic() + RETRY_AFTER_S
        with background_failures.attempt(self._actor_id, COLLECTION_JOB):
            run(self._files, steps)
            self._collect_after = math.inf
