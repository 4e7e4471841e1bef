"""A segment: one memory of the model, as a file on a RAM-backed file system that every process of a host maps.

A memory consists of *regions*, which are groups of registers with one access permission. An *instance* is one run of a
protocol. Instances are numbered, and successive ones reuse the same segment.
"""

from __future__ import annotations

import ctypes
import errno
import mmap
import os
import struct
from collections.abc import Container, Sequence
from contextlib import suppress
from pathlib import Path
from types import TracebackType

import msgspec

from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.model.regions import Region
from rayrdma.transports.ownership import UntrustedPath, open_trusted
from rayrdma.transports.shared_space import REMEDY, require_space, space_in

from . import compiled
from .context import new_context, read_permission
from .layout import CRASH_WORD, DESCRIPTION, MAGIC, PREAMBLE, VERSION, SegmentLayout

NO_SPACE_ERRORS = (errno.ENOSPC, errno.ENOMEM, errno.EDQUOT, errno.EFBIG)
REGISTERS_PER_CLAIM = 32
POPULATE = 22
"""MADV_POPULATE_READ (Linux 5.14 and later). It maps pages in advance, so that operations cause no page faults."""


class NoRoom(EnvironmentProblem):
    """The file system does not have enough space for a segment.

    Attributes:
        host: the name of the host.
        lack: the part of the message that says how much space is needed and how to get it.
    """

    def __init__(self, directory: Path, needed: int, memories: int = 1) -> None:
        self.host = os.uname().nodename
        needs = "a memory needs" if memories == 1 else f"{memories:,} memories need"
        self.lack = f"{needs} {needed} bytes in {directory}, where {space_in(directory).free} are free; {REMEDY}"
        super().__init__(f"{self.lack}, or lower register_bytes or n")


class BadSegment(EnvironmentProblem):
    """A file is not a segment that this version of rayrdma can use."""


class Segment:
    """One memory, mapped into this process. Use `create` or `attach` to get one.

    The mapping stays valid until the segment is closed *and* the last endpoint that uses it is gone.

    Attributes:
        path: the segment's file.
        process_count: the number of processes that may access the memory. They are numbered from 0.
        regions: the layout of each region, by name.
    """

    def __init__(self, path: Path, memory: mmap.mmap, layout: SegmentLayout, start: int = 0) -> None:
        self.path = path
        self.process_count = layout.process_count
        self.regions = layout.regions
        self._offsets = layout.offsets
        self._claimed: dict[str, set[int]] = {}
        self._memory: mmap.mmap | None = memory
        self._export: ctypes.Array[ctypes.c_char] | None = (ctypes.c_char * layout.size).from_buffer(memory, start)

    @classmethod
    def create(
        cls,
        path: str | Path,
        process_count: int,
        regions: Sequence[Region],
        instance: int = 0,
        later: Container[str] = (),
    ) -> Segment:
        """Create a memory with empty registers that accepts operations of ``instance`` (0 or higher).

        Args:
            later: the names of regions whose registers are not allocated until a process calls `claim`.

        Raises:
            NoRoom: the file system does not have enough space. No file is left behind.
            UsageError: the file already exists, or the process count or the regions are invalid.
        """
        path = Path(path)
        regions = [region for region in regions if not region.covers]  # a view of other regions has no registers
        layout = SegmentLayout.of(process_count, regions)
        memory = allocate_file(path, layout.size, list(layout.pieces(later)))
        initialize(memory, layout, instance)
        return cls(path, memory, layout)

    @classmethod
    def attach(cls, path: str | Path) -> Segment:
        """Map an existing memory.

        Raises:
            BadSegment: the file is missing, belongs to another user, or is not a complete segment of this version.
        """
        path = Path(path)
        memory = map_file(path)
        size = len(memory)
        magic, version, whole, described = struct.unpack_from(PREAMBLE, memory)
        if magic != MAGIC:
            raise BadSegment(f"{path} is not a memory of rayrdma, or its creator did not finish it")
        if version != VERSION:
            raise BadSegment(f"{path} has layout version {version}, this is {VERSION}; run one version of rayrdma")
        try:
            layout = SegmentLayout.from_description(memory[DESCRIPTION : DESCRIPTION + described])
        except (msgspec.DecodeError, UsageError) as error:
            raise BadSegment(f"{path} has a damaged description: {error}") from None
        if not size == whole == layout.size:
            raise BadSegment(f"{path} has {size} bytes where its header promises {layout.size}: it was truncated")
        return cls(path, memory, layout)

    @property
    def mapping(self) -> ctypes.Array[ctypes.c_char]:
        """The mapped bytes. Code that keeps an address into them must also keep a reference to this object.

        Raises:
            UsageError: the segment is closed.
        """
        if self._export is None:
            raise UsageError(f"the memory {self.path} is closed; attach it again")
        return self._export

    def address(self, region: str) -> int:
        """Return the address of a region in this process."""
        return ctypes.addressof(self.mapping) + self._offsets[region]

    def claim(self, region: str, process: int, registers: range | None = None) -> None:
        """Allocate the pages that a process writes in a region, if necessary, and map them in advance.

        Args:
            registers: the registers that the process will write; all by default.
        Raises:
            NoRoom: the file system does not have enough space.
        """
        layout, start = self.regions[region], self._offsets[region]
        registers = range(layout.registers) if registers is None else registers
        areas = [*layout.written_by(process, registers)]
        needed = sum(length for _, length in areas)
        descriptor = open_trusted(self.path, os.O_RDWR)
        try:
            require_space(self.path.parent, needed)
            for offset, length in areas:
                os.posix_fallocate(descriptor, start + offset, length)
                if self._memory is not None:
                    first = (start + offset) // mmap.PAGESIZE * mmap.PAGESIZE
                    with suppress(OSError):  # kernels before 5.14 lack this advice
                        self._memory.madvise(POPULATE, first, start + offset + length - first)
        except OSError as error:
            if error.errno in NO_SPACE_ERRORS:
                raise NoRoom(self.path.parent, needed) from None
            raise
        finally:
            os.close(descriptor)
        self._claimed.setdefault(region, set()).update(registers)

    def claim_on_demand(self, region: str, process: int, register: int) -> None:
        """Claim a register and its neighbors, if this process has claimed only a part of the region."""
        if (claimed := self._claimed.get(region)) is not None and register not in claimed:
            stop = min(register + REGISTERS_PER_CLAIM, self.regions[region].registers)
            self.claim(region, process, range(register, stop))

    def crash(self, instance: int) -> None:
        """Crash this memory: from now on, operations of ``instance`` and earlier instances get no response."""
        compiled.crash(ctypes.addressof(self.mapping) + CRASH_WORD, instance)

    def reset(self, instance: int) -> None:
        """Open a new instance, with the initial permissions and empty registers. Only the memory's owner may call this.

        No operation of an earlier instance takes effect after this returns. If the caller is killed halfway, the call
        can be repeated.

        Raises:
            UsageError: ``instance`` is not higher than the current instance.
        """
        openings = [InstanceSwitch(self, name, instance) for name in self.regions]
        present = min((opening.present() for opening in openings), default=instance - 1)
        if present >= instance:
            raise UsageError(f"the memory {self.path} is at instance {present}; the next one needs a higher number")
        for opening in openings:
            opening.run()

    def close(self) -> None:
        """Release the mapping. It is unmapped as soon as no endpoint uses it."""
        self._export = self._memory = None

    def unlink(self) -> None:
        """Remove the file. Processes that have it mapped can keep using it."""
        self.path.unlink(missing_ok=True)

    def __enter__(self) -> Segment:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


