"""Operations on registers in the spilled layout, which holds the log and the snapshots of a replicated actor.

A short value is written in place, with one RDMA WRITE. A long one is first written to a free extent of the region's
heap, and then its pointer is written in place. A writer that dies in between leaves the register unchanged.

The writer allocates the extents itself, so only growing the heap needs the agent. It reads the pointers once to learn
which extents are in use. That knowledge holds until its next permission change, because no other process can write
between two of its own writes unless it takes the permission back.

An extent is reused as soon as its register is overwritten. A reader detects that by the checksums in the pointer.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Generator, Sequence
from typing import Any

from rayrdma.model.errors import UsageError
from rayrdma.model.outcomes import ACK, NAK, Nak, Outcome
from rayrdma.transports.connection import Pending

from .device import PUT
from .exchange import Steps, VerbsExchange
from .handshake import Grow
from .heap import Extent, Heap
from .in_place import MAX_TORN_READS, InPlaceOperations, Read
from .layout import MIN_HEAP_BYTES, TORN, TRANSFER_BYTES, Spilled, Torn
from .lines import DONE, OutcomeUnknown, Side

SHORT, LONG = b"\0", b"\1"
"""The first byte of a record's value. A short value follows it, or else a `_POINTER`."""
_POINTER = struct.Struct("<cQQII")
"""`LONG`, the start and the end of an extent, and the CRC-32 and the Adler-32 of its bytes."""


