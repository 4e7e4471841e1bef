"""The shared-memory segments that hold a log on this node, and the log's layout across nodes.

Each local memory has two segments: ``memory-N`` for the log and the snapshots, and ``pulse-N`` for heartbeats. A log
lives on one *memory set* at a time, and moves to a new set when a node is lost or drained. The memories of a set have
consecutive numbers, and a later set has higher numbers than an earlier one.

If a set uses verbs, the registers are in files that only the device writes, ``verbs-log-N-*`` and ``verbs-pulse-N-*``.
The segments then remain empty, and show which memories are local.
"""

from __future__ import annotations

import contextlib
import struct
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import TypeAlias

import msgspec

from rayrdma.framework.core.consensus.entries import LOG, LogShape, MemorySet, snapshot_region
from rayrdma.framework.node.errors import DirectoryGone
from rayrdma.framework.node.heartbeats import heartbeat_region
from rayrdma.framework.node.metadata import write_metadata
from rayrdma.framework.node.transport import SHM, TCP, VERBS
from rayrdma.model.cached import cached_property
from rayrdma.model.regions import Record, Region
from rayrdma.transports.blob_files import BlobFiles
from rayrdma.transports.ownership import check_directory, read_private
from rayrdma.transports.shm import BadSegment, Segment
from rayrdma.transports.shm.layout import CRASH_WORD
from rayrdma.transports.verbs.files import create_memory
from rayrdma.version import FORMAT

SHAPE_FILE = "shape"
"""The file that holds the log's dimensions and its maximum number of processes. It is the first file in a directory."""
ACTIVE_SET_FILE = f"present-{FORMAT}"
"""The file that names the active memory set. A process with another `FORMAT` version does not find this file, so it
queries a gateway, where the version mismatch is reported."""
VERBS_LOG, VERBS_HEARTBEATS = "log-", "pulse-"
"""What precedes a memory's number in the names under which a `VerbsServer` serves its log and its heartbeats."""


class MachineShare(Record, frozen=True):
    """The part of a log that one node hosts: some memories and a range of process ids.

    Attributes:
        machine: Ray's id of the node.
        host: the number of the Ray actor that serves the memories on that node.
        memories: the numbers of the memories on that node.
        ids: the process ids reserved for that node, as the start and the exclusive end of a range.
        address: the TCP address at which other nodes reach these memories and processes; empty for a single-node log.
        verbs_server: the address of the node's `VerbsServer`; empty unless the memory set uses verbs.
        transport_reason: why the memory set uses verbs or does not; empty for a single-node log.
    """

    machine: str
    host: int
    memories: tuple[int, ...]
    ids: tuple[int, int]
    address: str
    verbs_server: str = ""
    transport_reason: str = ""


MachineShares: TypeAlias = tuple[MachineShare, ...]
_decode_shape = msgspec.msgpack.Decoder(tuple[LogShape, int]).decode
_decode_shares = msgspec.msgpack.Decoder(MachineShares).decode
_decode_memory_set = msgspec.msgpack.Decoder(MemorySet).decode


def pin_owner(memory: int, region: str) -> str:
    """Return the name under which `BlobFiles` keeps the blobs that a region of a memory names."""
    return f"memory-{memory}-{region}"


