"""The journal of a stored actor: what is written to a storage, and in which order.

A storage is a folder or a bucket. A file is written atomically, a stream grows by pieces, and a listing has everything
that existed when it was requested. A write that has returned is durable. A write that is in flight, has failed, or
whose process has died may be visible without being durable.

Each cluster that owns the actor is one *epoch*. A storage holds claims of epochs and, for each epoch, snapshots and
streams of decided batches. Several leaders of an epoch may write concurrently: a slot has one decided batch (L3), so
they write the same data.

Guarantees, for everything that was acknowledged or read:
    D1  It is in every later epoch.
    D2  Each epoch starts with a complete prefix of the previous one.

Rules:
    K1  Nothing is acknowledged before its batch and all earlier ones are stored, as batches or in a snapshot.
    K2  A new leader first stores what is missing, up to the last slot that it knows to be decided.
    K3  After a write and before acknowledging it, a leader checks for the claim of a higher epoch. If there is one,
        the leader never acknowledges anything again.
    K4  A new epoch claims a number above all others, checks for a rival with the same number, and then reads the
        newest epoch that has a snapshot. It stores that state as its own first snapshot before it starts.
    K5  A file is deleted only when two snapshots cover it, so one of them may be damaged. With a retention time, the
        file is marked as past instead, and only `read_at` uses it.
    K6  Each piece records its first slot, and all earlier slots were durable by then. Heartbeats record the last
        durable slot too. A reader that does not get that far reports the gap, so nothing is rolled back silently.
    K7  Nobody relies on another writer's data merely because it is visible. Names are synced. Batches that K6 does not
        vouch for are written again, because a second sync does not repeat a failed one.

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
    """

    host: str
    pid: int
    time: float
    stored: int = 0
    pid_namespace: str = ""


class Claim(Record, frozen=True):
    """The content of the file with which a cluster claims an epoch.

    Attributes:
        time: when the epoch was claimed, in seconds since 1970.
        about: an encoded description of the actor, for readers that do not need its state.
    """

    time: float = 0.0
    about: bytes = b""


NO_CLAIM = Claim()


class Batches(Record, frozen=True):
    """A piece of a stream. All slots before ``first`` were stored when it was written (K6)."""

    first: int
    batches: tuple[bytes, ...]


class Stored(NamedTuple):
    """A stored state of an actor: a snapshot, and the batches that follow it.

    Attributes:
        epoch: the number of the epoch that was read.
        slot: the last slot that the snapshot covers.
        state: the snapshot.
        batches: the batches of the slots after ``slot``, in order.
        streams: the last slot in each stream that was read, by file name.
    """

    epoch: int
    slot: int
    state: bytes
    batches: tuple[bytes, ...]
    streams: dict[str, int]


class Moved(EnvironmentProblem):
    """Another cluster has claimed a later epoch, and so owns the actor now."""

    def __init__(self) -> None:
        super().__init__(
            "another cluster has this object now; get it by its name again, and look what became of the last calls"
        )


class Incomplete(EnvironmentProblem):
    """A part of what was stored is missing or damaged."""