class SpilledOperations:
    """One process's operations on one region in the spilled layout."""

    def __init__(self, exchange: VerbsExchange, side: Side, layout: Spilled) -> None:
        self._exchange, self._side, self._layout = exchange, side, layout
        self._records = InPlaceOperations(exchange, side, layout)
        self._heap: Heap | None = None

    def forget_heap(self) -> None:
        """Forget which extents are in use. The caller must do so before it changes the region's permission."""
        self._heap = None

    # Reads

    def read(self, register: int) -> Any | Pending:
        """Start reading a register. Return its value, or ``PENDING`` while the read is in flight."""
        return self._exchange.begin(self._read_value(register))

    def _read_value(self, register: int) -> Steps:
        return self._side.region.value_of(
            (yield from self._resolve(register, (yield from self._records.look(register))))
        )

    def read_range(self, first: int, count: int) -> Generator[None, Any, list[bytes | None] | Nak]:
        """Read a range of registers: first all their records, then each long value. This is not a snapshot."""
        if (records := (yield from self._records.read_range(first, count))) is NAK:
            return NAK
        values = []
        for register, record in enumerate(records, first):
            if (value := (yield from self._resolve(register, record))) is NAK:
                return NAK
            values.append(value)
        return values

    def _resolve(self, register: int, record: bytes | Nak | None) -> Read:
        """Return the value that a record holds or points to, or a newer value if that one has been overwritten."""
        mismatches = 0
        while isinstance(record, bytes):
            if record.startswith(SHORT):
                return record[1:]
            if (value := (yield from self._download(record))) is not TORN:
                return value
            previous, record = record, (yield from self._records.look(register))
            if (mismatches := mismatches + 1 if record == previous else 0) == MAX_TORN_READS:
                raise OutcomeUnknown(f"register {register} of {self._side.region.name!r} fails its checksum")
        return record

    def _download(self, pointer: bytes) -> Generator[None, Any, bytes | Torn | Nak]:
        _, start, stop, *expected = _POINTER.unpack(pointer)
        pieces, crc, adler = [], 0, 1
        for offset in range(start, stop, TRANSFER_BYTES):
            length = min(TRANSFER_BYTES, stop - offset)
            if not (yield from self._exchange.get_all(self._side, [offset], length)):
                return NAK
            pieces.append(piece := self._exchange.got(length))
            crc, adler = zlib.crc32(piece, crc), zlib.adler32(piece, adler)
        return b"".join(pieces) if [crc, adler] == expected else TORN

    # Writes

    def write(self, register: int, data: bytes) -> Outcome | Pending:
        """Start writing a register, and return the outcome or ``PENDING``."""
        if len(data) >= self._layout.limit:
            return self._exchange.begin(self.write_range(register, [data]))
        if self._heap is not None:  # nothing is allocated before this write has succeeded, or the permission is lost
            self._heap.assign(register, None)
        return self._records.write(register, SHORT + data)

    def write_range(self, first: int, values: Sequence[bytes]) -> Generator[None, Any, Outcome]:
        """Write consecutive registers, in groups of about `TRANSFER_BYTES`.

        Each group frees the extents that it replaces. A memory that catches up would otherwise need a second ring.
        """
        start = size = 0
        for end, data in enumerate(values, 1):
            if (size := size + len(data)) >= TRANSFER_BYTES or end == len(values):
                if (yield from self._write_group(first + start, values[start:end])) is NAK:
                    return NAK
                start, size = end, 0
        return ACK

    def _write_group(self, first: int, values: Sequence[bytes]) -> Generator[None, Any, Outcome]:
        """Write consecutive registers: first the long values to the heap, then all records."""
        heap, self._heap = self._heap, None
        records, extents = list[bytes](), list[Extent | None]()
        for data in values:
            if len(data) < self._layout.limit:
                records.append(SHORT + data)
                extents.append(None)
                continue
            if heap is None and (heap := (yield from self._read_heap())) is None:
                return NAK
            while (extent := heap.allocate(len(data), self._side.keys.size)) is None:
                if not (yield from self.grow(max(heap.end + len(data), self._side.keys.size * 3 // 2))):
                    return NAK
            if (pointer := (yield from self._upload(extent, memoryview(data)))) is NAK:
                return NAK
            records.append(pointer)
            extents.append(extent)
        if (yield from self._records.write_range(first, records)) is NAK:
            return NAK
        for register, extent in enumerate(extents, first):
            if heap is not None:
                heap.assign(register, extent)
        self._heap = heap
        return ACK

    def _read_heap(self) -> Generator[None, Any, Heap | None]:
        """Return which extents are in use, or None without write permission."""
        # Connecting the queue pair ends the writes of this process's previous incarnation.
        if not (yield from self._exchange.ready(self._side.line, self._side, "write")):
            return None
        if (records := (yield from self._records.read_range(0, self._layout.registers))) is NAK:
            return None
        pointers = ((register, record) for register, record in enumerate(records) if record and record.startswith(LONG))
        return Heap(self._layout.size, {register: Extent(*_POINTER.unpack(one)[1:3]) for register, one in pointers})

    def grow(self, size: int = 0) -> Generator[None, Any, bool]:
        """Have the agent extend the region to ``size`` bytes or more. Return False without write permission."""
        yield from self._exchange.ask(Grow(self._side.region.name, max(size, self._layout.size + MIN_HEAP_BYTES)))
        return bool(self._side.keys.write)

    def _upload(self, extent: Extent, data: memoryview) -> Generator[None, Any, bytes | Nak]:
        """Write a value to a reserved extent, and return its pointer."""
        exchange, crc, adler = self._exchange, 0, 1
        for offset in range(0, len(data), TRANSFER_BYTES):
            piece = data[offset : offset + TRANSFER_BYTES]
            exchange.bytes[exchange.room : exchange.room + len(piece)] = piece
            crc, adler = zlib.crc32(piece, crc), zlib.adler32(piece, adler)
            if not (yield from self._put(extent.start + offset, len(piece))):
                return NAK
        return _POINTER.pack(LONG, *extent, crc, adler)

    def _put(self, offset: int, length: int) -> Generator[None, Any, bool]:
        """WRITE the staged bytes, and return whether that was permitted. Nothing points there, so a retry is safe."""
        exchange, side = self._exchange, self._side
        parts = [(exchange.local(exchange.room, length), offset)]
        while True:
            try:
                return (
                    yield from exchange.carry_out(side.line, side, "write", lambda key: side.chain(PUT, parts, key))
                ) == DONE
            except OutcomeUnknown:
                pass

    def compare_and_swap(self, register: int, expected: Any, new: Any) -> Any | Pending:
        """Raise UsageError, because the log needs no swaps and this layout has none."""
        raise UsageError(
            f"over verbs, compare-and-swap needs a size limit; set register_bytes for {self._side.region.name!r}"
        )
