"""Reads a stored actor's journal: its latest state, its state at a past time, and its claims and heartbeats.

An *epoch* is a period in which one cluster owns the actor. Its files are the cluster's claim, heartbeats, snapshots,
and *streams*, to which leaders append *pieces*. A piece holds the batches of calls of consecutive slots of the log.

A reader reports a gap instead of returning an older state (rule K6 in `storage.journal`). The cluster that owns
the actor may delete files during a read, in which case the reader starts again. The functions are generators that yield
storage operations and receive their results.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress

import msgspec

from rayrdma.framework.storage.file_names import (
    CLAIM_FILE,
    HEARTBEAT_FILE,
    SNAPSHOT_FILE,
    STOP_TIME_FILE,
    STREAM_FILE,
    files_by_slot,
    provisional_marker_name,
    snapshot_name,
    stop_marker_name,
    streams_after,
    times_in,
    without_superseded,
)
from rayrdma.framework.storage.journal import NO_CLAIM, Batches, Claim, JournalIncomplete, SignOfLife, StoredState
from rayrdma.framework.storage.operations import Epochs, Get, List, Read, Steps
from rayrdma.framework.storage.stored_blobs import BlobReader, horizon_of

_decode_batches: Callable[[bytes], Batches] = msgspec.msgpack.Decoder(Batches).decode
_decode_claim: Callable[[bytes], Claim] = msgspec.msgpack.Decoder(Claim).decode
_decode_heartbeat: Callable[[bytes], SignOfLife] = msgspec.msgpack.Decoder(SignOfLife).decode


class FileVanished(Exception):
    """A file was deleted after it was listed, because a newer snapshot covers it. The reader must list again."""


def read_latest_state(epochs: Iterable[int]) -> Steps[StoredState | None]:
    """Return the actor's latest state, or None if nothing has been stored since it was last stopped, or ever.

    Args:
        epochs: the numbers of all epochs, highest first.

    Raises:
        JournalIncomplete: a file that is needed is missing or damaged.
    """
    for epoch in epochs:
        if (stored := (yield from read_epoch(epoch))) is not None:
            return stored
        # If the actor was stopped at this epoch, it has no state, and any files of earlier epochs are leftovers.
        if stop_marker_name(epoch) in (yield List(epoch)):
            break
    return None


def read_epoch(epoch: int) -> Steps[StoredState | None]:
    """Return the last state of an epoch, or None if the epoch has not started: it is provisional or has no snapshot.

    Raises:
        JournalIncomplete: a snapshot or batch that was durable is missing or damaged.
    """
    blobs = BlobReader(epoch)  # a new attempt reads only new blobs, so that it catches up with a busy owner
    while True:
        blobs.problem = ""
        # Read the heartbeat before listing the files, so that the listing includes every slot that it reports.
        heartbeat = yield from read_heartbeat(epoch)
        names = without_superseded((yield List(epoch)))
        if provisional_marker_name(epoch) in names:
            return None
        if not (snapshots := files_by_slot(SNAPSHOT_FILE, names)):
            if heartbeat is not None or files_by_slot(STREAM_FILE, names):
                raise JournalIncomplete(f"all snapshots of epoch {epoch} are missing")
            return None
        with suppress(FileVanished):
            slot, state, damage = yield from _read_snapshot(epoch, snapshots, blobs)
            tails = yield from read_pieces(streams_after(names, slot), tail=True)
            needed = [name for name, pieces in tails.items() if not 0 < last_slot_in(pieces) <= slot]
            batches, durable, streams = yield from _read_streams(needed)
            durable = max(durable, 0 if heartbeat is None else heartbeat.stored)
            # Even a damaged snapshot proves that its slots were durable, and it may have been their only copy.
            durable = max(durable, *snapshots.values())
            last = slot
            while last + 1 in batches:
                last += 1
            if last < durable:
                raise JournalIncomplete(blobs.problem or f"slots {last + 1} to {durable} of epoch {epoch} are missing")
            later = yield from blobs.attach([batches[each] for each in range(slot + 1, last + 1)])
            if None in later:
                if horizon_of((yield List(epoch))) != horizon_of(names):  # the owner may have deleted those blobs
                    raise FileVanished
                raise JournalIncomplete(blobs.problem)
            return StoredState(epoch, slot, state, tuple(each for each in later if each is not None), streams, damage)


def read_state_at(time: float, time_of: Callable[[bytes], float]) -> Steps[StoredState | None]:
    """Return the actor's state at a past time, or None if it did not exist then or that epoch has been deleted.

    Args:
        time: the point in time, in seconds since 1970.
        time_of: returns the timestamp of an encoded batch, in seconds since 1970.

    Raises:
        JournalIncomplete: the state at that time is no longer stored, although earlier or later states are.
    """
    for epoch in sorted((yield Epochs()), reverse=True):
        while (claim := (yield from read_claim(epoch))) is not None and claim.time <= time:
            with suppress(FileVanished):
                return (yield from _read_epoch_at(epoch, time, time_of))
    return None


def _read_epoch_at(epoch: int, time: float, time_of: Callable[[bytes], float]) -> Steps[StoredState | None]:
    names = yield List(epoch)
    if any(stopped_at < time for stopped_at in times_in(STOP_TIME_FILE, names)):
        return None
    if not (snapshots := files_by_slot(SNAPSHOT_FILE, names)):
        raise FileVanished
    named, _, streams = yield from _read_streams(files_by_slot(STREAM_FILE, names))
    before, after = yield from _slots_around(epoch, named, time, time_of)
    if after is not None:
        last = after - 1
        # `last` is the right slot only if its own time is known not to be later, so its batch must still exist.
        is_certain = last in (before, min(snapshots.values()))
    else:
        last = max((*named, *snapshots.values()))
        is_certain = before == max(named, default=None)
    earlier = {name: slot for name, slot in snapshots.items() if slot <= last}
    blobs = BlobReader(epoch)
    slot, state, damage = yield from _read_snapshot(epoch, earlier, blobs)
    needed = yield from blobs.attach([named[each] for each in range(slot + 1, last + 1) if each in named])
    batches = tuple(each for each in needed if each is not None)
    if not is_certain or len(batches) < last - slot:
        raise JournalIncomplete(blobs.problem or "the state at that time is no longer stored")
    return StoredState(epoch, slot, state, batches, streams, damage)


def _slots_around(
    epoch: int, batches: Mapping[int, bytes], time: float, time_of: Callable[[bytes], float]
) -> Steps[tuple[int | None, int | None]]:
    """Return the slots of the last readable batch up to a time and of the first one after it, or None for either.

    Decoding a batch needs its blobs. The log's time never decreases, so a binary search loads those of only a few.
    """
    before = after = None
    slots = sorted(batches)
    while slots:
        middle = len(slots) // 2
        (batch,) = yield from BlobReader(epoch).attach([batches[slots[middle]]])
        if batch is None:  # its blobs have expired, or are damaged
            del slots[middle]
        elif time_of(batch) <= time:
            before, slots = slots[middle], slots[middle + 1 :]
        else:
            after, slots = slots[middle], slots[:middle]
    return before, after


def read_heartbeat(epoch: int) -> Steps[SignOfLife | None]:
    """Return the newest heartbeat of an epoch, with the highest slot that any heartbeat reports, or None."""
    files = yield Read(tuple(filter(HEARTBEAT_FILE.fullmatch, (yield List(epoch)))))
    if not (heartbeats := [_decode_heartbeat(pieces[0]) for pieces in files if pieces and pieces[0] is not None]):
        return None
    newest = max(heartbeats, key=lambda heartbeat: heartbeat.time)
    return msgspec.structs.replace(newest, stored=max(heartbeat.stored for heartbeat in heartbeats))


def read_claim(epoch: int) -> Steps[Claim | None]:
    """Return an epoch's claim, `NO_CLAIM` if the claim file is damaged, or None if the epoch has not started."""
    names = yield List(epoch)
    if not files_by_slot(SNAPSHOT_FILE, names) or provisional_marker_name(epoch) in names:
        return None
    for name in names:
        if CLAIM_FILE.fullmatch(name) and (pieces := (yield Get(name))):
            return _decode_claim(pieces[0])
    return NO_CLAIM