class Segments:
    """The local memories of one log, and the files that record which node hosts which memory.

    The log's dimensions, the active memory set and its shares are cached when they are first read.
    `LogDirectory.reload` returns a view with empty caches. Reading them raises `DirectoryGone` if the directory was
    removed before that.

    Args:
        path: the log's shared-memory directory.
    """

    def __init__(self, path: Path) -> None:
        self._path = path

    def write_shape(self, shape: LogShape, max_processes: int) -> None:
        """Record the log's dimensions and its maximum number of processes, which determine the size of a segment."""
        write_metadata(self._path / SHAPE_FILE, (shape, max_processes))

    def _read(self, name: str) -> bytes:
        try:
            return read_private(self._path / name)
        except FileNotFoundError:
            raise DirectoryGone from None

    @cached_property
    def _dimensions(self) -> tuple[LogShape, int]:
        return _decode_shape(self._read(SHAPE_FILE))

    @property
    def shape(self) -> LogShape:
        """The dimensions of the log."""
        return self._dimensions[0]

    @property
    def max_processes(self) -> int:
        """The maximum number of processes that the log can have at a time, on all nodes together."""
        return self._dimensions[1]

    def activate(self, memories: MemorySet) -> None:
        """Record the memory set that the log lives on from now on. No replica can start before the first call."""
        write_metadata(self._path / ACTIVE_SET_FILE, memories)

    @property
    def has_active_set(self) -> bool:
        """Whether any memory set has been activated in this directory."""
        check_directory(self._path)
        return (self._path / ACTIVE_SET_FILE).exists()

    @cached_property
    def active_set(self) -> MemorySet:
        """The memory set that the log lives on."""
        return _decode_memory_set(self._read(ACTIVE_SET_FILE))

    @cached_property
    def shares(self) -> MachineShares:
        """The placement of the active memory set: one share for each node."""
        return _decode_shares(self._read(f"shares-{self.active_set.memories[0]}"))

    @cached_property
    def single_node(self) -> bool:
        """Whether the entire log is in this node's shared memory, and has never moved."""
        return len(self.shares) == 1 and self.active_set.base == 0 and not self.shares[0].address

    @property
    def transport(self) -> str:
        """How replicas reach the memories of the active set that are not in their own node's shared memory."""
        return VERBS if self.shares[0].verbs_server else SHM if len(self.shares) == 1 else TCP

    def read_shares(self, first: int) -> MachineShares | None:
        """Return the placement of the memory set that starts with memory ``first``, or None if none was recorded."""
        try:
            return _decode_shares(read_private(self._path / f"shares-{first}"))
        except FileNotFoundError:
            return None

    def write_shares(self, first: int, shares: MachineShares) -> None:
        """Record the placement of the memory set that starts with memory ``first``."""
        write_metadata(self._path / f"shares-{first}", shares)

    def discard_shares_after(self, first: int) -> None:
        """Delete the recorded placements of all memory sets that start after memory ``first``."""
        for path in self._path.glob("shares-*"):
            if int(path.name.partition("-")[2]) > first:
                path.unlink()

    def create(self, memories: Iterable[int], extra_regions: Sequence[Region], for_verbs: bool = False) -> None:
        """Create the given memories, empty, with the log's regions and ``extra_regions``."""
        n = self.max_processes
        regions = [*self.shape.regions(n), *extra_regions]
        snapshots = {snapshot_region(process) for process in range(n)}
        for memory in memories:
            for path in (self._memory_path(memory), self._heartbeat_path(memory)):
                path.unlink(missing_ok=True)  # a process that was killed in this method may have left the file behind
            self._remove_verbs_files(memory)
            if for_verbs:
                create_memory(self.verbs_prefix(f"{VERBS_LOG}{memory}"), regions, n)
                create_memory(self.verbs_prefix(f"{VERBS_HEARTBEATS}{memory}"), [heartbeat_region(n)], n)
                Segment.create(self._memory_path(memory), n, [heartbeat_region(n)]).close()
            else:
                Segment.create(self._memory_path(memory), n, regions, later=snapshots).close()
            Segment.create(self._heartbeat_path(memory), n, [heartbeat_region(n)]).close()

    def verbs_prefix(self, name: str) -> Path:
        """Return the prefix of the files of what a `VerbsServer` serves under this name."""
        return self._path / f"verbs-{name}"

    def uses_verbs(self, memory: int) -> bool:
        """Return whether a local memory is written only through the RDMA device."""
        return self.verbs_prefix(f"{VERBS_HEARTBEATS}{memory}-0").exists()

    def _remove_verbs_files(self, memory: int) -> None:
        for name in VERBS_LOG, VERBS_HEARTBEATS:
            for path in self._path.glob(f"verbs-{name}{memory}-*"):
                path.unlink(missing_ok=True)

    def local(self, memories: Iterable[int]) -> list[int]:
        """Return those of the given memories that exist on this node."""
        return [memory for memory in memories if self._memory_path(memory).exists()]

    def attach(self, memory: int, process: int | None = None) -> Segment:
        """Map a local memory. If ``process`` is given, also reserve the space for that process's writes.

        Raises:
            NoRoom: shared memory has too little free space for the reservation.
            BadSegment: the memory no longer exists.
        """
        segment = Segment.attach(self._memory_path(memory))
        if process is not None:
            segment.claim(LOG, process)
            segment.claim(snapshot_region(process), process, range(0))  # the rest is claimed when it is written
        return segment

    def attach_heartbeats(self, memory: int) -> Segment:
        """Map the segment of a local memory in which processes publish their heartbeats."""
        return Segment.attach(self._heartbeat_path(memory))

    def remove_obsolete(self) -> list[int]:
        """Delete the local memories of sets that precede the active one, and return their numbers."""
        return self._remove(lambda memory: memory < self.active_set.memories[0])

    def remove_all(self) -> None:
        """Delete every local memory."""
        self._remove(lambda memory: True)

    def _remove(self, is_selected: Callable[[int], bool]) -> list[int]:
        paths = {int(path.name.partition("-")[2]): path for path in self._path.glob("memory-*")}
        selected = [memory for memory in paths if is_selected(memory)]
        for memory in selected:
            Segment.attach(paths[memory]).crash(0)
            paths[memory].unlink()
            self._heartbeat_path(memory).unlink()
            self._remove_verbs_files(memory)
            for value in self._path.glob(f"value-{paths[memory].name}-*"):
                value.unlink(missing_ok=True)
            BlobFiles(self._path).unpin_all(pin_owner(memory, ""))
        return selected

    def crash(self, memory: int) -> None:
        """Mark a local memory as crashed for good. Its file stays, so nothing recreates it."""
        self.attach(memory).crash(0)

    def crashed(self) -> list[int]:
        """Return the local memories of the active set that have crashed."""
        # The word holds the last instance that gets no response, and a log has only the instance 0.
        return [
            memory
            for memory in self.local(self.active_set.memories)
            if struct.unpack_from("<q", self.attach(memory).mapping, CRASH_WORD)[0] >= 0
        ]

    def crash_all(self) -> None:
        """Mark every local memory as crashed, so that it stops responding to processes that have already mapped it."""
        for path in self._path.glob("memory-*"):
            with contextlib.suppress(BadSegment):  # another process is removing the directory at the same time
                Segment.attach(path).crash(0)

    def _memory_path(self, memory: int) -> Path:
        return self._path / f"memory-{memory}"

    def _heartbeat_path(self, memory: int) -> Path:
        return self._path / f"pulse-{memory}"
