"""The journal of a stored actor: what is written to storage, and in which order.

Storage is a directory or a bucket. A file is written atomically, a *stream* is a file that grows by appended pieces,
and a listing includes everything that existed when it was requested. A write that has returned is durable. A write that
is in flight, has failed, or whose process has died may be visible without being durable.

Each period in which one cluster owns the actor is an *epoch*. Storage holds the claims of epochs and, for each epoch,
snapshots and streams of decided batches. Several leaders of an epoch may write concurrently. They write the same data,
because each slot of the log has only one decided batch (invariant L3 in ``core/consensus/log.py``).

Guarantees:
    J1  Everything that was acknowledged or read is present in every later epoch, except as K8 allows.
    J2  Each epoch starts with a complete prefix of the previous one.

Rules:
    K1  Nothing is acknowledged before its batch and all earlier ones are stored, as batches or in a snapshot.
    K2  A new leader first stores the missing batches, up to the last slot that it knows to be decided.
    K3  After a write and before acknowledging it, a leader checks for the claim of a higher epoch. If there is one,
        the leader never acknowledges anything again.
    K4  A new epoch claims a number above all others, checks for a rival with the same number, and then reads the
        newest epoch that has a snapshot. It stores that state as its own first snapshot before it starts.
    K5  A file is deleted only when two snapshots cover it, so that one damaged snapshot loses nothing. With a
        retention time, it is marked as past instead, and only point-in-time restores (`read_state_at`) use it.
    K6  Each piece records its first slot, and all earlier slots were durable when it was written. Heartbeats record
        the last durable slot too. A reader that cannot reach that slot reports the gap, so nothing is rolled back
        silently.
    K7  No writer assumes that another writer's data is durable merely because it is visible. Directory entries are
        synced. Batches that K6 does not prove durable are written again, because a second sync does not retry the
        writes of a failed one.
    K8  Whatever leaves the actor waits for K1 and K3. ``flush_seconds`` relaxes that for results and reads, but never
        for messages, moves out of a pool or fencing tokens.
    K9  A batch is stored only after a replica has survived applying it. Otherwise a method that kills its process
        would kill every restore.
    K10 Readers treat a *provisional* epoch as if it had not started. Only release 0.2.0 wrote those, for an actor that
        was leaving its pool and did not have all of its calls yet.
    K11 A stop marker holds the id of the stopped actor. A pool that has missed the end of that actor's move deletes its
        frozen record instead of moving it again. A move checks the marker after it has claimed its epoch.
    K12 A snapshot or batch is written only after the blobs that it names are durable, and none of those is deleted
        while a restore may need it. `stored_blobs` explains how that works without a lock.

This module defines the journal's records and errors. `journal_writer` implements a leader's writes, `journal_reader`
reads them back, and `epochs` claims and deletes epochs. Their functions are generators of `operations`, so the same
code runs against a disk and under a fuzzer.
"""

from __future__ import annotations

from typing import NamedTuple

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.regions import Record


class SignOfLife(Record, frozen=True):
    """A heartbeat, which shows that a cluster owns the actor and how far its writes are durable (K6).

    Attributes:
        host: the name of the host on which the leader runs.
        pid: the leader's process id.
        time: when the heartbeat was written, in seconds since 1970.
        stored: the last slot up to which all batches were durable at that time.
        pid_namespace: the namespace that ``pid`` belongs to. Containers with one host name may have different ones.
        pause_s: how long the leader may pause before its next heartbeat, beyond the usual interval.
    """

    host: str
    pid: int
    time: float
    stored: int = 0
    pid_namespace: str = ""
    pause_s: float = 0.0


class Claim(Record, frozen=True):
    """The content of the file with which a cluster claims an epoch.

    Attributes:
        time: when the epoch was claimed, in seconds since 1970.
        about: the actor's encoded description (name, class and settings), for readers that do not need its state.
    """

    time: float = 0.0
    about: bytes = b""


NO_CLAIM = Claim()


class Batches(Record, frozen=True):
    """One piece of a stream: the encoded batches of consecutive slots.

    Attributes:
        first: the slot of the first batch. All earlier slots were durable when the piece was written (K6).
        batches: the batches, in the order of their slots.
    """

    first: int
    batches: tuple[bytes, ...]


class StoredState(NamedTuple):
    """A stored state of an actor: a snapshot, and the batches that follow it.

    Attributes:
        epoch: the number of the epoch that was read.
        slot: the last slot that the snapshot covers.
        state: the snapshot.
        batches: the batches of the slots after ``slot``, in order.
        streams: the last slot in each stream that was read, by file name.
        damage: why a newer snapshot could not be used; empty if none was skipped.
    """

    epoch: int
    slot: int
    state: bytes
    batches: tuple[bytes, ...]
    streams: dict[str, int]
    damage: str = ""


class Moved(EnvironmentProblem):
    """Another cluster has claimed a later epoch, and so owns the actor now."""

    def __init__(self) -> None:
        super().__init__(
            "another cluster owns this actor now; get a new handle with rayrdma.get_actor(), and check whether the "
            "last calls were applied"
        )


class JournalIncomplete(EnvironmentProblem):
    """Part of an actor's stored state is missing or damaged."""