def read_latest_claim() -> Steps[Claim | None]:
    """Return the claim of the last epoch that has started, or None if there is none or the actor was stopped."""
    for epoch in sorted((yield Epochs()), reverse=True):
        if (found := (yield from read_claim(epoch))) is not None or stop_marker_name(epoch) in (yield List(epoch)):
            return found
    return None


def read_stopped_actor_id() -> Steps[str]:
    """Return the actor id in the last stop marker (K11); empty if there is none, or an epoch has started since.

    Raises:
        JournalIncomplete: the marker is damaged.
    """
    for epoch in sorted((yield Epochs()), reverse=True):
        if (yield from read_claim(epoch)) is not None:
            break
        if (pieces := (yield Get(stop_marker_name(epoch)))) is not None:
            if not pieces:
                raise JournalIncomplete(f"the stop marker of epoch {epoch} is damaged")
            return str(pieces[0], "utf-8")
    return ""


def _read(name: str) -> Steps[list[bytes]]:
    """Return the intact pieces of a file. Raise `FileVanished` if it does not exist."""
    if (pieces := (yield Get(name))) is None:
        raise FileVanished
    return [piece for piece in pieces if piece is not None]


def _read_snapshot(epoch: int, snapshots: dict[str, int], blobs: BlobReader) -> Steps[tuple[int, bytes, str]]:
    """Return the slot and content of the newest intact snapshot, and what is wrong with the newest one, if anything.

    Raises:
        JournalIncomplete: all are damaged.
    """
    damage = ""
    for name in reversed(snapshots):
        if pieces := (yield from _read(name)):
            (state,) = yield from blobs.attach(pieces[:1])
            if state is not None:
                return snapshots[name], state, damage
            yield from _read(name)  # the owner deletes a snapshot before its blobs, and this raises if it has
        damage = damage or (blobs.problem if pieces else f"the snapshot {name} is damaged")
    raise JournalIncomplete(blobs.problem or f"all snapshots of epoch {epoch} are damaged")


