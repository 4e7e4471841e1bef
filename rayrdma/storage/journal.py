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

The functions are generators of operations, so the same code runs against a disk and under a fuzzer.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple, TypeVar

import msgspec

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.regions import ENCODE, Record

T = TypeVar("T")
SNAPSHOTS = 2
"""Snapshots that an epoch retains besides its first: the newest, and a fallback in case that is damaged."""
CHECKPOINTS_PER_RETENTION = 8
CHECKPOINT_BYTES = 1 << 20
"""With a retention time, a snapshot is retained for `read_at` this often, or after this many bytes of batches."""
_SNAPSHOT = re.compile(r"\d{8}/(\d{20})\.snapshot")
_CLAIM = re.compile(r"\d{8}/claim-\w+")
_PAST = re.compile(r"(.+)\.past-(\d+)")
_SIGN = re.compile(r"\d{8}/alive-\w+")
_STREAM = re.compile(r"\d{8}/(\d{20})-(\w+)\.batches")


class Epochs(Record, frozen=True):
    """Return the numbers of all epochs that have a file. Epochs without files may be included."""


class List(Record, frozen=True):
    """Return the names of all files and streams of an epoch. An unfinished file's name ends with ``.new``."""

    epoch: int


class Get(Record, frozen=True):
    """Return the intact pieces of a file or stream, or None if it does not exist.

    A damaged piece is returned as None if an intact one follows. At the end it is omitted, like a torn write.
    """

    name: str


class Read(Record, frozen=True):
    """Return what `Get` would for each name, reading concurrently. Pieces added since the last `List` may be omitted.

    Attributes:
        tail: whether the last piece of each stream is enough. The storage may return more.
    """

    names: tuple[str, ...]
    tail: bool = False


class Put(Record, frozen=True):
    """Write a file of one piece, atomically."""

    name: str
    data: bytes


class Append(Record, frozen=True):
    """Add a piece to a stream, creating it if necessary. A piece that is added to a deleted stream may be lost."""

    name: str
    data: bytes


class Delete(Record, frozen=True):
    """Remove a file or stream if it exists. A power loss may undo this until the next `Sync`."""

    name: str


class Sync(Record, frozen=True):
    """Make the names that an epoch has now durable, whoever created or deleted them."""

    epoch: int


Operation = Epochs | List | Get | Read | Put | Append | Delete | Sync
Steps = Generator[Operation, Any, T]


class SignOfLife(Record, frozen=True):
    """Says that a cluster has the object: who does so, when, and up to which slot all was stored by then (K6).

    Attributes:
        pid_namespace: that ``pid`` is of. Containers of one host name may have several.
    """

    host: str
    pid: int
    time: float
    stored: int = 0
    pid_namespace: str = ""


class Claim(Record, frozen=True):
    """Says when an epoch was claimed, and something about the object for who does not need its state."""

    time: float = 0.0
    about: bytes = b""


class Batches(Record, frozen=True):
    """A piece of a stream. All slots before ``first`` were stored when it was written (K6)."""

    first: int
    batches: tuple[bytes, ...]


class Stored(NamedTuple):
    """What an epoch has come to.

    Attributes:
        epoch: its number.
        slot: the last one in its snapshot.
        state: that snapshot.
        batches: of the slots after it.
        streams: the last slot in each.
    """

    epoch: int
    slot: int
    state: bytes
    batches: tuple[bytes, ...]
    streams: dict[str, int]


class Moved(EnvironmentProblem):
    """Another cluster has the object now."""

    def __init__(self) -> None:
        super().__init__(
            "another cluster has this object now; get it by its name again, and look what became of the last calls"
        )


class Incomplete(EnvironmentProblem):
    """A part of what was stored is missing or damaged."""


NO_CLAIM = Claim()
_decode: Callable[[bytes], Batches] = msgspec.msgpack.Decoder(Batches).decode
_decode_claim: Callable[[bytes], Claim] = msgspec.msgpack.Decoder(Claim).decode
_decode_sign: Callable[[bytes], SignOfLife] = msgspec.msgpack.Decoder(SignOfLife).decode


def read_sign(epoch: int) -> Steps[SignOfLife | None]:
    """Return the newest heartbeat of an epoch, with the highest slot that any heartbeat reports, or None."""
    files = yield Read(tuple(filter(_SIGN.fullmatch, (yield List(epoch)))))
    if not (signs := [_decode_sign(pieces[0]) for pieces in files if pieces and pieces[0] is not None]):
        return None
    newest = max(signs, key=lambda sign: sign.time)
    return msgspec.structs.replace(newest, stored=max(sign.stored for sign in signs))


