"""A replica's applied state: the state machine and its sessions, as of the last applied slot.

A leader may be one batch ahead of that, because it executes a batch before it proposes it. Nothing uncommitted may be
visible (rule E2 in `rayrdma.framework.core.executor.executor`), so whatever reveals the state must go through
`ReplicaState.when_visible`, `ReplicaState.when_committed` or `ReplicaState.is_readable`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Protocol

import msgspec

from rayrdma.framework.core.consensus.entries import Batch, LogShape, MemorySet, Request, Upgraded, read_batch
from rayrdma.framework.core.consensus.interface import Moment, StateMachine
from rayrdma.framework.core.consensus.log_clock import LogClock
from rayrdma.framework.core.consensus.sessions import Sessions
from rayrdma.framework.core.consensus.snapshots import RENEWAL_SIZE_FACTOR, Snapshot, Snapshots
from rayrdma.model.errors import RayrdmaError, UsageError
from rayrdma.model.process import Process
from rayrdma.transports.blobs.records import encode_record
from rayrdma.version import FORMAT

RESULT_CACHE_BYTES = 1 << 17
"""The capacity in bytes of the cache of results for clients that retry. Recent results are kept even beyond it."""

DRAFT_SPARE_BYTES = 64 << 20
"""How far the batches of a snapshot that a draft will replace may exceed their budget, if the node has the memory."""

LIMIT_REFRESH_INTERVAL_NS = 1_000_000_000
"""The nanoseconds between a leader's checks of free memory, from which it derives the state's size limit."""
LIMIT_REFRESH_DIVISOR, MIN_LIMIT_REFRESH_BYTES = 8, 2 << 20
"""A limit also expires once the state has grown by this share, because a bulk load can fill a node within a second."""

DivergenceCallback = Callable[[int], None]
"""The callback for a state that does not match a `Batch.digest` or an `Upgraded`. It receives the slot."""


class ExecutionLost(RayrdmaError):
    """This replica executed a batch as the leader, but the log decided another one. It must rebuild its state."""


class Uncommitted(msgspec.Struct, frozen=True):
    """A batch that this replica has executed for the slot after `ReplicaState.applied`, and that is not decided yet."""

    batch: Batch
    data: bytes
    answers: list[Any]


class SessionsFactory(Protocol):
    """A constructor of `Sessions` or of a subclass, such as the one that a pool needs."""

    def __call__(
        self, machine: StateMachine, max_sessions: int, memories: MemorySet, cache_bytes: int, eviction_slots: int
    ) -> Sessions:
        """Return new sessions for a state machine. The parameters are those of `Sessions`."""


class ReplicaState:
    """The state that one replica has built by applying the log.

    `Replica` describes the arguments.

    Attributes:
        applied: the last applied slot.
        advanced: signalled whenever ``applied`` increases.
        uncommitted: the batch that the state reflects in addition to the applied slots, or None.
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
        capacity: Callable[[int], int],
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
            cache_bytes=min(RESULT_CACHE_BYTES, shape.snapshot_bytes // 4),
            eviction_slots=max(1, shape.ring // 4),
        )
        self.sessions.current_moment, self.sessions.current_time_ns = self.moment, clock.peek
        if self.sessions.size < shape.large_bytes:  # a large size is already known, and would be slow to measure
            with suppress(UsageError):  # a restored state may be waiting for its repair
                self.sessions.measure()
        self.clock = clock
        self._diverged = diverged
        self._memory_limit = capacity
        self._batches: deque[bytes] = deque(maxlen=shape.ring)  # the latest applied batches, for incremental snapshots
        self.limit = self._node_limit = shape.limit
        self.sessions.current_limits = self._current_limits
        self._next_limit_refresh_ns = 0  # the log time of the next check of free memory
        self._next_limit_refresh_bytes = 0  # the size of the state that brings that check forward
        self._stamped: Batch | None = None
        self.uncommitted: Uncommitted | None = None
        self._after_commit: list[Callable[[], None]] = []
        # The responses that wait until a slot is visible, each with that slot.
        self._held: deque[tuple[int, Callable[[bool], None]]] = deque()

    def stamp(self, slot: int, requests: tuple[Request, ...]) -> tuple[Batch, bytes]:
        """Return the batch for a leader's next slot, and its encoding. The sessions may execute it at once."""
        sessions = self.sessions
        if self.uncommitted is not None:
            sessions.fail_assertion(f"L9: a batch for slot {slot} is executed on an uncommitted state")
        time, outage_ns = self.clock.stamp(sessions.time)
        if time >= self._next_limit_refresh_ns or sessions.size >= self._next_limit_refresh_bytes:
            self._refresh_limit(time)
        digest = 0 if sessions.executes_first or slot % self.shape.digest_every else self._digest()
        proposed = Batch(time, digest, requests, outage_ns, sessions.batch_key(slot))
        batch, answers = sessions.prepare(slot, proposed, self.limit)
        self._stamped = batch
        data = encode_record(batch, sessions.new_blob)
        self._next_limit_refresh_bytes -= len(data)  # a pool's size omits its members' recent calls
        if answers is not None:
            self.uncommitted = Uncommitted(batch, data, answers)
        return batch, data

    def _refresh_limit(self, time_ns: int) -> None:
        size = self.sessions.size
        self._node_limit = self._memory_limit(size)
        self.limit = min(self.shape.limit, self._node_limit)
        self._next_limit_refresh_ns = time_ns + LIMIT_REFRESH_INTERVAL_NS
        self._next_limit_refresh_bytes = size + max(MIN_LIMIT_REFRESH_BYTES, size // LIMIT_REFRESH_DIVISOR)

    def _current_limits(self) -> tuple[int, int]:
        # Work that waits for room logs nothing, so no batch would notice that a shortage has ended.
        if self.uncommitted is None and (time_ns := self.clock.peek()) >= self._next_limit_refresh_ns:
            self._refresh_limit(time_ns)
        return self.shape.limit, self._node_limit

    @property
    def is_readable(self) -> bool:
        """Whether this replica may reveal its state at once: all of it is committed, and none of it is in doubt."""
        return self.uncommitted is None and not self.sessions.unverified and not self.sessions.may_have_diverged

    def when_committed(self, callback: Callable[[], None]) -> None:
        """Call ``callback`` as soon as the state reflects exactly the applied slots, which may be at once."""
        if self.uncommitted is None:
            return callback()
        self.after_next_commit(callback)

    def after_next_commit(self, callback: Callable[[], None], is_first: bool = False) -> None:
        """Call ``callback`` when the next slot has been applied, before any client gets a result from it.

        With ``is_first``, it precedes the others, so that it can keep them from copying the state by raising.
        """
        self._after_commit.insert(0 if is_first else len(self._after_commit), callback)

    def when_visible(self, callback: Callable[[bool], None]) -> None:
        """Call ``callback(True)`` once everything that the leader has executed so far may be revealed to clients.

        If the term ends first, call ``callback(False)``.
        """
        if self.uncommitted is None and not self.sessions.unverified:
            return callback(True)
        self._held.append((self.applied + (self.uncommitted is not None), callback))

    def release_visible(self) -> None:
        """Run the callbacks of `when_visible` whose slots are committed and, if that is required, verified."""
        while self._held and self._held[0][0] < next(iter(self.sessions.unverified), self.applied + 1):
            if self._held[0][0] > self.applied:
                break
            self._held.popleft()[1](True)

    def end_term(self) -> None:
        """Fail the callbacks of `when_visible`, because this replica is no longer the leader."""
        while self._held:
            self._held.popleft()[1](False)

    def now(self) -> int:
        """Return the log time that a batch would get now, in nanoseconds."""
        return self.clock.read(self.sessions.time)[0]

    def moment(self) -> Moment:
        """Return the time and the outages that a command would see if this replica proposed it now."""
        time, outage_ns = self.clock.read(self.sessions.time)
        return Moment(time, 0, self.sessions.outages_at(time, outage_ns), format=FORMAT)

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
        Raises:
            ExecutionLost: this replica has already executed a different batch for the slot.
        """
        if slot != self.applied + 1:
            self.sessions.fail_assertion(f"L9: slot {slot} is applied after slot {self.applied}")
        executed = self.uncommitted
        if executed is not None and executed.data != data:
            raise ExecutionLost("the replica restarted to undo calls that it had executed, but not committed")
        # Trace the decision, unless this process did so before it restarted.
        if self.process.observed and slot > self.process.slot:
            self.process.decide(batch, slot, depth)
        if batch.digest and batch is not self._stamped and batch.digest != self._digest():
            self._diverged(slot)
        self.applied = slot
        self._batches.append(data)
        self.advanced.happens()
        if executed is None:
            answers = self.sessions.apply(slot, batch)
        else:
            answers, self.uncommitted = executed.answers, None
            if self.sessions.unverified:
                self.sessions.on_commit(slot)
        if batch is self._stamped:
            self.clock.committed()
        else:
            self.clock.observe_leader_time(batch.time)
        if len(batch.requests) == 2 and type(upgraded := batch.requests[1]) is Upgraded:
            if self.sessions.machine.digest() != upgraded.state:
                self._diverged(slot)
            else:
                self._take_full_snapshot()  # so that a new replica need not run the old class version
        if self.on_applied is not None:
            self.on_applied(slot, batch, data)
        if self._held or self._after_commit:
            self._run_waiting_callbacks()
        return answers

    def _run_waiting_callbacks(self) -> None:
        callbacks, self._after_commit = self._after_commit, []
        for callback in callbacks:
            callback()
        self.release_visible()

    def begin_term(self) -> None:
        """Prepare for this replica to become the leader."""
        self.sessions.begin_term()
        self.clock.begin_term(self.sessions.time)

    def take_snapshot(self) -> None:
        """Take a snapshot of the current state, incrementally if possible.

        On failure, store the error in `snapshot_error`.
        """
        self.snapshot_error = ""
        if self.add_to_snapshot():
            return
        if self.may_bridge and self.sessions.prefers_background_copy(RENEWAL_SIZE_FACTOR * self.shape.large_bytes):
            self.snapshots.bridge_to_draft(self.sessions.size, self.sessions.is_slow_to_copy())
            if self.add_to_snapshot():
                return
        draft = self.snapshots.draft
        if draft is not None and not draft.is_complete and self.has_batches_after(self.snapshots.slot):
            return  # the draft is nearer to completion than a new copy, and `renewal` calls this method again
        if self.uncommitted is not None:
            if self.take_snapshot not in self._after_commit:
                self.when_committed(self.take_snapshot)
            return
        try:
            with self.sessions.working("a snapshot"):
                self.snapshots.take(self.applied, self.sessions.snapshot())
        except UsageError as error:  # the state is too large, or contains a value that cannot be serialized
            self.snapshot_error = str(error)

    def is_large(self) -> bool:
        """Return whether the state has `LogShape.large_bytes`, or is slow to copy despite its size."""
        return self.sessions.size >= self.shape.large_bytes or self.sessions.is_slow_to_copy()

    @property
    def lacks_snapshot(self) -> bool:
        """Whether half a ring or more of applied slots is not covered by a snapshot on a majority of the memories."""
        return self.applied >= self.snapshots.covered(self.sessions.memories.memories) + self.shape.ring // 2

    @property
    def may_bridge(self) -> bool:
        """Whether this replica could extend a small snapshot up to now, while the state is copied in the background."""
        has_batches = self.has_batches_after(self.snapshots.slot)
        return has_batches and self.snapshots.may_be_outgrown and self.sessions.copies_in_background

    def has_batches_after(self, slot: int) -> bool:
        """Return whether this replica has applied a slot, and still has the batches of all later ones."""
        return 0 <= self.applied - slot <= len(self._batches)

    def batches_after(self, slot: int) -> list[bytes]:
        """Return the encoded batches since a slot, for which `has_batches_after` must be true."""
        return list(self._batches)[len(self._batches) - (self.applied - slot) :]

    def _take_full_snapshot(self) -> None:
        self._batches.clear()
        self.snapshots.drop_draft()
        self.take_snapshot()

    def add_to_snapshot(self) -> bool:
        """Try to bring the latest snapshot up to date by appending batches. Return whether it is now up to date."""
        since = self.applied - self.snapshots.slot
        if since == 0:
            return True
        if since > len(self._batches):
            return False
        has_spare = self.snapshots.may_exceed_budget and self.sessions.copies_in_background
        batches = self.batches_after(self.snapshots.slot)
        return self.snapshots.add(self.applied, batches, self.spare_bytes if has_spare else int)

    def spare_bytes(self) -> int:
        """Return by how much a snapshot may exceed its budget. A bulk load does that before the next copy is ready."""
        size = self.sessions.size
        return max(0, min(DRAFT_SPARE_BYTES, (self._memory_limit(size) - size) // 2))

    def install(self, snapshot: Snapshot) -> None:
        """Replace the state with a snapshot's, and replay the snapshot's batches."""
        if snapshot.slot <= self.applied:
            self.sessions.fail_assertion(f"L9: a snapshot of slot {snapshot.slot} replaces slot {self.applied}")
        self.sessions.restore(snapshot.state)
        self.snapshots.drop_draft()
        self.uncommitted = None
        self.end_term()
        for slot, data in enumerate(snapshot.batches, snapshot.base + 1):
            self.sessions.apply(slot, batch := read_batch(data))
            if self.on_applied is not None:
                self.on_applied(slot, batch, data)
        self.clock.observe_leader_time(self.sessions.time)
        self.applied = snapshot.slot
        self.sessions.on_installed(snapshot.slot)
        self._batches.clear()
        self.advanced.happens()
        self._run_waiting_callbacks()
