"""Connects a replica to the memories (the copies of its log).

A memory set uses either verbs for all its memories, or shared memory for those on this node and TCP for the others.

The log connections are used under the replica's lock. The heartbeat thread has separate connections, so that it never
waits for that lock.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from typing import TYPE_CHECKING, Any

from rayrdma.framework.core.consensus.entries import LOG
from rayrdma.framework.node.heartbeats import heartbeat_region
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.framework.node.membership import ReplicaId
from rayrdma.framework.node.segments import VERBS_HEARTBEATS, VERBS_LOG
from rayrdma.framework.node.transport import VERBS
from rayrdma.model.cached import cached_property
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.regions import Region
from rayrdma.system.process.live_process import WriteAll
from rayrdma.transports.connection import Connection
from rayrdma.transports.shm import ShmConnection
from rayrdma.transports.tcp import TcpEnd
from rayrdma.transports.wire_format import FrameConnection

if TYPE_CHECKING:
    from rayrdma.transports.verbs.client import VerbsClient

HEARTBEAT_SPIN_S = 0.0005
"""How long the heartbeat thread waits for the device. Otherwise each round trip would take a whole heartbeat period."""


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


class MemoryConnections:
    """Opens the connections of one incarnation, and closes them.

    Args:
        replica_id: the process id and incarnation under which the replica connects.
        watch: called with each file descriptor on which a memory's response must wake the replica.
    Attributes:
        log: the connections by memory number, up to the last memory of the next set, to which the log may move while
            the replica is running. They are opened on first use.
        verbs: the client for those connections that use verbs; None until the first one is opened.
    """

    def __init__(
        self, log_dir: LogDirectory, replica_id: ReplicaId, regions: Sequence[Region], watch: Callable[[int], None]
    ) -> None:
        self._log_dir, self._id, self._regions, self._watch = log_dir, replica_id, regions, watch
        self._active = active = log_dir.segments.active_set.memories
        self._resources, self._clients = ExitStack(), list["VerbsClient"]()
        self._fans: dict[Sequence[int], WriteAll | None] = {}
        self.verbs: VerbsClient | None = None
        self.log: list[Any] = [
            LazyConnection(partial(self._connect, each)) for each in range(active[-1] + 1 + len(active))
        ]

    def _open_device(self, watch: Callable[[int], None]) -> VerbsClient:
        from rayrdma.transports.verbs.client import VerbsClient  # pyverbs is optional

        client = VerbsClient(self._id.process, self._log_dir.segments.max_processes, self._id.life, watch)
        self._resources.callback(client.close)
        self._clients.append(client)
        return client

    def _connect(self, memory: int) -> Connection:
        log_dir, (process, life, lock) = self._log_dir, self._id
        # If the lock file that reserves this replica's process id was deleted, another process may have claimed that
        # id, so do not connect.
        if not os.fstat(lock).st_nlink:
            raise EnvironmentProblem(f"{log_dir.path} was removed, so this replica has lost its process id")
        connection: Connection
        if log_dir.segments.local([memory]) and not log_dir.segments.uses_verbs(memory):
            connection = ShmConnection(log_dir.segments.attach(memory, process), self._regions, process, 0)
        elif (share := log_dir.locate_memory(memory)).verbs_server:
            self.verbs = self.verbs or self._open_device(self._watch)
            return self.verbs.connect(share.verbs_server, f"{VERBS_LOG}{memory}", self._regions)
        else:
            connection = FrameConnection(endpoint := TcpEnd(share.address, memory, process, life), self._regions)
            self._watch(endpoint.fileno())
        self._resources.callback(connection.close)
        return connection

    def to(self, memories: Sequence[int]) -> WriteAll | None:
        """Return a writer that posts to the log of all these memories before it polls; None unless they use verbs."""
        if memories not in self._fans:
            self._fans[memories] = None
            if (connections := [self.log[memory] for memory in memories])[0].transport == VERBS:
                from rayrdma.transports.verbs.fan import VerbsFan

                self._fans[memories] = VerbsFan(connections, LOG)
        return self._fans[memories]

    def open_heartbeats(self) -> list[Connection]:
        """Return connections to the segments in which heartbeats are published. With verbs, only reports are.

        A multi-node log uses the heartbeat segment of every memory. A single-node log uses only one, because its
        memories can only be lost together.
        """
        segments, (process, life, _) = self._log_dir.segments, self._id
        regions, connections = [heartbeat_region(segments.max_processes)], list[Connection]()
        for memory in self._active[: 1 if segments.single_node else None]:
            connections.append(
                ShmConnection(segments.attach_heartbeats(memory), regions, process, 0)
                if segments.local([memory])
                else FrameConnection(
                    TcpEnd(self._log_dir.locate_memory(memory).address, -1 - memory, process, life), regions
                )
            )
            self._resources.callback(connections[-1].close)
        return connections

    def open_verbs_heartbeats(self) -> list[Connection]:
        """Return connections to the registers in which heartbeats are published if the log uses verbs."""
        client, regions = (
            self._open_device(lambda descriptor: None),
            [heartbeat_region(self._log_dir.segments.max_processes)],
        )
        for memory in self._active:
            server = self._log_dir.locate_memory(memory).verbs_server
            client.connect(server, f"{VERBS_HEARTBEATS}{memory}", regions).spin_s = HEARTBEAT_SPIN_S
        return [*client.connections]

    def check(self) -> None:
        """Raise EnvironmentProblem if the RDMA device is down, or if a connection through it is lost."""
        for client in self._clients:
            client.check()

    def close(self) -> None:
        """Close all connections."""
        self._resources.close()
