"""The layout of a region's registers in the memory that an RDMA device reads and writes. No I/O.

A device moves bytes, not registers. It guarantees no order among the bytes of a READ, or of a concurrent WRITE. Only
the *operations* of one queue pair are ordered, so that a READ or an atomic after a WRITE sees what that wrote (IBTA
1.4, 9.5 and 10.8.3.3). Only atomic operations are atomic, and only with respect to other operations of the same device.
Every register therefore carries checksums that show whether it is torn.

A process reads and writes through different queue pairs, so it orders the two itself: it posts an operation only after
the previous one has completed. A READ then finds the write, because no registration asks for relaxed ordering.

There are three layouts:

* *In place*, if permissions allow at most one writer at a time. A register is a record with its length and two
  checksums, written by one WRITE that fits in one packet. A dying writer either sends the packet or does not, and no
  other process writes meanwhile.
* *Committed*, if several processes may write, or if a record needs more than one packet. Each process has two private
  slots per register, and the register's *word* says which slot is valid. A writer fills its idle slot and then swaps
  the word; the queue pair preserves this order. A process that dies in between leaves the register unchanged, and no
  process waits for another. Values of up to five bytes are stored in the word itself.
* *Spilled*, for the values of any size that a replicated actor's log and snapshots hold. The registers are in place,
  and a long value is in a heap behind them. See `spilled`.
"""

from __future__ import annotations

import binascii
import struct
import zlib
from enum import Enum
from functools import lru_cache
from typing import Final, Literal

from rayrdma.model.permissions import exclusive_write_to_caller, static
from rayrdma.model.regions import UNLIMITED_BYTES, Region


class _Torn(Enum):
    TORN = "torn"


TORN: Final = _Torn.TORN
"""Marks bytes that fail their checksum, because a write is in progress or because they are garbage."""
Torn = Literal[_Torn.TORN]

PACKET_BYTES = 1024
"""The payload size in bytes that every supported port can send in a single packet."""
TRANSFER_BYTES = 1 << 20
"""The largest part of a long value that one work request moves."""
MIN_HEAP_BYTES = 1 << 19
MAX_PROCESSES = 256
"""The limit on a memory's processes, because a word has one byte for a process id."""
_HEADER = struct.Struct("<QII")
WORD_BYTES = 8
INLINE_BYTES = 5
_INLINE, _SLOT = 0x80, 0x40
_sum, _other_sum, _check = zlib.crc32, zlib.adler32, binascii.crc_hqx


