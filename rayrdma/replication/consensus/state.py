"""A replica's applied state: the state machine and its sessions, as of the last applied slot."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Protocol

from rayrdma.model.errors import UsageError
from rayrdma.model.process import Process
from rayrdma.replication.consensus.entries import Batch, LogShape, MemorySet, Request, Upgraded, read_batch
from rayrdma.replication.consensus.interface import Call, Moment, StateMachine
from rayrdma.replication.consensus.log_clock import LogClock
from rayrdma.replication.consensus.sessions import Sessions, extract_machine_snapshot
from rayrdma.replication.consensus.snapshots import Snapshot, Snapshots

DIGEST_INTERVAL_FACTOR = 100
"""The time between two state digests, as a multiple of the time that one takes. It bounds their cost to about 1%."""

RESULT_CACHE_BYTES = 1 << 17
"""The capacity in bytes of the cache of results for clients that retry. Recent results are kept even beyond it."""

NOT_KEPT = b"not kept"
"""The placeholder for the diagnostic copy of a state that is too large to keep a copy of."""

LIMIT_REFRESH_INTERVAL_NS = 1_000_000_000
"""The nanoseconds between a leader's checks of free memory, from which it derives the state's size limit.

If the state is small, each check also forgets which methods have passed a dry run, so that they get another.
"""

CHEAP_DRY_RUN_BYTES = 1 << 16
"""The state size in bytes below which dry runs are cheap enough to repeat every `LIMIT_REFRESH_INTERVAL_NS`."""

DivergenceCallback = Callable[[int, bytes, Sequence[Call]], None]
"""The callback for a replica whose state differs from the leader's, which means that a method is not deterministic.

