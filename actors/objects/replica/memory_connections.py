"""Connects a replica to the memories (the copies of its log): by shared memory on this node, and by TCP on others.

The log connections are used under the replica's lock. The heartbeat thread has separate connections, so that it never
waits for that lock.
"""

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
    """A connection that is opened on first use, because its memory may not exist yet when the replica starts."""

    def __init__(self, connect: Callable[[], Connection]) -> None:
        self._connect = connect

    def __getattr__(self, name: str) -> Any:
        attribute = getattr(self._connection, name)
        if callable(attribute) or name == "transport":  # cache these: they never change, and every operation uses them
            setattr(self, name, attribute)
        return attribute

    @cached_property
    def _connection(self) -> Connection:
        return self._connect()

    def close(self) -> None:
        """Close the connection if it has been opened."""
        if "_connection" in vars(self):
            self._connection.close()


def connect_memories(
    log_dir: LogDirectory, replica_id: ReplicaId, regions: Sequence[Region], watch: Callable[[int], None]
) -> list[Any]:
    """Return a replica's lazy connections, indexed by memory number, up to the last memory of the next memory set.

    The next set is included because the log may move there while the replica is running.

    Args:
        replica_id: the process id and incarnation under which the replica connects.
        regions: the regions that each memory holds.
        watch: called with the file descriptor of each TCP connection, so that a response can wake the replica.
    """

    def reach(memory: int) -> Connection:
        # If the lock file that reserves this replica's process id was deleted, another process may have claimed that
        # id, so do not connect.
        if not os.fstat(replica_id.lock).st_nlink:
            raise EnvironmentProblem(f"{log_dir.path} was removed, so this replica has lost its process id")
        if log_dir.segments.local([memory]):
            return ShmConnection(log_dir.segments.attach(memory, replica_id.process), regions, replica_id.process, 0)
        endpoint = TcpEnd(log_dir.locate_memory(memory).address, memory, replica_id.process, replica_id.life)
        watch(endpoint.fileno())
        return FrameConnection(endpoint, regions)

    active = log_dir.segments.active_set.memories
    return [LazyConnection(partial(reach, memory)) for memory in range(active[-1] + 1 + len(active))]


def connect_heartbeats(log_dir: LogDirectory, replica_id: ReplicaId) -> list[Connection]:
    """Return a replica's connections to the segments in which heartbeats are published.

    A multi-node log uses the heartbeat segment of every memory. A single-node log uses only one, because its memories
    can only be lost together.
    """
    regions = [heartbeat_region(log_dir.segments.max_processes)]
    return [
        ShmConnection(log_dir.segments.attach_heartbeats(memory), regions, replica_id.process, 0)
        if log_dir.segments.local([memory])
        else FrameConnection(
            TcpEnd(log_dir.locate_memory(memory).address, -1 - memory, replica_id.process, replica_id.life), regions
        )
        for memory in log_dir.segments.active_set.memories[: 1 if log_dir.segments.single_node else None]
    ]
