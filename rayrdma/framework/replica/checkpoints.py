"""Decides when a replica stores a snapshot, and when it deletes the stored files that snapshots have made obsolete.

A snapshot limits how many calls a restore has to replay. A snapshot is stored:

* when the batches since the last snapshot are as large as its cost. A follower does this if digests have confirmed
  its state, so that calls do not wait;
* when the actor has gone idle or its Ray cluster is about to shut down. The leader does this, so that most restores
  replay nothing.

Threads and locks: the storage thread calls `Checkpoints.poll`, which starts the work as a background job. Neither
calls nor heartbeats wait for that job's writes, and its failures stop neither. At most one such job runs at a time.
This module has no lock, but the ``snapshot`` callback takes the replica's lock.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from functools import partial

from rayrdma.framework.common import background_failures
from rayrdma.framework.common.scheduler import Job
from rayrdma.framework.spec.actor_spec import Storage
from rayrdma.framework.storage.files import open_storage_files, run_storage_steps
from rayrdma.framework.storage.journal_writer import JournalWriter, write_snapshot
from rayrdma.framework.storage.operations import Steps
from rayrdma.framework.storage.paths import is_bucket
from rayrdma.system.steady_clock import monotonic
from rayrdma.transports.blobs.blob import MIN_BLOB_BYTES

MIN_BYTES_BETWEEN = 1 << 20
"""The minimum bytes of batches between two snapshots of a busy actor, and between two routine garbage collections."""
MIN_WRITES_BETWEEN = 8
"""The minimum number of writes between two routine garbage collections, however large they are."""
EXEMPT_BYTES = 32 << 20
"""How many bytes of large batches do not count towards the next snapshot. Otherwise each such call could cause one."""
UNCHANGED_COST_DIVISOR = 4
"""A snapshot costs the bytes that it writes, but at least this share of its size, because all of it is hashed."""
BUCKET_WRITE_BYTES = 2 << 10
"""The size charged for each write to a bucket when deciding whether a snapshot is due. Each write creates a file that a
restore must list and read.
"""
IDLE_AFTER_S = 1.0
"""The minimum time without a new batch after which an actor counts as idle."""
MIN_IDLE_INTERVAL_S = 5.0
"""The minimum time between a snapshot and the next idle snapshot."""
IDLE_BYTES_PER_S = 1 << 20
"""The rate that spaces idle snapshots: the next one waits for the last snapshot's size divided by this rate.

For example, a 600 MiB state gets at most one idle snapshot in ten minutes. Without this limit, each occasional call to
a large actor would cause its entire state to be written again.
"""
STATE_BYTES_PER_IDLE_S = 10 << 20
"""The bytes of state for which an idle snapshot requires one second without commands.

