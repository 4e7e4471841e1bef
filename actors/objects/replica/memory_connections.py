"""How a process of a replicated object reaches its memories: by shared memory here, and by tcp on other machines."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from rayrdma.actors.objects.node.log_directory import LogDirectory
from rayrdma.actors.objects.node.membership import ReplicaId
from rayrdma.actors.process.omega import heartbeat_region
from rayrdma.model.cached import cached_property
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.regions import Region
from rayrdma.transports.connection import Connection
from rayrdma.transports.frames import FrameConnection
from rayrdma.transports.shm import ShmConnection
from rayrdma.transports.tcp import TcpEnd


class LazyConnection:
    """A connection that is made at its first use. By then there is the memory; now there may be none."""

    def __init__(self, connect: Callable[[], Connection]) -> None:
        self._connect = connect

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._connection, name)
        if callable(found) or name == "transport":  # these stay the same, and each operation asks for them
            setattr(self, name, found)
        return found

    @cached_property
    def _connection(self) -> Connection:
        return self._connect()

    def close(self) -> None:
        """Close it, if it was made."""
        if "_connection" in vars(self):
            self._connection.close()


def connect(
    folder: LogDirectory, replica_id: ReplicaId, regions: Sequence[Region], watch: Callable[[int], None]
) -> list[Any]:
    """A process's connections to all memories, also to those that the log may move to.

    Args:
        watch: is given the descriptors that tell of answers from other machines.
    """

    def reach(memory: int) -> Connection:
        if not os.fstat(replica_id.lock).st_nlink:  # another process may have its number on the new memories
            raise EnvironmentProblem(f"{folder.path} was removed, so this replica has lost its process number")
        if folder.segments.local([memory]):
            return ShmConnection(folder.segments.attach(memory, replica_id.process), regions, replica_id.process, 0)
        end = TcpEnd(folder.locate_memory(memory).address, memory, replica_id.process, replica_id.life)
        watch(end.fileno())
        return FrameConnection(end, regions)

    present = folder.segments.active_set.memories
    return [LazyConnection(partial(reach, memory)) for memory in range(present[-1] + 1 + len(present))]


def connect_pulses(folder: LogDirectory, replica_id: ReplicaId) -> list[Connection]:
    """Its connections to what heartbeats are shown on: one of those memories that would only be lost together."""
    beats = [heartbeat_region(folder.segments.max_processes)]
    return [
        ShmConnection(folder.segments.attach_heartbeats(memory), beats, replica_id.process, 0)
        if folder.segments.local([memory])
        else FrameConnection(
            TcpEnd(folder.locate_memory(memory).address, -1 - memory, replica_id.process, replica_id.life), beats
        )
        for memory in folder.segments.active_set.memories[: 1 if folder.segments.single_node else None]
    ]