def read_first_snapshot(epoch: int) -> Steps[bytes | None]:
    """Return an epoch's snapshot of slot 0, or None if it has no intact one."""
    with suppress(FileVanished, JournalIncomplete):
        return (yield from _read_snapshot(epoch, {snapshot_name(epoch, 0): 0}, BlobReader(epoch)))[1]
    return None


def read_pieces(streams: Iterable[str], tail: bool = False) -> Steps[dict[str, list[Batches | None]]]:
    """Return the pieces of each stream by name, with None for a damaged piece.

    Args:
        tail: whether the last piece of each stream is enough. More may be returned.

    Raises:
        FileVanished: one of the streams no longer exists.
    """
    names = tuple(streams)
    if None in (files := (yield Read(names, tail))):
        raise FileVanished
    decoded = ([None if piece is None else _decode_batches(piece) for piece in pieces] for pieces in files)
    return dict(zip(names, decoded, strict=True))


def last_slot_in(pieces: Iterable[Batches | None]) -> int:
    """Return the highest slot in the intact pieces of a stream, or 0 if there are none."""
    return max((piece.first + len(piece.batches) - 1 for piece in pieces if piece is not None), default=0)


def batches_in(streams: Mapping[str, Sequence[Batches | None]]) -> tuple[dict[int, bytes], int]:
    """Return the batch of each slot, and the last slot that the pieces report as durable (K6)."""
    intact = [piece for pieces in streams.values() for piece in pieces if piece is not None]
    batches = {slot: batch for piece in intact for slot, batch in enumerate(piece.batches, piece.first)}
    return batches, max((piece.first - 1 for piece in intact), default=0)


def _read_streams(names: Iterable[str]) -> Steps[tuple[dict[int, bytes], int, dict[str, int]]]:
    """Return the batch of each slot, the last slot that is reported as durable, and the last slot in each stream."""
    streams = yield from read_pieces(names)
    return *batches_in(streams), {name: last_slot_in(pieces) for name, pieces in streams.items()}
