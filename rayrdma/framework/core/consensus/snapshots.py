"""Snapshots, which let the leader reuse the slots of the ring and let a lagging replica catch up.

A slot of the ring may be overwritten once a majority of the memories has a complete snapshot that covers it. A lagging
replica can then always find such a snapshot, even if all other processes have crashed.

Snapshots are double-buffered: on each memory, a process has a region with two *halves*. It writes a new copy of the
state to one half while the other keeps the previous snapshot intact. Once the new snapshot is complete, it blanks the
previous one to free the space. A `Draft` is such a copy that is written while the previous snapshot still grows.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import groupby
from operator import attrgetter
from typing import Any, NamedTuple

import msgspec

from rayrdma.framework.core.consensus.carrier import Carrier
from rayrdma.framework.core.consensus.entries import (
    NOTES,
    NOTES_PER_PROCESS,
    SNAPSHOT_HEADERS_OFFSET,
    Chunk,
    InheritedChunk,
    LogShape,
    SnapshotHeader,
    snapshot_region,
)
from rayrdma.framework.core.consensus.interface import StateTooLarge
from rayrdma.model.process import Process
from rayrdma.model.quorums import majority
from rayrdma.model.regions import MIN_TAIL_BYTES
from rayrdma.transports.blobs.bundle import Bundle, by_name
from rayrdma.transports.blobs.records import encode_record, record_decoder

MIN_INCREMENT_BUDGET_BYTES = 1 << 16
"""The minimum budget, in bytes, for batches that are appended to a snapshot before the state is copied again.

The budget is the state's size if that is larger. A replica that installs the snapshot replays this minimum in a few
milliseconds.
"""
SLOW_COPY_BYTES = 8 << 20
"""Below this size, copying the state in the foreground costs less than appending a ring of large batches."""
MAX_MERGED_BYTES = 32 << 20
"""Up to this size, a snapshot's batches can be merged into one chunk. The replica applies no slots meanwhile."""
RENEWAL_SIZE_FACTOR = 2
"""A snapshot is renewed in the background from this multiple of `LogShape.large_bytes`. A fork pauses the replica too,
so it saves little for a smaller state.
"""


class Snapshot(NamedTuple):
    """A copy of the state and the batches that followed it, from which a replica can start.

    Attributes:
        slot: the last slot that the snapshot includes.
        base: the slot after which the state was copied.
        state: the serialized state after slot ``base``; empty if the reader asked only for the batches after that slot.
        batches: the encoded batches of the slots after ``base``, up to ``slot``.
    """

    slot: int
    base: int
    state: bytes
    batches: Sequence[bytes]


class Draft:
    """The next snapshot, while its copy of the state is being written. It has no header, so no reader finds it.

    Attributes:
        base: the slot after which the state was copied.
        chunks: the chunks of the state; empty until it has been serialized.
        increments: the chunks that the previous snapshot has gained since ``base``.
        written: for each memory, how many of ``chunks`` it holds.
        size: the size of the state, in bytes.
        is_complete: whether the draft may replace the previous snapshot.
    """

    def __init__(self, base: int, memories: Iterable[int]) -> None:
        self.base, self.written = base, dict.fromkeys(memories, 0)
        self.chunks: list[Chunk] = []
        self.increments: list[Chunk] = []
        self.size = self.increment_bytes = 0
        self.is_complete = False

    @property
    def copies(self) -> int:
        """The number of memories that hold all chunks."""
        return sum(count == len(self.chunks) for count in self.written.values())


