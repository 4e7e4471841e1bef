"""The files that hold a durable memory, so that it outlives the process that serves it. This needs no pyverbs.

Each region has one file, named after the memory's prefix and the region's position. Its first page holds the current
permission. The rest holds the region's bytes, in the layout that `layout_of` chooses.
"""

from __future__ import annotations

import mmap
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec

from rayrdma.model.permissions import Permission, static
from rayrdma.model.regions import ENCODE, Region
from rayrdma.transports.shared_space import require_space

from .layout import MAX_PROCESSES, MIN_HEAP_BYTES, Spilled, layout_of

HEADER_BYTES = mmap.ALLOCATIONGRANULARITY
MAX_INITIAL_BYTES = 64 << 20
"""The limit on a new memory's size. All of it is locked in RAM, even the registers that are never written."""
_LENGTH_BYTES = 2
_decode_permission = msgspec.msgpack.Decoder(tuple[list[int], list[int], list[int]]).decode


class RegionFile:
    """The file of one region."""

    def __init__(self, prefix: Path, regions: Sequence[Region], name: str) -> None:
        self.path = prefix.with_name(f"{prefix.name}-{[region.name for region in regions].index(name)}")

    def create(self, permission: Permission, size: int) -> None:
        """Create the file with empty registers, replacing any earlier one."""
        self.path.unlink(missing_ok=True)
        self.path.touch(0o600)
        self.extend(size)
        self.write_permission(permission)

    def extend(self, size: int) -> None:
        """Allocate the file's pages for a region of ``size`` bytes. Raise OSError if they do not fit."""
        with self.path.open("r+b", 0) as file:
            require_space(self.path.parent, HEADER_BYTES + size - os.fstat(file.fileno()).st_size)
            os.posix_fallocate(file.fileno(), 0, HEADER_BYTES + size)

    def truncate(self, size: int) -> None:
        """Undo `extend`."""
        os.truncate(self.path, HEADER_BYTES + size)

    def map(self) -> mmap.mmap:
        """Map the region's bytes."""
        with self.path.open("r+b", 0) as file:
            return mmap.mmap(file.fileno(), 0, offset=HEADER_BYTES)

    def write_permission(self, permission: Permission) -> None:
        """Store the permission. It is one write within a page, so a kill leaves either the old one or the new one."""
        data = ENCODE([sorted(each) for each in (permission.read, permission.write, permission.readwrite)])
        with self.path.open("r+b", 0) as file:
            file.write(len(data).to_bytes(_LENGTH_BYTES) + data)

    def read_permission(self) -> Permission:
        """Return the stored permission."""
        with self.path.open("rb") as file:
            return Permission(*_decode_permission(file.read(int.from_bytes(file.read(_LENGTH_BYTES)))))


def _initial_size(region: Region, n: int) -> int:
    layout = layout_of(region, n)
    # A region with a fixed writer gets its heap when that process connects, which most process ids never do.
    return layout.size + MIN_HEAP_BYTES * (isinstance(layout, Spilled) and region.legal_change is not static)


def why_unsupported(regions: Sequence[Region], n: int) -> str:
    """Return why verbs cannot carry a memory with these regions and ``n`` processes; empty if it can."""
    if n > MAX_PROCESSES:
        return f"verbs supports at most {MAX_PROCESSES} processes, not {n}"
    if (size := sum(_initial_size(region, n) for region in regions if not region.covers)) > MAX_INITIAL_BYTES:
        return f"its registers would lock {size >> 20:,} MB per memory, and the limit is {MAX_INITIAL_BYTES >> 20} MB"
    return ""


def create_memory(prefix: Path, regions: Sequence[Region], n: int) -> None:
    """Create the files of an empty memory."""
    for region in regions:
        if not region.covers:
            RegionFile(prefix, regions, region.name).create(region.permission, _initial_size(region, n))


def peek(prefix: Path, regions: Sequence[Region], n: int, name: str) -> list[Any]:
    """Read a region of short values with the CPU. A register that is being written reads as None."""
    region = next(region for region in regions if region.name == name)
    layout = layout_of(region, n)
    with RegionFile(prefix, regions, name).map() as mapped, memoryview(mapped) as memory:
        values = [layout.look(memory, register) for register in range(region.registers)]
    return [region.value_of(value) if isinstance(value, bytes) else None for value in values]


class WriteWatch:
    """Notices the writes to a spilled region on this node, without the device."""

    def __init__(self, prefix: Path, regions: Sequence[Region], name: str) -> None:
        layout = Spilled(next(region for region in regions if region.name == name))
        words = memoryview(RegionFile(prefix, regions, name).map())[: layout.spare].cast("Q")
        self._headers = words[:: layout.stride // words.itemsize]

    def changes(self) -> int:
        """Return a number that changes with each write, because a record's header numbers the write."""
        return hash(self._headers.tobytes())