A larger state must be idle for longer, because a call that arrives during the snapshot waits until the state is
pickled.
"""
PREFERENCE_VALID_S = 0.5
"""How long a replica trusts whether it is the preferred one. Finding out takes longer than a write to a fast disk."""
RETRY_AFTER_S = 2.0
"""The minimum delay before a failed snapshot or garbage collection is retried."""
SNAPSHOT_JOB, COLLECTION_JOB = "storing a snapshot", "deleting old files from the storage"


class Checkpoints:
    """The scheduler of one replica's stored snapshots and garbage collection.

    Args:
        storage: where the actor is stored, and for how long old files are kept.
        actor_id: the id under which background failures are reported.
        snapshot: returns the last applied slot and the serialized state after it, or None if the replica has stopped.
        is_preferred: returns whether this replica is the one that stores snapshots while the actor is busy.
    """

    def __init__(
        self,
        storage: Storage,
        actor_id: str,
        snapshot: Callable[[], tuple[int, bytes] | None],
        is_preferred: Callable[[], bool],
    ) -> None:
        self._storage, self._actor_id = storage, actor_id
        self._take_snapshot, self._is_preferred = snapshot, is_preferred
        self._files = open_storage_files(storage.place)
        self._bytes_per_write = BUCKET_WRITE_BYTES if is_bucket(storage.place) else 0
        self._is_closed = self._has_failed = False
        self._job: Job | None = None
        # The last applied slot, and the last slot in this replica's stored snapshot.
        self._applied_slot = self._snapshot_slot = 0
        self._applied_at = 0.0
        self._applied_bytes = self._exempt_bytes = self._writes = 0  # all are counted since the last snapshot
        self._written_bytes = 0  # bytes of batches stored since the last garbage collection
        self._snapshot_bytes = 0  # what the last snapshot has cost, in bytes
        self._stored_at = self._preference_expires_at = -math.inf
        self._was_preferred = False
        self._store_after, self._collect_after = 0.0, math.inf

    def record_applied(self, slot: int, size: int, now: float) -> None:
        """Record that this replica applied the batch in ``slot``, of ``size`` bytes, at the monotonic time ``now``."""
        self._applied_slot, self._applied_at = slot, now
        if size >= MIN_BLOB_BYTES:
            exempt_bytes = min(size, EXEMPT_BYTES - self._exempt_bytes)
            self._exempt_bytes += exempt_bytes
            size -= exempt_bytes
        self._applied_bytes += size

    def record_written(self, size: int) -> None:
        """Record that this replica has stored batches of ``size`` bytes in one write."""
        self._written_bytes += min(size, MIN_BYTES_BETWEEN // MIN_WRITES_BETWEEN)
        self._writes += 1

    def poll(self, journal: JournalWriter | None, state_bytes: int) -> None:
        """Start a snapshot or a garbage collection if one is due and neither is running.

        Args:
            journal: the leader's journal, of which the caller must have exclusive use; None if this replica is a
                follower.
            state_bytes: the current size of the actor's state.
        """
        now = monotonic()
        if self._job is not None and not self._job.runs:
            return
        if journal is None:  # only the leader collects garbage, so a follower clears its earlier failure
            background_failures.resolve(self._actor_id, COLLECTION_JOB)
        if journal is not None and (now >= self._collect_after or self._written_bytes > MIN_BYTES_BETWEEN):
            self._written_bytes = 0
            self._start(partial(self._collect_garbage, journal.collect_garbage(time.time(), self._storage.keep)))
        elif self._is_due(journal, state_bytes, now):
            if now >= self._store_after:
                self._start(self._store)
        elif journal is None:
            background_failures.resolve(self._actor_id, SNAPSHOT_JOB)

    def _is_due(self, journal: JournalWriter | None, state_bytes: int, now: float) -> bool:
        threshold = max(MIN_BYTES_BETWEEN, self._snapshot_bytes)
        if self._applied_bytes > threshold:
            if now >= self._preference_expires_at:
                self._was_preferred, self._preference_expires_at = self._is_preferred(), now + PREFERENCE_VALID_S
            if self._was_preferred:
                return True
        if journal is None or self._applied_slot <= self._snapshot_slot:
            return False
        if self._has_failed:
            return True
        if self._writes * self._bytes_per_write > max(threshold, state_bytes):
            return True
        is_idle = now - self._applied_at >= max(IDLE_AFTER_S, state_bytes / STATE_BYTES_PER_IDLE_S)
        is_rested = now - self._stored_at >= max(MIN_IDLE_INTERVAL_S, self._snapshot_bytes / IDLE_BYTES_PER_S)
        return is_idle and is_rested and journal.stored >= self._applied_slot

    def _start(self, work: Callable[[], None]) -> None:
        def run() -> None:
            work()
            if self._is_closed:  # the work was in flight during `close`, and nothing else would resolve its failure
                self.close()

        (job := Job(self._actor_id, "checkpoint", run)).run_in(0)
        self._job = job

    def close(self) -> None:
        """Resolve the failures of this incarnation's snapshots and deletions, including those that are in flight."""
        self._is_closed = True
        for job in SNAPSHOT_JOB, COLLECTION_JOB:
            background_failures.resolve(self._actor_id, job)

    def store_if_outdated(self, slot: int) -> bool:
        """Store a snapshot on the calling thread, unless the last one covers a slot. Return whether one does now."""
        if slot > self._snapshot_slot:
            self._store()
        return slot <= self._snapshot_slot

    def _store(self) -> None:
        started_at = monotonic()
        self._has_failed = False
        try:
            if (snapshot := self._take_snapshot()) is None:
                return
            slot, state = snapshot
            written = run_storage_steps(self._files, write_snapshot(self._storage.epoch, slot, state))
        except Exception as error:
            background_failures.report(self._actor_id, SNAPSHOT_JOB, error)
            self._has_failed = True  # an actor with frequent timers never becomes idle
            self._store_after = monotonic() + RETRY_AFTER_S + 10 * (monotonic() - started_at)
        else:
            background_failures.resolve(self._actor_id, SNAPSHOT_JOB)
            self._snapshot_slot = slot
            self._snapshot_bytes = max(written, len(state) // UNCHANGED_COST_DIVISOR)
            self._stored_at = monotonic()
            self._applied_bytes = self._exempt_bytes = self._writes = 0
            self._collect_after = 0.0

    def _collect_garbage(self, steps: Steps[None]) -> None:
        self._collect_after = monotonic() + RETRY_AFTER_S
        with background_failures.attempt(self._actor_id, COLLECTION_JOB):
            run_storage_steps(self._files, steps)
            self._collect_after = math.inf
