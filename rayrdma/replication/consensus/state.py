"""What a replica has made of the log so far: the state machine and its sessions, after some slot."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Protocol

from rayrdma.model.errors import UsageError
from rayrdma.model.process import Process
from rayrdma.replication.consensus.entries import Batch, LogShape, MemorySet, Request, Upgraded, read_batch
from rayrdma.replication.consensus.interface import Call, Moment, StateMachine
from rayrdma.replication.consensus.log_clock import LogClock
from rayrdma.replication.consensus.sessions import Sessions, machine_in
from rayrdma.replication.consensus.snapshots import Snapshot, Snapshots

DIGESTS = 100
"""A leader spends at most one part in so many of its time on comparing states, however large they are."""

ANSWERS = 1 << 17
"""Bytes of answers that are kept for clients who may ask again; beyond that only new ones are."""

NOT_KEPT = b"not kept"
"""In place of the copy of a large state."""

LOOK = 1_000_000_000
"""Nanoseconds between two looks of a leader at how much memory is free, and at what each method does to a copy."""

SMALL = 1 << 16
"""Bytes of a state up to which that takes next to no time, so it is done again and again."""

Diverged = Callable[[int, bytes, Sequence[Call]], None]
"""Is told of a slot before which the state here was another one than the leader's: some method is not deterministic.