def read_epoch(epoch: int) -> Steps[Stored | None]:
    """Return the last state of an epoch, or None if the epoch has not started.

    Raises:
        Incomplete: something is missing or damaged.
    """
    while True:
        sign = yield from read_sign(epoch)  # first, so that the listing has everything that the heartbeat reports
        names = _present((yield List(epoch)))
        if not (snapshots := _slots(_SNAPSHOT, names)):
            if sign is not None or _slots(_STREAM, names):
                raise Incomplete(f"all snapshots of epoch {epoch} are missing")
            return None
        with suppress(_Gone):
            slot, state = yield from _read_snapshot(epoch, snapshots)
            tails = yield from _read_pieces(_not_covered(names, slot), tail=True)
            needed = [name for name, pieces in tails.items() if not 0 < _last_slot(pieces) <= slot]
            batches, sure, streams = yield from _read_streams(needed)
            sure = max(sure, 0 if sign is None else sign.stored)
            sure = max(sure, *snapshots.values())  # a damaged snapshot may have been the only copy of its last slots
            last = slot
            while last + 1 in batches:
                last += 1
            if last < sure:
                raise Incomplete(f"slots {last + 1} to {sure} of epoch {epoch} are missing")
            return Stored(epoch, slot, state, tuple(batches[each] for each in range(slot + 1, last + 1)), streams)


class _Gone(Exception):
    """A file was deleted since it was listed: there is a newer snapshot."""


def _slots(kind: re.Pattern[str], names: Iterable[str]) -> dict[str, int]:
    """The files of a kind, and the slot that each has in its name, in that order."""
    found = {name: int(match[1]) for name in names if (match := kind.fullmatch(name))}
    return dict(sorted(found.items(), key=lambda file: (file[1], file[0])))


def _present(names: Sequence[str]) -> list[str]:
    """Those of the files that are not past."""
    past = {match[1] for name in names if (match := _PAST.fullmatch(name))}
    return [name for name in names if name not in past]


def _read(name: str) -> Steps[list[bytes]]:
    """The pieces of a file that are whole."""
    if (pieces := (yield Get(name))) is None:
        raise _Gone
    return [piece for piece in pieces if piece is not None]


def _read_snapshot(epoch: int, snapshots: dict[str, int]) -> Steps[tuple[int, bytes]]:
    """The newest one that is whole."""
    for name in reversed(snapshots):
        if pieces := (yield from _read(name)):
            return snapshots[name], pieces[0]
    raise Incomplete(f"all snapshots of epoch {epoch} are damaged")


def _stream_ends(names: Iterable[str]) -> dict[str, float]:
    """Return an upper bound on the slots of each stream. A writer's stream ends before its next one starts."""
    ends: dict[str, float] = {}
    next_starts: dict[str, int] = {}
    for name, first in reversed(_slots(_STREAM, names).items()):
        writer = name.partition("-")[2]
        ends[name], next_starts[writer] = next_starts.get(writer, math.inf) - 1, first
    return dict(reversed(ends.items()))


def _not_covered(names: Iterable[str], slot: int) -> list[str]:
    """Return the streams that, judging by their names, may have batches after a slot."""
    return [name for name, end in _stream_ends(names).items() if end > slot]


def _read_pieces(streams: Iterable[str], tail: bool = False) -> Steps[dict[str, list[Batches | None]]]:
    """Return the pieces of each stream, with None for a damaged one."""
    names = tuple(streams)
    if None in (files := (yield Read(names, tail))):
        raise _Gone
    decoded = ([None if piece is None else _decode(piece) for piece in pieces] for pieces in files)
    return dict(zip(names, decoded, strict=True))


def _last_slot(pieces: Iterable[Batches | None]) -> int:
    return max((piece.first + len(piece.batches) - 1 for piece in pieces if piece is not None), default=0)


def _batches_in(streams: Mapping[str, Sequence[Batches | None]]) -> tuple[dict[int, bytes], int]:
    """Return the batch of each slot, and the last slot that the pieces report as durable (K6)."""
    intact = [piece for pieces in streams.values() for piece in pieces if piece is not None]
    batches = {slot: batch for piece in intact for slot, batch in enumerate(piece.batches, piece.first)}
    return batches, max((piece.first - 1 for piece in intact), default=0)


