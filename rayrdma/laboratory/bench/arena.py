"""Benchmark fixtures: a consensus process without peers, and the memories on which it decides.

A *memory* is a set of registers that protocol processes read and write; here each is a file in /dev/shm (the "shm"
transport). An *instance* is one numbered run of a protocol, which ends in one decision.
"""

from __future__ import annotations

import contextlib
import mmap
import os
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from rayrdma.model.operations import READ, WRITE
from rayrdma.model.permissions import everyone
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Record, Region
from rayrdma.model.signatures import Identity, Signer, Verifier
from rayrdma.protocols.protected_memory_paxos import SLOTS, ProtectedMemoryPaxos
from rayrdma.system.process.live_process import CrashCountdown, LiveProcess, WriteAll, kill_this_process
from rayrdma.transports import SHARED_MEMORY
from rayrdma.transports.connection import Connection
from rayrdma.transports.direct import Direct, Plain

MEMORIES = 3
PAYLOAD = b"x" * 64
BURSTS = 300
MEMORY_SETS = 16
DECISION_ROW_NAME = f"Protected Memory Paxos decision, {MEMORIES} shm memories"


class NoPeers:
    """A stub for the inbox, outbox and failure detector of a process that has no peers."""

    leader = 0

    def trusted(self) -> int:
        """Return the number of processes that are believed to be alive, which is only this one."""
        return 1

    def start(self, instance: int) -> None:
        """Do nothing, because there are no messages to discard when an instance starts."""

    def send(self, to: int, instance: int, depth: int, message: Record) -> None:
        """Discard the message, because there is no receiver."""

    def receive(self) -> None:
        """Return None, because no message ever arrives."""


def lone_process(
    n: int,
    regions: Sequence[Region],
    connections: Sequence[Connection],
    fans: Mapping[str, WriteAll],
    identity: Identity,
    instance: int = 0,
    protocol: type[Protocol] = ProtectedMemoryPaxos,
) -> LiveProcess:
    """Return process 0 of ``n``, with stubs in place of its peers, ready to run one protocol instance."""
    alone: Any = NoPeers()
    return LiveProcess(
        0, n, {region.name: region for region in regions}, connections, "bench", instance=instance, epoch_ns=0,
        protocol=protocol, inbox=alone, outbox=alone, omega=alone, fans=fans,
        clockwork=CrashCountdown(None, kill_this_process), identity=identity, trace=False,
    )  # fmt: skip


class ShmFixture:
    """The fixture of the shm benchmarks.

    It holds `MEMORY_SETS` sets of three memories to decide on, one more memory for single reads and writes, and three
    raw memory mappings as the baseline.
    """

    def __init__(self, directory: str, protocol: type[Protocol] = ProtectedMemoryPaxos, written: str = SLOTS) -> None:
        from rayrdma.transports.shm import Segment, ShmConnection, ShmFan

        self._n = 3
        self._protocol = protocol
        self._regions = protocol.regions(self._n)
        self._written = next(region for region in self._regions if region.name == written)
        self.signer = Signer(0)
        self.identity = Identity(self.signer, Verifier({0: self.signer.public}))
        self._sets = []
        for number in range(MEMORY_SETS):
            segments = [
                Segment.create(f"{directory}/memory-{number}-{i}", self._n, self._regions) for i in range(MEMORIES)
            ]
            connections = [ShmConnection(segment, self._regions, 0, 0) for segment in segments]
            self._sets.append((segments, connections, ShmFan(segments, self._written, 0, 0)))
        plain = Region("plain", registers=1, of=Plain, permission=everyone(self._n))
        other = Segment.create(f"{directory}/plain", self._n, [plain])
        self.connection = ShmConnection(other, [plain], 0, 0)
        self.write = Direct(WRITE, Plain(PAYLOAD[:48]))
        self.read = Direct(READ)
        self.bare = [_mapping(Path(f"{directory}/bare-{i}")) for i in range(MEMORIES)]

    def processes(self, instance: int) -> list[LiveProcess]:
        """Reset every set of memories for ``instance``, and return one process per set, ready to propose."""
        processes = []
        for segments, connections, fan in self._sets:
            for segment in segments:
                segment.reset(instance)
            for connection in connections:
                connection.start(instance)
            fan.start(instance)
            fans = {self._written.name: fan}
            processes.append(
                lone_process(self._n, self._regions, connections, fans, self.identity, instance, self._protocol)
            )
        return processes


@contextlib.contextmanager
def shm_fixture(*arguments: Any) -> Iterator[ShmFixture]:
    """Yield an `ShmFixture` in a temporary shared-memory directory. The arguments are passed on to `ShmFixture`."""
    with temporary_shm_directory() as directory:
        yield ShmFixture(directory, *arguments)


@contextlib.contextmanager
def temporary_shm_directory() -> Iterator[str]:
    """Yield a temporary shared-memory directory, which is removed on exit and also if this process is killed."""
    from rayrdma.system.process.sweeper import claim
    from rayrdma.system.ray_support.cluster import Reaper

    directory = tempfile.mkdtemp(prefix="rayrdma-", dir=SHARED_MEMORY)
    reaper, lock = Reaper(directory), claim(Path(directory), os.getpid())
    try:
        yield directory
    finally:
        reaper.close()
        os.close(lock)


def _mapping(path: Path) -> mmap.mmap:
    path.write_bytes(bytes(mmap.PAGESIZE))
    with path.open("r+b") as file:
        return mmap.mmap(file.fileno(), mmap.PAGESIZE)