It gets a snapshot of the state machine from a while ago, and what that was told since; of a large one `NOT_KEPT`; or
nothing, if it was an upgrade in this slot that made another state than at the leader, or none.
"""


class SessionsFactory(Protocol):
    """A constructor of `Sessions` or of a subclass, such as the one that a pool needs."""

    def __call__(self, machine: StateMachine, most: int, memories: MemorySet, room: int, tidy: int) -> Sessions:
        """Return new sessions for a state machine. The parameters are those of `Sessions`."""


class ReplicaState:
    """That of one replica.

    Args:
        clock: measures log time and outages.
        room: gives the most bytes that a state of a size may take by what is free here.
        new_sessions: creates the sessions that wrap the state machine.

    Attributes:
        applied: the last slot in it.
        advanced: happens when another one is.
        sessions: with the state machine, and the memories that the next slot is on.
        limit: the most bytes that the state machine may take now.
        stuck: why there is no snapshot of it; empty if there can be one.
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
        diverged: Diverged,
        memories: MemorySet,
        room: Callable[[int], int],
        new_sessions: SessionsFactory,
    ) -> None:
        self.process = process
        self.shape = shape
        self.snapshots = snapshots
        self.applied = 0
        self.advanced = process.signal()
        self.stuck = ""
        self.on_applied: Callable[[int, Batch, bytes], None] | None = None
        self.sessions = new_sessions(
            machine,
            shape.sessions,
            memories,
            room=min(ANSWERS, shape.snapshot_bytes // 4),
            tidy=max(1, shape.ring // 4),
        )
        self.sessions.present = self.moment
        self.clock = clock
        self._diverged = diverged
        self._room = room
        self._batches: deque[bytes] = deque(maxlen=shape.ring)  # that were applied last, encoded
        self.limit = shape.limit
        self._more = shape.batch_bytes or shape.entry_bytes
        self._next_look = 0  # at what is free
        self._next_digest = 0
        self._stamped: Batch | None = None
        self.remember(self.sessions.snapshot())

    def stamp(self, slot: int, requests: tuple[Request, ...]) -> Batch:
        """What a leader proposes for the next slot: with the time, and now and then with a digest of its state."""
        (time, outage_ns), digest = self.clock.stamp(self.sessions.time), 0
        if time >= self._next_look:
            self.limit = min(self.shape.limit, self._room(self.sessions.size))
            self._next_look = time + LOOK
            if self.sessions.size < SMALL:
                self.sessions.known.clear()
        if slot % self.shape.digest_every == 0 and time >= self._next_digest and self.sessions.comparable:
            began = self.clock.elapsed()
            digest = self._digest()
            self._next_digest = time + DIGESTS * (self.clock.elapsed() - began)
        requests = self.sessions.proposal(slot, time, requests, self.limit, self._more, outage_ns)
        self._stamped = batch = Batch(time, digest, requests, outage_ns)
        return batch

    def now(self) -> int:
        """The time that the next slot would have, in nanoseconds."""
        return self.clock.read(self.sessions.time)[0]

    def moment(self) -> Moment:
        """Return the time and the outages that a command would see if this replica proposed it now."""
        time, outage_ns = self.clock.read(self.sessions.time)
        return Moment(time, 0, self.sessions.outages_at(time, outage_ns), legacy=False)

    def has_room(self, size: int) -> bool:
        """Whether the state may surely have so many bytes more."""
        return self.sessions.size + size <= self.limit

    def _digest(self) -> int:
        try:
            return self.sessions.digest()
        except UsageError:  # the next snapshot tells
            return 0

    def apply(self, slot: int, batch: Batch, data: bytes, depth: int = 0) -> list[Any]:
        """Carry out the next slot, which is decided, ``depth`` delays after it was proposed: the answers, in order.

        Args:
            data: the batch, encoded.
        """
        if self.process.observed and slot > self.process.slot:  # else it decided that in an earlier life
            self.process.decide(batch, slot, depth)
        if batch.digest and self._before is not None and batch.digest != self._digest():
            before = self._before if self._before == NOT_KEPT else machine_in(self._before)
            self._diverged(slot, before, self.sessions.calls or ())
        self.applied = slot
        self._batches.append(data)
        self.advanced.happens()
        answers = self.sessions.apply(slot, batch)
        if batch is self._stamped:
            self.clock.committed()
        else:
            self.clock.hear(batch.time)
        if len(batch.requests) == 2 and type(upgraded := batch.requests[1]) is Upgraded:
            if self.sessions.machine.digest() != upgraded.state:
                self._diverged(slot, b"", ())
            self._batches.clear()  # a whole snapshot: who begins anew need not come through the older version
            self.take_snapshot(leads=self._before is None)
        if self.on_applied is not None:
            self.on_applied(slot, batch, data)
        return answers

    def begin_term(self) -> None:
        """From now on this replica may lead."""
        self.remember(None)
        self.sessions.begin_term()
        self.clock.begin_term(self.sessions.time)

    def take_snapshot(self, leads: bool) -> None:
        """Have it written to the memories as it is now."""
        self.stuck = ""
        if self.add_to_snapshot():
            return
        try:
            pieces = self.sessions.pieces()
            if self.sessions.size >= self.shape.large_bytes:
                self.remember(None if leads else NOT_KEPT)
            else:
                pieces = (b"".join(pieces),)
                self.remember(None if leads else pieces[0])
            self.snapshots.take(self.applied, pieces)
        except UsageError as error:  # it is too large, or a method put something into it that can not be copied
            self.stuck = str(error)

    def add_to_snapshot(self) -> bool:
        """Have the last snapshot reach this state by the batches since then: whether it does."""
        since = self.applied - self.snapshots.slot
        if since == 0:
            return True
        return since <= len(self._batches) and self.snapshots.add(self.applied, list(self._batches)[-since:])

    def install(self, snapshot: Snapshot) -> None:
        """Go on from a snapshot."""
        self.sessions.restore(snapshot.state)
        self.remember(snapshot.state)
        for slot, data in enumerate(snapshot.batches, snapshot.base + 1):
            self.sessions.apply(slot, batch := read_batch(data))
            if self.on_applied is not None:
                self.on_applied(slot, batch, data)
        self.clock.hear(self.sessions.time)
        self.applied = snapshot.slot
        self._batches.clear()
        self.advanced.happens()

    def remember(self, state: bytes | None) -> None:
        """Should it turn out to be wrong, what happens from now on may tell why. None: the leader's is never wrong.

        Of a large state nothing is kept, as it would take as much memory again.
        """
        self._before = state if state is None or len(state) < self.shape.large_bytes else NOT_KEPT
        self.sessions.calls = None if self._before in (None, NOT_KEPT) else []