def _read_streams(names: Iterable[str]) -> Steps[tuple[dict[int, bytes], int, dict[str, int]]]:
    """Return the batch of each slot, the last slot that is reported as durable, and the last slot in each stream."""
    streams = yield from _read_pieces(names)
    return *_batches_in(streams), {name: _last_slot(pieces) for name, pieces in streams.items()}


def _reach(slot: int, tails: Mapping[str, Sequence[Batches | None]]) -> int:
    """Return the last slot up to which streams continue a snapshot without a gap. Unread pieces count as intact."""
    spans = []
    for name, first in _slots(_STREAM, tails).items():
        start: int | None = first
        for piece in tails[name]:
            if piece is not None:
                spans.append((start or piece.first, _last_slot([piece])))
            start = None
    for first, last in sorted(spans):
        if first <= slot + 1:
            slot = max(slot, last)
    return slot


def read_at(time: float, time_of: Callable[[bytes], float]) -> Steps[Stored | None]:
    """What the object was at a time; None: it was not there yet, or nothing of that time is left.

    Args:
        time_of: gives the time of a batch.
    Raises:
        Incomplete: only earlier and later states are there.
    """
    for epoch in sorted((yield Epochs()), reverse=True):
        while (began := (yield from read_claim(epoch))) is not None and began.time <= time:
            with suppress(_Gone):
                return (yield from _read_epoch_at(epoch, time, time_of))
    return None


def _read_epoch_at(epoch: int, time: float, time_of: Callable[[bytes], float]) -> Steps[Stored]:
    names = yield List(epoch)
    if not (snapshots := _slots(_SNAPSHOT, names)):
        raise _Gone
    batches, _, streams = yield from _read_streams(_slots(_STREAM, names))
    if later := [slot for slot, batch in batches.items() if time_of(batch) > time]:
        last = min(later) - 1
        sure = last in batches or last == min(snapshots.values())  # else it may have been another one by then
    else:
        last, sure = max((*batches, *snapshots.values())), True
    slot, state = yield from _read_snapshot(epoch, {name: slot for name, slot in snapshots.items() if slot <= last})
    if not sure or not {*range(slot + 1, last + 1)} <= {*batches}:
        raise Incomplete("what it was then is not kept any more")
    return Stored(epoch, slot, state, tuple(batches[each] for each in range(slot + 1, last + 1)), streams)


def claim(nonce: str, about: Claim = NO_CLAIM, anew: bool = False) -> Steps[tuple[int, Stored | None]]:
    """K4: claim the next epoch. Return its number and the state to start from, which is None if nothing is stored.

    The caller must store the epoch's first snapshot before it starts, or call `give_up`. If this function fails, it
    withdraws its claim.

    Args:
        anew: whether the caller starts from another state, so that what is stored may be damaged.
    """
    claims = []
    try:
        while True:
            number = max((yield Epochs()), default=0) + 1
            claims.append(_claim_name(number, nonce))
            yield Put(claims[-1], ENCODE(about))
            if {*_finished((yield List(number)))} <= {claims[-1]}:  # otherwise a rival has the same number
                break
        if anew:
            return number, None
        earlier = sorted((epoch for epoch in (yield Epochs()) if epoch < number), reverse=True)
        return number, (yield from read_newest(earlier))
    except EnvironmentProblem:
        for name in claims:
            with suppress(EnvironmentProblem):  # the first error is the one to report
                yield Delete(name)
        raise


def _claim_name(epoch: int, nonce: str) -> str:
    return f"{epoch:08}/claim-{nonce}"


def _finished(names: Iterable[str]) -> list[str]:
    return [name for name in names if not name.endswith(".new")]


def _files_after(epoch: int, epochs: Iterable[int]) -> Steps[list[str]]:
    """Return the files of all later epochs. A failed or withdrawn claim can leave an epoch without any."""
    listed = {epoch}
    # An epoch is deleted only after a later one has started, so one that is empty for this reason leads to the next.
    while later := sorted(each for each in epochs if each > epoch and each not in listed):
        files = []
        for each in later:
            files += _finished((yield List(each)))
        if files:
            return files
        listed.update(later)
        epochs = yield Epochs()
    return []


def read_newest(epochs: Iterable[int]) -> Steps[Stored | None]:
    """What the object has come to, if these are all epochs, the last one first; None: nothing was stored since its end.

    Raises:
        Incomplete: something is missing or damaged.
    """
    for epoch in epochs:
        if (stored := (yield from read_epoch(epoch))) is not None:
            return stored
        if _end_name(epoch) in (yield List(epoch)):  # what is left of earlier ones was to be deleted
            break
    return None


