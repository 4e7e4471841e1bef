"""The byte layout of a segment. It is computed from a description that is stored in the segment itself.

A segment consists of a header (magic, layout version, size, crash word, description) and its regions. A region consists
of a header with its latest word, the words of its holders, and their buffers; `kernels.c` explains these. All words are
little-endian and aligned, and the latest word has its own cache line.

A *segment* is the shared-memory file of one memory, and a *word* is a 64-bit integer. A *holder* is anything that owns
a buffer, such as a register or a process, and its word names that buffer. A write exchanges the buffers of the writer
and the register, and the *latest word* identifies the region's most recent write.
"""

from __future__ import annotations

import struct
from collections.abc import Container, Iterable, Iterator
from functools import lru_cache

import msgspec

from rayrdma.model.cached import cached_property
from rayrdma.model.errors import UsageError
from rayrdma.model.permissions import Permission
from rayrdma.model.regions import Region

from . import words

MAGIC = b"rayrdma\n"
VERSION = 2

PREAMBLE = "<8sqqq"  # magic, layout version, size of the segment, size of the description; all in bytes
CRASH_WORD = 64
DESCRIPTION = 128

_CACHE_LINE_BYTES = 64


def buffer_bytes(region: Region) -> int:
    """Return the size of a register's buffer in the segment. Longer values, if allowed, are stored in files."""
    return region.short_bytes or region.register_bytes


def round_up(size: int) -> int:
    """Round a size up to whole cache lines."""
    return -(-size // _CACHE_LINE_BYTES) * _CACHE_LINE_BYTES


@lru_cache(maxsize=4096)
def encode_rights(permission: Permission, processes: int) -> bytes:
    """Encode a permission as one byte of rights per process.

    Raises:
        UsageError: the permission names a nonexistent process.
    """
    rights = bytearray(processes)
    for members, right in (
        (permission.read, words.READ), (permission.write, words.WRITE), (permission.readwrite, words.READ_WRITE),
    ):  # fmt: skip
        for process in members:
            if not 0 <= process < processes:
                raise UsageError(f"{permission!r} names process {process}; there are processes 0 to {processes - 1}")
            rights[process] = right
    return bytes(rights)


@lru_cache(maxsize=4096)
def decode_rights(rights: bytes) -> Permission:
    """Decode the result of `encode_rights` into a permission."""

    def having(right: int) -> list[int]:
        return [process for process, rights_of_it in enumerate(rights) if rights_of_it == right]

    return Permission(having(words.READ), having(words.WRITE), having(words.READ_WRITE))


class RegionLayout(msgspec.Struct, frozen=True, array_like=True, dict=True):
    """The layout of one region of a segment. ``rights`` holds each process's initial rights in a new instance."""

    name: str
    registers: int
    register_bytes: int
    rights: bytes

    @property
    def processes(self) -> int:
        """The number of processes that the region was created for."""
        return len(self.rights)

    @property
    def holders(self) -> int:
        """The number of holders, which is also the number of buffers.

        There is one holder for each register, one for the permission, one for each process, and one for the memory's
        owner.
        """
        return self.registers + 1 + self.processes + 1

    @cached_property
    def buffer_stride(self) -> int:
        return round_up(words.BUFFER_HEADER + max(self.register_bytes, self.processes))

    @cached_property
    def first_buffer(self) -> int:
        return round_up(words.REGION_HEADER + 8 * self.holders)

    @cached_property
    def size(self) -> int:
        return self.first_buffer + self.holders * self.buffer_stride

    def holder(self, number: int) -> int:
        """Return the offset of a holder's word. The registers come first, then the permission, then the processes."""
        return words.REGION_HEADER + 8 * number

    def buffer(self, holder: int) -> int:
        """Return the offset of the buffer that a holder owns initially."""
        return self.first_buffer + holder * self.buffer_stride

    def written_by(self, process: int, registers: range) -> Iterator[tuple[int, int]]:
        """Yield (offset, length) of the areas that a process writes: some registers' buffers and its own buffer."""
        if registers:
            yield self.buffer(registers.start), len(registers) * self.buffer_stride
        yield self.buffer(self.registers + 1 + process), self.buffer_stride

    def initial_contents(self, offset: int, instance: int) -> Iterator[tuple[int, bytes]]:
        """Yield (offset, bytes) for the non-zero initial contents of a new region at ``offset`` in its segment."""
        fields = {
            words.REGISTERS: self.registers,
            words.PERMISSION: self.holder(self.registers),
            words.FIRST_PROCESS: self.holder(self.registers + 1),
            words.FIRST_BUFFER: self.first_buffer,
            words.BUFFER_STRIDE: self.buffer_stride,
            words.CRASH_WORD: CRASH_WORD - offset,
        }
        for field, value in fields.items():
            yield offset + field, struct.pack("<q", value)
        yield offset + words.REGION_HEADER, struct.pack(f"<{self.holders}q", *range(self.holders))
        permission = offset + self.buffer(self.registers)
        yield permission, struct.pack("<qq", self.processes, ~instance)
        yield permission + words.BUFFER_HEADER, self.rights


class SegmentLayout:
    """The regions of a segment and their offsets.

    Raises:
        UsageError: there is no process, two regions have the same name, or a region needs more buffers than a word can
            index.
    """

    def __init__(self, process_count: int, regions: Iterable[RegionLayout]) -> None:
        if process_count < 1:
            raise UsageError(f"a shared-memory segment serves at least one process, not {process_count}")
        self.process_count = process_count
        self.regions: dict[str, RegionLayout] = {}
        self.offsets: dict[str, int] = {}
        for region in regions:
            if region.name in self.regions:
                raise UsageError(f"two regions of one memory are called {region.name!r}; give each its own name")
            if region.holders > words.BUFFER_MASK:
                raise UsageError(
                    f"region {region.name!r} has {region.registers} registers; over shm there is room for "
                    f"{words.BUFFER_MASK}, less one for each process"
                )
            self.regions[region.name] = region
        self.description = msgspec.msgpack.encode((process_count, tuple(self.regions.values())))
        self.size = round_up(DESCRIPTION + len(self.description))
        for region in self.regions.values():
            self.offsets[region.name] = self.size
            self.size += region.size

    def pieces(self, later: Container[str]) -> Iterator[tuple[int, int]]:
        """Yield (offset, length) of the areas to allocate when the segment is created.

        Args:
            later: the names of the regions whose value buffers are omitted, because they are allocated on demand.
        """
        yield 0, min(self.offsets.values(), default=self.size)
        for name, region in self.regions.items():
            start = self.offsets[name]
            if name in later:
                yield start, region.first_buffer
                yield start + region.buffer(region.registers), region.buffer_stride
            else:
                yield start, region.size

    @classmethod
    def of(cls, process_count: int, regions: Iterable[Region]) -> SegmentLayout:
        """Return the layout of a segment that holds the given regions of the model."""
        return cls(
            process_count,
            (
                RegionLayout(
                    region.name,
                    region.registers,
                    buffer_bytes(region),
                    encode_rights(region.permission, process_count),
                )
                for region in regions
            ),
        )

    @classmethod
    def from_description(cls, description: bytes) -> SegmentLayout:
        """Return the layout that the description in a segment's header specifies.

        Raises:
            msgspec.DecodeError: the bytes are not a valid description.
        """
        return cls(*msgspec.msgpack.decode(description, type=tuple[int, tuple[RegionLayout, ...]]))