def allocate_file(path: Path, size: int, pieces: Sequence[tuple[int, int]], memories: int = 1) -> mmap.mmap:
    """Create a private file of zeros, allocate the (offset, length) ``pieces`` of it, and map it.

    Args:
        memories: how many memories it is for, which an error mentions.
    Raises:
        NoRoom: the file system does not have enough space. No file is left behind.
        UsageError: the file already exists.
    """
    needed = sum(length for _, length in pieces)
    if space_in(path.parent).free < needed:
        raise NoRoom(path.parent, needed, memories)
    try:
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    except FileExistsError:
        raise UsageError(f"{path} already exists; a new memory needs its own path") from None
    try:
        # Allocate the pages now, so that a full file system raises an error here and never a SIGBUS in an operation.
        require_space(path.parent, needed)
        os.truncate(descriptor, size)
        for piece in pieces:
            os.posix_fallocate(descriptor, *piece)
        return mmap.mmap(descriptor, size)
    except BaseException as error:
        os.unlink(path)
        if isinstance(error, OSError) and error.errno in NO_SPACE_ERRORS:
            raise NoRoom(path.parent, needed, memories) from None
        raise
    finally:
        os.close(descriptor)


def initialize(memory: mmap.mmap, layout: SegmentLayout, instance: int, start: int = 0) -> None:
    """Write an empty segment into the zeros at offset ``start``."""
    preamble = struct.pack(PREAMBLE, MAGIC, VERSION, layout.size, len(layout.description))
    contents = [(CRASH_WORD, struct.pack("<q", -1)), (DESCRIPTION, layout.description)]
    for name, region in layout.regions.items():
        contents += region.initial_contents(layout.offsets[name], instance)
    # Write the magic last, so that a file whose creator was killed halfway is not taken for a segment.
    for where, what in *contents, (len(MAGIC), preamble[len(MAGIC) :]), (0, MAGIC):
        memory[start + where : start + where + len(what)] = what


def map_file(path: Path) -> mmap.mmap:
    """Map a file that `allocate_file` has created.

    Raises:
        BadSegment: the file is missing, belongs to another user, or is shorter than a segment's header.
    """
    try:
        descriptor = open_trusted(path, os.O_RDWR)
    except UntrustedPath as error:
        raise BadSegment(str(error)) from None
    except OSError as error:
        raise BadSegment(f"{path} cannot be opened as a memory: {error.strerror}; has its run ended?") from None
    try:
        size = os.fstat(descriptor).st_size
        if size < DESCRIPTION:
            raise BadSegment(f"{path} is not a memory of rayrdma: {size} bytes are less than its header")
        # Prefault the file only if it is fully allocated. Prefaulting a sparse file would allocate the regions that no
        # process has claimed yet.
        whole = os.fstat(descriptor).st_blocks * 512 >= size
        return mmap.mmap(descriptor, size, flags=mmap.MAP_SHARED | (mmap.MAP_POPULATE if whole else 0))
    finally:
        os.close(descriptor)


class InstanceSwitch:
    """The switch of one region to a new instance, which the memory's owner performs."""

    def __init__(self, segment: Segment, region: str, instance: int) -> None:
        layout = segment.regions[region]
        self.instance = instance
        self.context = new_context([segment.address(region)], layout, segment.process_count, instance)
        self._rights = layout.rights

    def present(self) -> int:
        """Return the instance whose operations the region currently accepts."""
        return read_permission(self.context).instance

    def run(self) -> None:
        """Switch the region to the new instance, unless it has already been switched."""
        while (old := read_permission(self.context)).instance < self.instance:
            compiled.change_permission(self.context, old.word, self._rights)
