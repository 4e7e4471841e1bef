"""Snapshots: what lets the slots of the ring be used again, and brings who is behind up to date.

A slot may be overwritten once a majority of the memories has a complete snapshot that reaches it: then whoever is
behind finds one, even if all other processes are dead.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import groupby
from operator import attrgetter
from typing import Any, NamedTuple

import msgspec

from rayrdma.model.process import Process
from rayrdma.model.quorums import majority
from rayrdma.model.regions import ENCODE, Pieces
from rayrdma.replication.consensus.entries import (
    FIRST_HALF,
    NOTES,
    NOTES_EACH,
    Chunk,
    LogShape,
    SnapshotHeader,
    snapshot_of,
)
from rayrdma.replication.consensus.interface import StateTooLarge

REPEATED = 1 << 16
"""Bytes of batches that are added to any state, however small, before it is copied again. Who installs a snapshot
carries them out in some milliseconds."""


class Snapshot(NamedTuple):
    """What a process begins with.

    Attributes:
        slot: the last one in it.
        base: the slot after which the state was copied.
        state: that copy.
        batches: encoded, of the slots since then.
    """

    slot: int
    base: int
    state: bytes
    batches: Sequence[bytes]


class Snapshots:
    """Those that this process takes, and what it knows of everybody's.

    What has changed since the last one is added to it, as the batches that did so. The state is written anew when these
    take more than it does: so what a byte costs does not depend on how large the state is.

    Args:
        lived: whether this process was there before, and lost its state.

    Attributes:
        slot: the last one in the newest snapshot that this process took.
        taker: the process that took the newest one of all.
    """

    def __init__(self, process: Process, shape: LogShape, lived: bool) -> None:
        self._process = process
        self._lived = lived
        self._shape = shape
        self.slot = self.taker = 0
        self._base = 0  # the slot after which the state in it was copied
        self._chunks: list[Chunk] = []
        self._there: dict[int, int] = {}  # how many of them each memory has
        self._left = 0  # bytes of batches that it is worth while to add
        self._least = 0  # the last slot that is in any snapshot of an earlier life
        self.changed = process.signal()  # this process has a newer one, or there is one on some memory
        self._complete = [0] * len(process.memories)  # of each memory the newest one on it, whoever took it

    def take(self, slot: int, pieces: Sequence[bytes]) -> None:
        """Have a copy of the state after ``slot`` written to every memory.

        Raises:
            StateTooLarge: it does not fit.
        """
        state = Pieces(pieces)
        if state.size > self._shape.snapshot_bytes:
            raise StateTooLarge(state.size, self._shape.snapshot_bytes)
        if slot == self.slot:
            return
        self.slot = self._base = slot
        large = REPEATED < state.size < self._shape.chunk_bytes
        self._chunks = [Chunk(slot, state)] if large else self._cut(slot, b"".join(pieces))  # type: ignore[arg-type]
        self._there = dict.fromkeys(self._there, 0)
        self._left = max(state.size, REPEATED)
        self.changed.happens()

    def add(self, slot: int, batches: Sequence[bytes]) -> bool:
        """Have the last snapshot reach ``slot`` by the batches since: whether there is room, and it is worth it."""
        size = sum(map(len, batches))
        if self._base <= self._least or size > self._left:
            return False
        chunks = self._cut(slot, ENCODE(batches))
        if len(self._chunks) + len(chunks) > self._shape.chunks:
            return False
        self.slot = slot
        self._chunks += chunks
        self._left -= size
        self.changed.happens()
        return True

    def _cut(self, slot: int, data: bytes) -> list[Chunk]:
        size = self._shape.chunk_bytes - Chunk.OVERHEAD
        return [Chunk(slot, data[start : start + size]) for start in range(0, len(data), size)]

    def begin(self, memories: Sequence[int]) -> None:
        """From now on snapshots are written to these memories, which have nothing yet."""
        self._there = dict.fromkeys(memories, 0)
        self.slot = self._left = 0

    async def write(self, memory: int, base: int) -> None:
        """Keep the newest snapshot of this process on one memory. For ever; each memory goes at its own pace.

        One from before ``base`` would lead who installs it back to memories that were left.
        """
        process, size, ring = self._process, self._shape.chunks, self._shape.ring
        region, notes = snapshot_of(process.id), NOTES_EACH * process.id + FIRST_HALF
        half = done = 0
        state, there = -1, 0  # of the present half: the slot of its state, and how many chunks are there
        if self._lived:  # others rely on the newest one of its earlier lives, which stays until there is another
            headers = [header or SnapshotHeader(0, 0) for header in await process.read_range(memory, NOTES, notes, 2)]
            newest = max(headers, key=attrgetter("slot"))
            half, done, there = headers.index(newest), newest.slot, newest.chunks
            self.complete(memory, done)
            self._least = max(self._least, done)
            if self._base <= self._least:  # who reads an older one there would take chunks of both for one
                self.slot = 0
        older = 0  # chunks of the other half that nobody needs
        while True:
            while self.slot <= done or self.slot < base:
                if there > 0 and self._complete[memory] >= done + ring:  # somebody else sees to it that there is one
                    blank, there, self._left = [Chunk(self._complete[memory], b"")] * there, 0, 0
                    await process.write_range(memory, region, half * size, blank)
                else:
                    await self.changed.next()
            if self._base != state:  # this half holds the newest complete one, which stays until there is another
                half, state, there, older = 1 - half, self._base, 0, there
            done, chunks = self.slot, self._chunks[there:]
            await process.write_range(memory, region, half * size + there, chunks)
            there += len(chunks)
            # The header comes last: until then the snapshot ends where it ended.
            await process.write(memory, NOTES, notes + half, SnapshotHeader(done, there))
            self.complete(memory, done)
            if state == self._base:
                self._there[memory] = there
                least = min(self._there.values())  # so many need not be kept here
                self._chunks[:least] = [Chunk(done, b"")] * least
            if older > 0:
                await process.write_range(memory, region, (1 - half) * size, [Chunk(done, b"")] * older)
                older = 0

    def complete(self, memory: int, slot: int) -> None:
        """There is a complete snapshot up to ``slot`` on a memory."""
        if slot > self._complete[memory]:
            self._complete[memory] = slot
            self.changed.happens()

    def covered(self, memories: Sequence[int]) -> int:
        """Up to this slot a majority of the memories has a complete snapshot. It never falls, so it may be old."""
        return sorted((self._complete[memory] for memory in memories), reverse=True)[majority(len(memories)) - 1]

    def look(self, memory: int, notes: Sequence[Any]) -> None:
        """Take in the notes of a memory."""
        header, note = _newest(notes)
        self.taker = note // NOTES_EACH
        self.complete(memory, header.slot)

    async def read(self, memory: int, notes: Sequence[Any]) -> Snapshot | None:
        """The newest snapshot on a memory; None if there is none, or it is being replaced."""
        header, note = _newest(notes)
        if header.slot == 0:
            return None
        process, half = divmod(note, NOTES_EACH)
        first = (half - FIRST_HALF) * self._shape.chunks
        chunks = await self._process.read_range(memory, snapshot_of(process), first, header.chunks)
        if any(chunk is None or chunk.slot > header.slot for chunk in chunks):
            return None
        base, *parts = (
            (slot, b"".join(chunk.part for chunk in its)) for slot, its in groupby(chunks, key=attrgetter("slot"))
        )
        return Snapshot(header.slot, *base, [batch for _, part in parts for batch in _read_batches(part)])


_read_batches = msgspec.msgpack.Decoder(tuple[bytes, ...]).decode


def _newest(notes: Sequence[Any]) -> tuple[SnapshotHeader, int]:
    """The header that reaches furthest, and which note it is."""
    newest, where = SnapshotHeader(0, 0), 0
    for place, note in enumerate(notes):
        if type(note) is SnapshotHeader and note.slot > newest.slot:
            newest, where = note, place
    return newest, where
