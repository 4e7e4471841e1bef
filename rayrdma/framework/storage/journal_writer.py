"""A leader's writes to the journal of a stored actor: batches, snapshots, heartbeats and garbage collection.

The functions yield storage operations and receive their results. An epoch is a period in which one cluster owns the
actor, and a stream is a file to which a leader appends batches. The rules K1 to K12 are defined in
`rayrdma.framework.storage.journal`.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from contextlib import suppress

from rayrdma.framework.core.consensus.invariants import InvariantBroken
from rayrdma.framework.storage.epochs import files_of_later_epochs
from rayrdma.framework.storage.file_names import (
    BLOB_FILE,
    PAST_MARKER_FILE,
    SNAPSHOT_FILE,
    STREAM_FILE,
    files_by_slot,
    snapshot_name,
    stream_ends,
    streams_after,
    without_superseded,
)
from rayrdma.framework.storage.journal import Batches, JournalIncomplete, Moved, SignOfLife
from rayrdma.framework.storage.journal_reader import (
    FileVanished,
    batches_in,
    last_slot_in,
    read_pieces,
)
from rayrdma.framework.storage.operations import Append, Delete, Epochs, List, Put, Steps, Sync
from rayrdma.framework.storage.stored_blobs import RETAINED_SNAPSHOTS, delete_unnamed_blobs, horizon_of, write_blobs
from rayrdma.model.regions import ENCODE
from rayrdma.transports.blobs.bundle import Bundle, by_name

CHECKPOINTS_PER_RETENTION = 8
CHECKPOINT_BYTES = 1 << 20
"""A *checkpoint* is a garbage collection that retains a snapshot for point-in-time restores. With a retention time,
there are `CHECKPOINTS_PER_RETENTION` per retention period, and one more after every `CHECKPOINT_BYTES` of batches.
"""


def write_snapshot(epoch: int, slot: int, state: bytes) -> Steps[int]:
    """Write a snapshot of the state after a slot, and return how many bytes that took.

    Any replica may do so once the slot is decided, even if the slot's batch has not been stored yet.
    """
    blob_bytes = yield from write_blobs(epoch, slot, [state], is_snapshot=True)
    named = by_name(state)
    yield Put(snapshot_name(epoch, slot), named)
    return blob_bytes + len(named)


class JournalWriter:
    """The writer of one leader in one epoch. It is not thread-safe, and must be discarded after an exception.

    Args:
        epoch: the number of the epoch that this leader's cluster has claimed.
        nonce: a string that is unique to this writer, and is part of its file names.
    Attributes:
        stored: the last slot up to which all batches are durable.
    """

    def __init__(self, epoch: int, nonce: str) -> None:
        self.epoch, self._nonce = epoch, nonce
        # Each leader has its own heartbeat file. In a shared one, a deposed leader could overwrite the last durable
        # slot with a lower one.
        self._heartbeat_name = f"{epoch:08}/alive-{nonce}"
        self.stored = 0
        self._stream = ""  # the name of the stream that is open for appending; empty if there is none
        self._decided = 0  # earlier leaders write nothing beyond this slot
        self._inherited: Mapping[str, int] = {}  # an upper bound on the slots of each earlier leader's stream
        self._checkpoint_time, self._bytes_since_checkpoint = -math.inf, 0

    def recover(self, decided: int, known: int = 0) -> Steps[None]:
        """Find the last stored slot, and make everything up to it durable, even if others wrote it (K2, K7).

        The caller must then store the remaining batches up to ``decided``. This method reads only the end of each
        stream, so the number of sequential requests does not grow with the streams.

        Args:
            decided: the last slot that was decided when this leader took over.
            known: a slot that is known to be durable: the ``stored`` attribute of the failed writer that this one
                replaces. Without it, each retry after an error would rewrite the last batches into a new file.
        Raises:
            Moved: another cluster owns the actor.
        """
        while True:
            names = without_superseded((yield List(self.epoch)))
            if not (snapshots := files_by_slot(SNAPSHOT_FILE, names)):
                yield from self.check_ownership()
                raise self._missing_epoch_error()
            slot = max(snapshots.values())
            with suppress(FileVanished):
                tails = yield from read_pieces(streams_after(names, slot), tail=True)
                break
        yield Sync(self.epoch)
        last, (batches, durable) = _last_contiguous_slot(slot, tails), batches_in(tails)
        durable = max(durable, known)
        # Garbage collection needs an upper bound on the slots in other leaders' streams. It has one for each stream
        # that starts at or before slot `decided`: that is either a predecessor's, or a successor's that never grows
        # (see `store`).
        self._decided, bound = decided, max([decided, *map(last_slot_in, tails.values())])
        self._inherited = {name: bound for name, first in files_by_slot(STREAM_FILE, names).items() if first <= decided}
        self.stored = min(last, max(slot, durable))
        if self.stored < last:
            yield from self.store([batches[each] for each in range(self.stored + 1, last + 1)])
        else:
            yield from self.check_ownership()

    def store(self, batches: Sequence[bytes]) -> Steps[None]:
        """Store the batches of the next slots. When this returns, their calls may be acknowledged (K1).

        Raises:
            Moved: another cluster owns the actor.
        """
        first, last = self.stored + 1, self.stored + len(batches)
        if Bundle in map(type, batches):
            self._bytes_since_checkpoint += yield from write_blobs(self.epoch, last, batches)
            batches = [*map(by_name, batches)]
        piece = ENCODE(Batches(first, tuple(batches)))
        # A deposed leader would take a stream that starts this early for a predecessor's, and delete it on the
        # assumption that it has ended (see `recover`). So write this piece as a stream of its own, which never grows.
        if first <= self._decided:
            yield Put(self._stream_name(first), piece)
        else:
            self._stream = self._stream or self._stream_name(first)
            yield Append(self._stream, piece)
        self._bytes_since_checkpoint += len(piece)
        yield from self.check_ownership()
        self.stored = last

    def _stream_name(self, first: int) -> str:
        return f"{self.epoch:08}/{first:020}-{self._nonce}.batches"

    def store_snapshot_instead(self, slot: int, state: bytes) -> Steps[None]:
        """Store a snapshot in place of the missing batches up to ``slot``, which this leader no longer has (K2)."""
        if slot <= self.stored:
            raise InvariantBroken(f"K2: a snapshot of slot {slot} fills no gap after slot {self.stored}")
        yield from write_snapshot(self.epoch, slot, state)
        yield from self.check_ownership()
        self.stored = slot

    def check_ownership(self) -> Steps[None]:
        """Check that no other cluster has claimed a later epoch (K3).

        If none has, any later owner will see all writes that returned before this check.

        Raises:
            Moved: another cluster owns the actor.
            JournalIncomplete: this epoch's files are not in the storage path.
        """
        epochs = yield Epochs()
        if epochs == [self.epoch]:
            return
        if max(epochs, default=0) > self.epoch and (yield from files_of_later_epochs(self.epoch, epochs)):
            raise Moved
        if self.epoch not in epochs:
            raise self._missing_epoch_error()

    def _missing_epoch_error(self) -> JournalIncomplete:
        return JournalIncomplete(
            f"epoch {self.epoch} is missing from storage; if its files were deleted, put them back, or stop the actor "
            "and restore a backup; otherwise use a storage_path that all nodes share"
        )

    def write_heartbeat(
        self, host: str, pid: int, time: float, pid_namespace: str = "", pause_s: float = 0.0
    ) -> Steps[None]:
        """Write a heartbeat, and check that this cluster still owns the actor.

        A leader that only serves reads writes nothing else, so this check is how it learns that its state is stale.

        Raises:
            Moved: another cluster owns the actor.
        """
        yield Put(self._heartbeat_name, ENCODE(SignOfLife(host, pid, time, self.stored, pid_namespace, pause_s)))
        yield from self.check_ownership()

    def collect_garbage(self, now: float = 0.0, keep: float = 0.0) -> Steps[None]:
        """Close the current stream, and return the operations that delete the files that two snapshots cover (K5).

        The returned generator shares no state with this writer. Another thread may run it while this writer continues
        to store batches, and it is safe never to run it.

        Args:
            now: the current time, in seconds since 1970.
            keep: the retention time: the seconds for which every state must remain restorable. 0 retains no history.
        """
        self._stream = ""
        checkpoint = (
            not keep
            or now >= self._checkpoint_time + keep / CHECKPOINTS_PER_RETENTION
            or self._bytes_since_checkpoint >= CHECKPOINT_BYTES
        )
        if checkpoint:
            self._checkpoint_time, self._bytes_since_checkpoint = now, 0
        return _collect_garbage(self.epoch, self._nonce, self.stored, self._inherited, now, keep, checkpoint)


def _last_contiguous_slot(slot: int, tails: Mapping[str, Sequence[Batches | None]]) -> int:
    """Return the last slot up to which streams continue the snapshot of ``slot`` without a gap.

    Args:
        tails: the last pieces of each stream. Earlier pieces, which were not read, are assumed to be intact.
    """
    spans = []
    for name, first in files_by_slot(STREAM_FILE, tails).items():
        start: int | None = first
        for piece in tails[name]:
            if piece is not None:
                spans.append((start or piece.first, last_slot_in([piece])))
            start = None
    for first, last in sorted(spans):
        if first <= slot + 1:
            slot = max(slot, last)
    return slot


def _collect_garbage(
    epoch: int, nonce: str, stored: int, inherited: Mapping[str, int], now: float, keep: float, checkpoint: bool
) -> Steps[None]:
    """Delete the files that two snapshots cover, or mark them as past and delete them ``keep`` seconds later.

    Args:
        nonce: the nonce of the calling `JournalWriter`, which identifies its streams.
        stored: that writer's last durable slot. It has closed all its streams that start at or before this slot.
        inherited: an upper bound on the slots in each of the other writers' streams, by file name.
        checkpoint: whether to delete or mark the covered streams now. Between checkpoints, streams stay and extend the
            oldest unmarked snapshot, so the snapshots after that one need not be retained.
    """
    names = yield List(epoch)
    if not (snapshots := files_by_slot(SNAPSHOT_FILE, present := without_superseded(names))):
        return
    # Another replica may have written the snapshots, so make them durable before relying on them (K7).
    yield Sync(epoch)
    for mark in filter(None, map(PAST_MARKER_FILE.fullmatch, names)):
        if int(mark[2]) < now - keep:
            yield Delete(mark[1])
            yield Delete(mark[0])
    # Keep the epoch's first snapshot: if Ray restarts the actor's manager, the manager reads it again.
    old = [*snapshots][1:-RETAINED_SNAPSHOTS]
    for name in old[1:]:
        yield Delete(name)
    if not checkpoint:
        return
    covered = horizon_of(names)
    past, ends = old[:1], stream_ends(names)
    for name, first in files_by_slot(STREAM_FILE, present).items():
        closed = name.endswith(f"-{nonce}.batches") and first <= stored
        if min(ends[name], stored if closed else inherited.get(name, math.inf)) <= covered:
            past.append(name)
    for name in past:
        yield Put(f"{name}.past-{int(now)}", b"") if keep else Delete(name)
    if any(map(BLOB_FILE.fullmatch, names)):
        yield from delete_unnamed_blobs(epoch, covered, keeps_history=bool(keep))