def read_claim(epoch: int) -> Steps[Claim | None]:
    """That of an epoch, or NO_CLAIM if it is damaged; None: the epoch has not begun."""
    names = yield List(epoch)
    if not _slots(_SNAPSHOT, names):
        return None
    for name in names:
        if _CLAIM.fullmatch(name) and (pieces := (yield Get(name))):
            return _decode_claim(pieces[0])
    return NO_CLAIM


def read_about() -> Steps[Claim | None]:
    """The claim of the last epoch that has begun; None: there is none, or the object was stopped."""
    for epoch in sorted((yield Epochs()), reverse=True):
        if (found := (yield from read_claim(epoch))) is not None or _end_name(epoch) in (yield List(epoch)):
            return found
    return None


def give_up(epoch: int, nonce: str) -> Steps[None]:
    """Withdraw the claim of an epoch that has not started and never will, so that the previous owner can continue."""
    for name in _slots(_SNAPSHOT, (yield List(epoch))):  # a write that failed may have left it
        yield Delete(name)
    yield Sync(epoch)  # if a power loss brought the snapshot back, it would hide the previous owner's later writes
    yield Delete(_claim_name(epoch, nonce))


def snapshot_name(epoch: int, slot: int) -> str:
    """Of the state after a slot. The first one of an epoch has to be there before the epoch begins (K4)."""
    return f"{epoch:08}/{slot:020}.snapshot"


def keep(epoch: int, slot: int, state: bytes) -> Steps[None]:
    """Put a snapshot of an epoch. Any replica may, once the slot is decided: it need not be stored yet."""
    yield Put(snapshot_name(epoch, slot), state)


def end(epoch: int) -> Steps[None]:
    """Record that the actor was stopped, and delete its files, unless another cluster owns it now. Can be retried."""
    marker = _end_name(epoch + 1)
    if (yield from _files_after(epoch, (yield Epochs()))) not in ([], [marker]):
        return
    yield Put(marker, b"")
    if (yield from _files_after(epoch, (yield Epochs()))) == [marker]:
        yield from forget(epoch + 1)


def _end_name(epoch: int) -> str:
    """Of the claim that says that the object was stopped before this epoch."""
    return f"{epoch:08}/claim-end"


def forget(epoch: int, since: float = math.inf) -> Steps[None]:
    """Delete all epochs before this one. There has to be a snapshot of a later one.

    Args:
        since: leave those that were not over by then.
    """
    over = since
    for each in sorted((yield Epochs()), reverse=True):
        if each < epoch and over <= since:
            for name in (yield List(each)):
                yield Delete(name)
        elif since < math.inf and (began := (yield from read_claim(each))) is not None:
            over = began.time