class Snapshots:
    """The writer of this process's snapshots, and its record of the snapshots that all processes have completed.

    Snapshots are incremental: the batches since the previous snapshot are appended to it. The state is copied again
    only when those batches outgrow it, so the cost per logged byte does not depend on the size of the state.

    Args:
        lived: whether this process had an earlier incarnation, whose snapshots may still be on the memories.

    Attributes:
        slot: the last slot in the newest snapshot that this process has taken.
        polled_memory: the most recently polled memory.
        taker: the process that took the newest snapshot on that memory.
        draft: the snapshot that is being prepared in the background, if any.
        may_be_outgrown: whether the newest snapshot is intact and small, so that `bridge_to_draft` applies.
        has_slow_drafts: whether the running or the latest background copy has taken long, whatever its size.
    """

    def __init__(self, process: Process, shape: LogShape, lived: bool, carrier: Carrier | None = None) -> None:
        self.carrier = carrier or Carrier(process)
        self._process = process
        self._restarted = lived
        self._shape = shape
        self.slot = self.taker = self.polled_memory = 0
        self._base = 0  # the slot of the first chunk in this process's newest snapshot, which identifies it
        self._max_written_slot = -1  # unlike `slot`, this is never reset
        self._chunks: list[Chunk | InheritedChunk] = []
        self._chunks_written: dict[int, int] = {}  # for each memory, how many of `_chunks` have been written
        self._increment_budget_bytes = 0  # bytes of batches that may still be appended before a full copy is cheaper
        self._exempt_bytes = 0  # bytes of large batches that were appended without being charged to that budget
        self.draft: Draft | None = None
        self._adopted: Draft | None = None  # the draft that has become the newest snapshot, if there was one
        # The remaining budget and the number of chunks at which a draft is due. None if this snapshot gets no draft.
        self._renew_at: tuple[int, int] | None = None
        self.may_be_outgrown = self._is_slow_to_copy = self.has_slow_drafts = False
        self._inherited_slot = -1  # the last slot in any snapshot of an earlier incarnation, if there is one
        self.changed = process.signal()  # signalled when a snapshot is taken here or found complete on a memory
        # For each memory, the last slot in any process's complete snapshot.
        self._complete_slots = [0] * len(process.memories)

    def take(self, slot: int, state: bytes) -> None:
        """Start a full snapshot of the state after ``slot``. The `write` tasks copy it to the memories.

        Raises:
            StateTooLarge: the state exceeds the maximum size of a snapshot.
        """
        if len(state) > self._shape.snapshot_bytes:
            raise StateTooLarge(len(state), self._shape.snapshot_bytes)
        if slot == self.slot:
            return
        self.slot, self._adopted = slot, None
        self._begin_snapshot(slot, self._split_into_chunks(slot, state), len(state))

    def _begin_snapshot(self, base: int, chunks: Sequence[Chunk | InheritedChunk], size: int) -> None:
        self._base, self._chunks, self.draft, self._exempt_bytes = base, [*chunks], None, 0
        self._chunks_written = dict.fromkeys(self._chunks_written, 0)
        self._increment_budget_bytes = budget = max(size, MIN_INCREMENT_BUDGET_BYTES)
        is_large = size >= RENEWAL_SIZE_FACTOR * self._shape.large_bytes
        self._renew_at = (budget // 2, (len(chunks) + self._shape.chunks) // 2) if is_large else None
        self.may_be_outgrown, self._is_slow_to_copy = not is_large, size >= SLOW_COPY_BYTES
        self.changed.happens()

    @property
    def is_taker(self) -> bool:
        """Whether `taker` is this process, and not an earlier incarnation of it."""
        return self.taker == self._process.id and self.slot > self._inherited_slot

    def take_over(self, chunks: list[Chunk], batches: Sequence[bytes], spare_bytes: int = 0) -> bool:
        """Start a snapshot from another one's chunks and the batches since then. Return False if that is impossible.

        A reader recognizes an overwritten snapshot by a chunk with a later slot. So the slots of the older chunks are
        raised, and must then exceed those of all of this process's snapshots.
        """
        chunks = self._merge_increments(chunks)
        if batches:
            chunks = chunks + self._split_into_chunks(chunks[-1].slot + len(batches), encode_record(batches))
        base = chunks[0].slot
        size = sum(len(chunk.part) for chunk in chunks if chunk.slot == base)
        increment_bytes = sum(len(chunk.part) for chunk in chunks) - size
        if len(chunks) > self._shape.chunks or increment_bytes > max(size, MIN_INCREMENT_BUDGET_BYTES) + spare_bytes:
            return False
        raised = max(base, chunks[-1].slot - 1)  # the last slot is left to identify a draft that begins at once
        if raised <= max(self.slot or -1, self._base or -1, self._inherited_slot, self._max_written_slot):
            return False
        self.slot, self._adopted = chunks[-1].slot, None
        own = [
            each if each.slot >= raised else InheritedChunk(raised, raised - each.slot, each.part) for each in chunks
        ]
        state_chunks = sum(chunk.slot == base for chunk in chunks)
        self._begin_snapshot(raised, own[:state_chunks], size)
        self._chunks += own[state_chunks:]  # these count towards the next draft, which a takeover must not postpone
        self._increment_budget_bytes -= increment_bytes
        self.has_slow_drafts = True  # the previous writer may have exceeded the budget for that reason
        return True

    def _merge_increments(self, chunks: list[Chunk]) -> list[Chunk]:
        """Return a snapshot's chunks with its batches in as few as possible, unless those exceed `MAX_MERGED_BYTES`."""
        increments = [chunk for chunk in chunks if chunk.slot > chunks[0].slot]
        if not increments or sum(len(chunk.part) for chunk in increments) > MAX_MERGED_BYTES:
            return chunks
        merged = self._split_into_chunks(chunks[-1].slot, encode_record(_batches_in(increments)))
        return chunks[: -len(increments)] + merged

    def start_from_initial_state(self, snapshot: bytes) -> None:
        """Keep a snapshot from before the first slot. It is written only if `bridge_to_draft` needs one to extend."""
        self._chunks, self.may_be_outgrown = [Chunk(0, snapshot)], True

    def bridge_to_draft(self, size: int, is_slow: bool = False) -> None:
        """Make a draft due for a large state of ``size`` bytes, and extend its small snapshot meanwhile."""
        self._increment_budget_bytes += 2 * size  # for the batches that have made it grow, and as many again
        self._renew_at, self.may_be_outgrown = (self._increment_budget_bytes, 0), False
        self._is_slow_to_copy = is_slow or size >= SLOW_COPY_BYTES

    @property
    def is_renewal_due(self) -> bool:
        """Whether a large snapshot has had no draft yet, and is half full of batches."""
        if self._renew_at is None:
            return False
        return self._increment_budget_bytes <= self._renew_at[0] or len(self._chunks) >= self._renew_at[1]

    @property
    def lacks_only_chunks(self) -> bool:
        """Whether a renewal is due, but would not be after `take_over` had merged the snapshot's batches."""
        if self._renew_at is None or not self.is_renewal_due:
            return False
        half_budget = self._renew_at[0]
        increment_bytes = 2 * half_budget - self._increment_budget_bytes + self._exempt_bytes
        return increment_bytes < min(half_budget, MAX_MERGED_BYTES)

    @property
    def may_exceed_budget(self) -> bool:
        """Whether the newest snapshot has a draft or will get one, and is too slow to copy in the foreground."""
        is_slow = self._is_slow_to_copy or self.has_slow_drafts
        return is_slow and (self.draft is not None or self._renew_at is not None)

    def begin_draft(self) -> Draft:
        """Begin a draft of the state after `slot`. The caller must copy the state before it applies another slot."""
        self.draft, self._renew_at = Draft(self.slot, self._chunks_written), None
        return self.draft

    def fill_draft(self, state: bytes) -> None:
        """Give the draft its state. The `write` tasks copy it to the memories."""
        draft = self.draft
        assert draft is not None
        draft.chunks = self._split_into_chunks(draft.base, state)
        draft.size = len(state)
        self.changed.happens()

    def drop_draft(self) -> None:
        """Give up the draft, and begin no other for the current snapshot."""
        draft, self.draft, self._renew_at = self.draft, None, None
        self.may_be_outgrown = False
        if draft is not None:
            self.changed.happens()

    def _adopt_draft(self, draft: Draft) -> None:
        self._adopted = draft
        self._begin_snapshot(draft.base, draft.chunks, draft.size)
        self._chunks += draft.increments
        self._increment_budget_bytes -= draft.increment_bytes
        draft.chunks, draft.increments = [], []

    def add(self, slot: int, batches: Sequence[bytes], measure_spare: Callable[[], int] = int) -> bool:
        """Extend the latest snapshot to ``slot`` by appending the batches since it was taken.

        Return False if a full snapshot is needed instead, for example because the batches do not fit or outgrow the
        state by more than the spare bytes. Large batches use half of those first, and so postpone the next draft. They
        are quick to replay, whereas a draft copies the whole state twice.
        """
        size, draft = sum(map(len, batches)), self.draft
        if draft is not None and draft.is_complete:
            budget = max(draft.size, MIN_INCREMENT_BUDGET_BYTES) - draft.increment_bytes
            base, count = draft.base, len(draft.chunks) + len(draft.increments)
        else:
            base, budget, count = self._base, self._increment_budget_bytes, len(self._chunks)
        large_bytes = sum(len(batch) for batch in batches if len(batch) >= MIN_TAIL_BYTES) if draft is None else 0
        spare_bytes = measure_spare() if large_bytes or size > budget else 0  # measuring takes as long as many calls
        exempt_bytes = max(0, min(large_bytes, spare_bytes // 2 - self._exempt_bytes))
        size, spare_bytes = size - exempt_bytes, max(0, spare_bytes - self._exempt_bytes - exempt_bytes)
        if base <= self._inherited_slot or size > budget + spare_bytes:
            return False
        chunks = self._split_into_chunks(slot, encode_record(batches))
        if count + len(chunks) > self._shape.chunks:
            return False
        # A draft is adopted only together with a later slot, so that its header differs from the previous snapshot's.
        if draft is not None and draft.is_complete:
            self._adopt_draft(draft)
        elif draft is not None:
            draft.increments += chunks
            draft.increment_bytes += size
        self.slot = slot
        self._chunks += chunks
        self._increment_budget_bytes -= size
        self._exempt_bytes += exempt_bytes
        self.changed.happens()
        return True

    def _split_into_chunks(self, slot: int, data: bytes) -> list[Chunk]:
        size = self._shape.chunk_bytes - Chunk.OVERHEAD_BYTES
        if len(data) <= size:  # always so for a bundle, because only the laboratory limits the size of a chunk
            return [Chunk(slot, data)]
        return [Chunk(slot, data[start : start + size]) for start in range(0, len(data), size)]

    def switch_memories(self, memories: Sequence[int]) -> None:
        """Direct future snapshots to a new set of memories. The next snapshot will be a full one."""
        self._chunks_written = dict.fromkeys(memories, 0)
        self.slot = self._increment_budget_bytes = 0
        self.draft = self._adopted = self._renew_at = None
        self.may_be_outgrown = False

    async def write(self, memory: int, base: int) -> None:
        """Keep writing this process's newest snapshot to one memory, independently of the others. Never returns.

        Snapshots from before slot ``base`` are skipped: they would send a replica back to memories that the log has
        left.
        """
        process, size, ring = self._process, self._shape.chunks, self._shape.ring
        region, notes = snapshot_region(process.id), NOTES_PER_PROCESS * process.id + SNAPSHOT_HEADERS_OFFSET
        half = done = 0
        # `state` is the slot of the state in the half that is in use, and `there` the number of chunks written to that
        # half.
        state, there = -1, 0
        if self._restarted:  # other replicas rely on the previous incarnation's newest snapshot, so do not overwrite it
            headers = [header or SnapshotHeader(0, 0) for header in await process.read_range(memory, NOTES, notes, 2)]
            newest = max(headers, key=attrgetter("slot"))
            half, done, there = headers.index(newest), newest.slot, newest.chunks
            self.record_complete(memory, done)
            self._inherited_slot = max(self._inherited_slot, done or -1)
            # Force a new snapshot. This one is no newer than the previous incarnation's, so a reader could mix up their
            # chunks.
            if self._base <= self._inherited_slot:
                self.slot = 0
                self.drop_draft()
        older = 0  # the previous snapshot's number of chunks, which are blanked once the new one is complete
        chunks: Sequence[Chunk | InheritedChunk]
        spare: Draft | None = None  # the draft whose chunks are in the other half
        while True:
            if spare is not None and spare is not self.draft and spare is not self._adopted:
                blank, spare = [Chunk(done, b"")] * spare.written[memory], None
                await process.write_range(memory, region, (1 - half) * size, blank)
                continue
            if self.slot <= done or self.slot < base:
                draft = self.draft
                if there > 0 and self._complete_slots[memory] >= done + ring:  # superseded, so free its chunks
                    blank = [Chunk(self._complete_slots[memory], b"")] * there
                    there = self._increment_budget_bytes = 0
                    self.drop_draft()
                    await process.write_range(memory, region, half * size, blank)
                    self.carrier.release(memory, region, done + 1)
                # Until this memory has switched to the current snapshot, the other half is reserved for that snapshot.
                elif draft is not None and state == self._base and (count := draft.written[memory]) < len(draft.chunks):
                    spare, chunks = draft, draft.chunks[count:]
                    await self._write_chunks(memory, draft.base, (1 - half) * size + count, chunks)
                    draft.written[memory] += len(chunks)
                    self.changed.happens()
                else:
                    chunks = []  # do not keep them alive while waiting
                    await self.changed.next()
                continue
            if self._base != state:  # a new copy of the state: switch halves to keep the last complete snapshot intact
                half, state, older = 1 - half, self._base, there
                there, spare = 0 if spare is None else spare.written[memory], None
            done, chunks = self.slot, self._chunks[there:]
            self._max_written_slot = max(self._max_written_slot, done)
            await self._write_chunks(memory, state, half * size + there, chunks)
            there += len(chunks)
            # Write the header last, so that readers see the previous snapshot until all chunks are in place.
            await process.write(memory, NOTES, notes + half, SnapshotHeader(done, there))
            self.record_complete(memory, done)
            if state == self._base:
                self._chunks_written[memory] = there
                # Free the local copies of the chunks that every memory has.
                written_everywhere = min(self._chunks_written.values())
                self._chunks[:written_everywhere] = [Chunk(done, b"")] * written_everywhere
            if older > 0:
                await process.write_range(memory, region, (1 - half) * size, [Chunk(done, b"")] * older)
                older = 0
                self.carrier.release(memory, region, state)

    async def _write_chunks(self, memory: int, base: int, first: int, chunks: Sequence[Chunk | InheritedChunk]) -> None:
        """Write chunks of the snapshot that starts at slot ``base``, from register ``first`` on, blobs first (V2)."""
        region = snapshot_region(self._process.id)
        await self.carrier.pin(memory, region, base, [chunk.part for chunk in chunks])
        named = [
            msgspec.structs.replace(chunk, part=by_name(chunk.part)) if type(chunk.part) is Bundle else chunk
            for chunk in chunks
        ]
        await self._process.write_range(memory, region, first, named)

    def record_complete(self, memory: int, slot: int) -> None:
        """Record that a memory has a complete snapshot up to ``slot``."""
        if slot > self._complete_slots[memory]:
            self._complete_slots[memory] = slot
            self.changed.happens()

    def covered(self, memories: Sequence[int]) -> int:
        """Return the last slot that complete snapshots are known to cover on a majority of the memories.

        Coverage never decreases, so it is safe to act on an outdated value.
        """
        return sorted((self._complete_slots[memory] for memory in memories), reverse=True)[majority(len(memories)) - 1]

    def observe_headers(self, memory: int, notes: Sequence[Any]) -> None:
        """Record the newest snapshot on a memory, given the contents of the memory's `NOTES` region."""
        header, note = _newest_header(notes)
        self.taker, self.polled_memory = note // NOTES_PER_PROCESS, memory
        self.record_complete(memory, header.slot)

    def newest_slot(self, notes: Sequence[Any]) -> int:
        """Return the last slot in the newest snapshot on a memory, given the contents of its `NOTES` region."""
        return _newest_header(notes)[0].slot

    async def read(self, memory: int, notes: Sequence[Any], applied: int = 0) -> Snapshot | None:
        """Return the newest snapshot on a memory, or None if there is none or it is being overwritten.

        Args:
            applied: if not 0, return only the batches after this slot, provided that the snapshot has them all.
        """
        if not (chunks := await self.read_chunks(memory, notes, applied)):
            return None
        base, slot = chunks[0].slot, self.newest_slot(notes)
        if applied and base <= applied:
            batches = _batches_in(chunk for chunk in chunks if chunk.slot > applied)
            return Snapshot(slot, applied, b"", batches[len(batches) - (slot - applied) :])
        state = _join(chunk for chunk in chunks if chunk.slot == base)
        return Snapshot(slot, base, state, _batches_in(chunk for chunk in chunks if chunk.slot > base))

    async def read_chunks(self, memory: int, notes: Sequence[Any], applied: int = 0) -> list[Chunk]:
        """Return the chunks that `read` needs, or an empty list if there is no intact snapshot."""
        header, note = _newest_header(notes)
        process, half = divmod(note, NOTES_PER_PROCESS)
        first = (half - SNAPSHOT_HEADERS_OFFSET) * self._shape.chunks
        chunks: list[Chunk] = []
        while (unread := header.chunks - len(chunks)) > 0:  # read backwards, in growing ranges
            count = min(unread, len(chunks) // 2 + 1) if applied else unread
            chunks[:0] = await self._process.read_range(memory, snapshot_region(process), first + unread - count, count)
            if any(chunk is None or chunk.slot > header.slot for chunk in chunks):
                return []
            chunks[:count] = map(_original, chunks[:count])
            if chunks[0].slot <= applied:
                break
        for index, chunk in enumerate(chunks):
            part = await self.carrier.fetch(memory, chunk.part)
            if part is None:  # a newer snapshot has replaced this one
                return []
            chunks[index] = Chunk(chunk.slot, part)
        return chunks


_read_batches: Callable[[bytes], tuple[bytes, ...]] = record_decoder(tuple[bytes, ...])


def _join(chunks: Iterable[Chunk]) -> bytes:
    parts = [chunk.part for chunk in chunks]
    return parts[0] if len(parts) == 1 else b"".join(parts)  # joining would separate a bundle from its blobs


def _original(chunk: Chunk | InheritedChunk) -> Chunk:
    return Chunk(chunk.slot - chunk.age, chunk.part) if isinstance(chunk, InheritedChunk) else chunk


def _batches_in(chunks: Iterable[Chunk]) -> list[bytes]:
    parts = (_join(group) for _, group in groupby(chunks, key=attrgetter("slot")))
    return [batch for part in parts for batch in _read_batches(part)]


def _newest_header(notes: Sequence[Any]) -> tuple[SnapshotHeader, int]:
    """Return the snapshot header with the highest slot, and the index of its register in `NOTES`."""
    newest, where = SnapshotHeader(0, 0), 0
    for place, note in enumerate(notes):
        if type(note) is SnapshotHeader and note.slot > newest.slot:
            newest, where = note, place
    return newest, where