def _round_up_to_word(size: int) -> int:
    """Round a size up to a multiple of 8."""
    return -(-size // 8) * 8


class InPlace:
    """The layout with one record per register: a 16-byte header and the value. The header numbers each write.

    Attributes:
        size: the region's size in bytes. Its last eight bytes are a spare word, which a process writes only to test
            whether it has write permission.
        stride: the distance in bytes from one record to the next.
    """

    header = _HEADER.size

    def __init__(self, region: Region, limit: int = 0) -> None:
        self.registers = region.registers
        self.limit = limit or region.register_bytes
        self.stride = self.header + _round_up_to_word(self.limit)
        self.spare = self.registers * self.stride
        self.size = self.spare + WORD_BYTES

    def offset(self, register: int) -> int:
        """Return the offset of a register's record."""
        return register * self.stride

    @staticmethod
    @lru_cache(maxsize=8)  # the same value is usually written to all memories
    def record(data: bytes, number: int) -> bytes:
        """Encode a value as a record. ``number`` is a 32-bit number that distinguishes this write from others."""
        return _HEADER.pack(number << 32 | len(data) + 1, _sum(data), _other_sum(data)) + data

    def value(self, record: bytes) -> bytes | Torn | None:
        """Decode a record. Return None if the register was never written, and TORN if the checksums do not match."""
        length, one, other = _HEADER.unpack_from(record)
        if not length and not one and not other:
            return None
        length &= 0xFFFF_FFFF
        if not 0 < length <= self.limit + 1:
            return TORN
        data = record[self.header : self.header + length - 1]
        return data if _sum(data) == one and _other_sum(data) == other else TORN

    def look(self, memory: memoryview, register: int) -> bytes | Torn | None:
        """Read a register from local memory, as the memory's agent does. Return its value, None or TORN."""
        start = self.offset(register)
        return self.value(bytes(memory[start : start + self.stride]))

    def written(self, memory: memoryview, register: int) -> bytes | None:
        """Return a register's record, including the header, or None if it is empty or torn."""
        start, value = self.offset(register), self.look(memory, register)
        return bytes(memory[start : start + self.header + len(value)]) if isinstance(value, bytes) else None

    def clear(self, memory: memoryview, register: int) -> None:
        """Reset a register to the never-written state."""
        start = self.offset(register)
        memory[start : start + self.header] = bytes(self.header)


class Spilled(InPlace):
    """The records of a region with values of any size. The heap begins at ``size``, and ends where the region does."""

    def __init__(self, region: Region) -> None:
        super().__init__(region, min(max(region.short_bytes, 64), PACKET_BYTES - self.header))


def _sums(word: int, data: bytes) -> tuple[int, int]:
    """Return the two checksums of a value in a slot.

    They are seeded with the word that points to the slot, so a reader with an outdated word detects that the slot has
    been refilled.
    """
    return _sum(data, word & 0xFFFF_FFFF), _other_sum(data, word >> 32)


class Committed:
    """The layout with one word per register, and two slots for each process and register.

    Attributes:
        size: the region's size in bytes.
        stride: the distance in bytes from one slot to the next.
    """

    header = _HEADER.size

    def __init__(self, region: Region, n: int) -> None:
        self.registers = region.registers
        self.limit = region.register_bytes
        self.stride = self.header + _round_up_to_word(self.limit)
        self._n = n
        self._slots = _round_up_to_word(self.registers * WORD_BYTES)
        self.size = self._slots + self.registers * n * 2 * self.stride

    @staticmethod
    def offset(register: int) -> int:
        """Return the offset of a register's word."""
        return register * WORD_BYTES

    def slot(self, register: int, process: int, which: int) -> int:
        """Return the offset of slot ``which`` (0 or 1) of a process for a register."""
        return self._slots + ((register * self._n + process) * 2 + which) * self.stride

    def slot_of(self, register: int, word: int) -> int | None:
        """Return the offset of the slot that a word points to, or None if the word is not a valid slot pointer."""
        kind, process = word & 0xFF, word >> 8 & 0xFF
        points = kind & ~1 == _SLOT and process < self._n and whole_word(word)
        return self.slot(register, process, kind & 1) if points else None

    def slots(self, memory: memoryview, process: int) -> dict[int, int]:
        """Map each register whose word points to one of this process's two slots to that slot's index."""
        found = {}
        for register in range(self.registers):
            kind, owner = memory[self.offset(register)], memory[self.offset(register) + 1]
            if kind & ~1 == _SLOT and owner == process:
                found[register] = kind & 1
        return found

    @staticmethod
    def heading(word: int, data: bytes) -> bytes:
        """Return the header that precedes a value in a slot. Its checksums match only ``word``."""
        return _HEADER.pack(len(data) + 1, *_sums(word, data))

    def slot_value(self, slot: bytes, word: int) -> bytes | Torn:
        """Decode the slot that ``word`` points to. Return TORN if its checksums do not match the word."""
        length, one, other = _HEADER.unpack_from(slot)
        if not 0 < length <= self.limit + 1:
            return TORN
        data = slot[self.header : self.header + length - 1]
        return data if _sums(word, data) == (one, other) else TORN

    def look(self, memory: memoryview, register: int) -> bytes | Torn | None:
        """Read a register from local memory, as the memory's agent does. Return its value, None or TORN."""
        start = self.offset(register)
        word = int.from_bytes(memory[start : start + WORD_BYTES], "little")
        where = self.slot_of(register, word)
        return (
            inline_value(word) if where is None else self.slot_value(bytes(memory[where : where + self.stride]), word)
        )

    def clear(self, memory: memoryview, register: int) -> None:
        """Reset a register to the never-written state."""
        start = self.offset(register)
        memory[start : start + WORD_BYTES] = bytes(WORD_BYTES)


@lru_cache(maxsize=4096)
def inline_word(data: bytes) -> int:
    """Encode a value of at most five bytes as a word: a length byte, the value, and a two-byte checksum."""
    body = bytes((_INLINE | len(data),)) + data.ljust(INLINE_BYTES, b"\0")
    return int.from_bytes(body, "little") | _check(body, 0) << 48


def slot_word(process: int, which: int, nonce: int) -> int:
    """Return the word that points to a slot. Each value that is written to the slot gets a new 32-bit nonce."""
    body = bytes((_SLOT | which, process)) + nonce.to_bytes(4, "little")
    return int.from_bytes(body, "little") | _check(body, 0) << 48


def whole_word(word: int) -> bool:
    """Return whether a word is intact: it is zero, or its checksum matches."""
    return not word or _check((word & 0xFFFF_FFFF_FFFF).to_bytes(6, "little"), 0) == word >> 48


@lru_cache(maxsize=4096)
def inline_value(word: int) -> bytes | Torn | None:
    """Return the value that is stored in a word: None if it was never written, and TORN if it holds no inline value."""
    if not word:
        return None
    kind = word & 0xFF
    length = kind & 0x3F
    if not kind & _INLINE or length > INLINE_BYTES or not whole_word(word):
        return TORN
    return word.to_bytes(8, "little")[1 : 1 + length]


def layout_of(region: Region, n: int) -> InPlace | Committed:
    """Choose the layout for a region of a memory that serves ``n`` processes."""
    is_unlimited = region.register_bytes == UNLIMITED_BYTES and len(region.permission.readers) == n
    if is_unlimited and region.one_writer and region.legal_change in (static, exclusive_write_to_caller):
        return Spilled(region)
    in_place = region.one_writer and InPlace.header + region.register_bytes <= PACKET_BYTES
    return InPlace(region) if in_place else Committed(region, n)