The arguments are the slot before which the states differed, an earlier snapshot of the state machine, and the calls
executed since that snapshot. The snapshot is `NOT_KEPT` if the state is large. It is empty if the slot itself is an
upgrade that failed on this replica or produced a different state than on the leader.
"""


class SessionsFactory(Protocol):
    """A constructor of `Sessions` or of a subclass, such as the one that a pool needs."""

    def __call__(self, machine: StateMachine, most: int, memories: MemorySet, room: int, tidy: int) -> Sessions:
        """Return new sessions for a state machine. The parameters are those of `Sessions`."""


class ReplicaState:
    """The state that one replica has built by applying the log.

    `Replica` describes the arguments.

    Attributes:
        applied: the last applied slot.
        advanced: signalled whenever ``applied`` increases.
        sessions: the session table, which also holds the state machine and the current set of memories.
        limit: the current maximum size of the state machine, in bytes.
        snapshot_error: the error message of the last attempt to take a snapshot, or an empty string if it did not fail.
        on_applied: called with the slot, its batch and the encoded batch once it has been applied, before any client
            gets a result.
    """

    def __init__(
        self,
        process: Process,
        machine: StateMachine,
        snapshots: Snapshots,
        shape: LogShape,
        clock: LogClock,
        diverged: DivergenceCallback,
        memories: MemorySet,
        room: Callable[[int], int],
        new_sessions: SessionsFactory,
    ) -> None:
        self.process = process
        self.shape = shape
        self.snapshots = snapshots
        self.applied = 0
        self.advanced = process.signal()
        self.snapshot_error = ""
        self.on_applied: Callable[[int, Batch, bytes], None] | None = None
        self.sessions = new_sessions(
            machine,
            shape.sessions,
            memories,
            room=min(RESULT_CACHE_BYTES, shape.snapshot_bytes // 4),
            tidy=max(1, shape.ring // 4),
        )
        self.sessions.current_moment = self.moment
        self.clock = clock
        self._diverged = diverged
        self._memory_limit = room
        self._batches: deque[bytes] = deque(maxlen=shape.ring)  # the latest applied batches, for incremental snapshots
        self.limit = shape.limit
        self._margin_bytes = shape.batch_bytes or shape.entry_bytes
        self._next_limit_refresh_ns = 0  # the log time of the next check of free memory
        self._next_digest_ns = 0
        self._stamped: Batch | None = None
        self.set_divergence_baseline(self.sessions.snapshot())

    def stamp(self, slot: int, requests: tuple[Request, ...]) -> Batch:
        """Return the batch for a leader's next slot: the checked requests, a timestamp and sometimes a state digest."""
        (time, outage_ns), digest = self.clock.stamp(self.sessions.time), 0
        if time >= self._next_limit_refresh_ns:
            self.limit = min(self.shape.limit, self._memory_limit(self.sessions.size))
            self._next_limit_refresh_ns = time + LIMIT_REFRESH_INTERVAL_NS
            if self.sessions.size < CHEAP_DRY_RUN_BYTES:
                self.sessions.vetted_methods.clear()
        if slot % self.shape.digest_every == 0 and time >= self._next_digest_ns and self.sessions.comparable:
            began = self.clock.elapsed()
            digest = self._digest()
            self._next_digest_ns = time + DIGEST_INTERVAL_FACTOR * (self.clock.elapsed() - began)
        requests = self.sessions.prepare_proposal(slot, time, requests, self.limit, self._margin_bytes, outage_ns)
        self._stamped = batch = Batch(time, digest, requests, outage_ns)
        return batch

    def now(self) -> int:
        """Return the log time that a batch would get now, in nanoseconds."""
        return self.clock.read(self.sessions.time)[0]

    def moment(self) -> Moment:
        """Return the time and the outages that a command would see if this replica proposed it now."""
        time, outage_ns = self.clock.read(self.sessions.time)
        return Moment(time, 0, self.sessions.outages_at(time, outage_ns), legacy=False)

    def can_grow_by(self, size: int) -> bool:
        """Return whether the state's estimated size can grow by ``size`` bytes without exceeding the limit."""
        return self.sessions.size + size <= self.limit

    def _digest(self) -> int:
        try:
            return self.sessions.digest()
        except UsageError:  # the state cannot be serialized, which the next snapshot will report
            return 0

    def apply(self, slot: int, batch: Batch, data: bytes, depth: int = 0) -> list[Any]:
        """Apply a slot and return its requests' results in order. The slot must be decided and follow `applied`.

        Args:
            data: the encoded batch.
            depth: the number of delays between the slot's proposal and its decision, for the trace.
        """
        # Trace the decision, unless this process did so before it restarted.
        if self.process.observed and slot > self.process.slot:
            self.process.decide(batch, slot, depth)
        if batch.digest and self._divergence_baseline is not None and batch.digest != self._digest():
            before = (
                self._divergence_baseline
                if self._divergence_baseline == NOT_KEPT
                else extract_machine_snapshot(self._divergence_baseline)
            )
            self._diverged(slot, before, self.sessions.calls or ())
        self.applied = slot
        self._batches.append(data)
        self.advanced.happens()
        answers = self.sessions.apply(slot, batch)
        if batch is self._stamped:
            self.clock.committed()
        else:
            self.clock.observe_leader_time(batch.time)
        if len(batch.requests) == 2 and type(upgraded := batch.requests[1]) is Upgraded:
            if self.sessions.machine.digest() != upgraded.state:
                self._diverged(slot, b"", ())
            self._batches.clear()  # force a full snapshot, so that a new replica need not run the old class version
            self.take_snapshot(leads=self._divergence_baseline is None)
        if self.on_applied is not None:
            self.on_applied(slot, batch, data)
        return answers

    def begin_term(self) -> None:
        """Prepare for this replica to become the leader. A leader keeps no copy for diagnosing divergence."""
        self.set_divergence_baseline(None)
        self.sessions.begin_term()
        self.clock.begin_term(self.sessions.time)

    def take_snapshot(self, leads: bool) -> None:
        """Take a snapshot of the current state, incrementally if possible.

        On failure, store the error in `snapshot_error`.
        """
        self.snapshot_error = ""
        if self.add_to_snapshot():
            return
        try:
            pieces = self.sessions.pieces()
            if self.sessions.size >= self.shape.large_bytes:
                self.set_divergence_baseline(None if leads else NOT_KEPT)
            else:
                pieces = (b"".join(pieces),)
                self.set_divergence_baseline(None if leads else pieces[0])
            self.snapshots.take(self.applied, pieces)
        except UsageError as error:  # the state is too large, or contains a value that cannot be serialized
            self.snapshot_error = str(error)

    def add_to_snapshot(self) -> bool:
        """Try to bring the latest snapshot up to date by appending batches. Return whether it is now up to date."""
        since = self.applied - self.snapshots.slot
        if since == 0:
            return True
        return since <= len(self._batches) and self.snapshots.add(self.applied, list(self._batches)[-since:])

    def install(self, snapshot: Snapshot) -> None:
        """Replace the state with a snapshot's, and replay the snapshot's batches."""
        self.sessions.restore(snapshot.state)
        self.set_divergence_baseline(snapshot.state)
        for slot, data in enumerate(snapshot.batches, snapshot.base + 1):
            self.sessions.apply(slot, batch := read_batch(data))
            if self.on_applied is not None:
                self.on_applied(slot, batch, data)
        self.clock.observe_leader_time(self.sessions.time)
        self.applied = snapshot.slot
        self._batches.clear()
        self.advanced.happens()

    def set_divergence_baseline(self, state: bytes | None) -> None:
        """Keep a copy of the state and start recording calls, so that a later divergence can be diagnosed.

        A leader passes None to keep nothing, because its state is the reference. A large state is not kept either,
        because the copy would double its memory use.
        """
        self._divergence_baseline = state if state is None or len(state) < self.shape.large_bytes else NOT_KEPT
        self.sessions.calls = None if self._divergence_baseline in (None, NOT_KEPT) else []