class Journal:
    """The writes of one leader of an epoch. It is not thread-safe, and must be discarded after an exception.

    Args:
        nonce: unique to this journal.
    Attributes:
        stored: the last slot up to which all batches are durable.
    """

    def __init__(self, epoch: int, nonce: str) -> None:
        self.epoch, self._nonce = epoch, nonce
        # Each leader has its own heartbeat file, because a predecessor may still write one with a lower slot.
        self._sign = f"{epoch:08}/alive-{nonce}"
        self.stored = 0
        self._stream = ""  # the one that is open for appending
        self._decided = 0  # predecessors write nothing beyond this slot
        self._inherited: Mapping[str, int] = {}  # an upper bound on the slots of each stream that predecessors left
        self._checkpoint_time, self._bytes_since_checkpoint = -math.inf, 0

    def begin(self, decided: int, known: int = 0) -> Steps[None]:
        """K2, K7: find out what is stored, and make it durable. The caller must then store the rest up to ``decided``.

        This reads only the end of each stream, so the number of sequential requests does not grow with the streams.

        Args:
            decided: the last slot that was decided when this leader took over.
            known: the ``stored`` of an earlier journal. Without it, each retry after an error would add a file.
        Raises:
            Moved: another cluster has the object.
        """
        while True:
            names = _present((yield List(self.epoch)))
            if not (snapshots := _slots(_SNAPSHOT, names)):
                yield from self.expect_epoch()
                raise self._gone()
            slot = max(snapshots.values())
            with suppress(_Gone):
                tails = yield from _read_pieces(_not_covered(names, slot), tail=True)
                break
        yield Sync(self.epoch)
        last, (batches, durable) = _reach(slot, tails), _batches_in(tails)
        durable = max(durable, known)
        # A stream that starts by `decided` is either a predecessor's, or a successor's that never grows (see `store`).
        self._decided, bound = decided, max([decided, *map(_last_slot, tails.values())])
        self._inherited = {name: bound for name, first in _slots(_STREAM, names).items() if first <= decided}
        self.stored = min(last, max(slot, durable))
        if self.stored < last:
            yield from self.store([batches[each] for each in range(self.stored + 1, last + 1)])
        else:
            yield from self.expect_epoch()

    def store(self, batches: Sequence[bytes]) -> Steps[None]:
        """K1: store the next slots. When this returns, they may be acknowledged.

        Raises:
            Moved: another cluster has the object.
        """
        first, last = self.stored + 1, self.stored + len(batches)
        piece = ENCODE(Batches(first, tuple(batches)))
        if first <= self._decided:  # a deposed leader takes this stream for a predecessor's, so it must never grow
            yield Put(self._stream_name(first), piece)
        else:
            self._stream = self._stream or self._stream_name(first)
            yield Append(self._stream, piece)
        self._bytes_since_checkpoint += len(piece)
        yield from self.expect_epoch()
        self.stored = last

    def _stream_name(self, first: int) -> str:
        return f"{self.epoch:08}/{first:020}-{self._nonce}.batches"

    def jump(self, slot: int, state: bytes) -> Steps[None]:
        """K2, where this leader does not have all that is missing any more: store the state after it instead."""
        yield from keep(self.epoch, slot, state)
        yield from self.expect_epoch()
        self.stored = slot

    def expect_epoch(self) -> Steps[None]:
        """K3: raise Moved if another cluster has the object. This covers only writes that have already returned."""
        epochs = yield Epochs()
        if max(epochs, default=0) > self.epoch and (yield from _files_after(self.epoch, epochs)):
            raise Moved
        if self.epoch not in epochs:
            raise self._gone()

    def _gone(self) -> Incomplete:
        return Incomplete(f"epoch {self.epoch} is not there; all machines need the same storage_path, with its files")

    def sign(self, host: str, pid: int, time: float, pid_namespace: str = "") -> Steps[None]:
        """Give a sign of life.

        Raises:
            Moved: another cluster has the object. So who only reads is told nothing old, either.
        """
        yield Put(self._sign, ENCODE(SignOfLife(host, pid, time, self.stored, pid_namespace)))
        yield from self.expect_epoch()

    def tidy(self, now: float = 0.0, keep: float = 0.0) -> Steps[None]:
        """K5: close the current stream, and return the steps that delete what snapshots cover.

        The steps share no state with this journal. Another thread may run them while this one stores, or drop them.

        Args:
            keep: seconds for which `read_at` must be able to return every state.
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


def _collect_garbage(
    epoch: int, nonce: str, stored: int, inherited: Mapping[str, int], now: float, keep: float, checkpoint: bool
) -> Steps[None]:
    """Delete the files that two snapshots cover, or mark them as past for ``keep`` seconds.

    Args:
        nonce, stored: the journal of this nonce has closed all its streams that start by this slot.
        inherited: upper bounds on the slots of other journals' streams.
        checkpoint: whether to mark files. Between checkpoints, streams stay and extend the oldest unmarked snapshot,
            so the snapshots after that one need not be retained.
    """
    names = yield List(epoch)
    if not (snapshots := _slots(_SNAPSHOT, present := _present(names))):
        return
    yield Sync(epoch)  # K7: the snapshots may be another replica's
    for mark in filter(None, map(_PAST.fullmatch, names)):
        if int(mark[2]) < now - keep:
            yield Delete(mark[1])
            yield Delete(mark[0])
    old = [*snapshots][1:-SNAPSHOTS]  # a manager that restarts needs the first one
    for name in old[1:]:
        yield Delete(name)
    if not checkpoint:
        return
    covered = [*snapshots.values()][-SNAPSHOTS:][0]
    past, ends = old[:1], _stream_ends(names)
    for name, first in _slots(_STREAM, present).items():
        closed = name.endswith(f"-{nonce}.batches") and first <= stored
        if min(ends[name], stored if closed else inherited.get(name, math.inf)) <= covered:
            past.append(name)
    for name in past:
        yield Put(f"{name}.past-{int(now)}", b"") if keep else Delete(name)
