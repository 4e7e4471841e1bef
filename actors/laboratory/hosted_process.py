"""The connections, keys and failure detector that a protocol process keeps across instances (runs of the protocol).

A *memory* is a set of registers that processes access remotely. It has up to two *parts*: one for the protocol's
regions, and one, with a negative number, for heartbeats. On RDMA, each part has an *agent*, a server that sets up
connections and changes permissions.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import KW_ONLY, dataclass
from typing import TYPE_CHECKING, Any

from rayrdma.actors.laboratory.devices import shared_device
from rayrdma.actors.laboratory.partitions import LiveNetwork, PartitionedConnection, PartitionedInbox
from rayrdma.actors.laboratory.wiring import Wiring
from rayrdma.actors.process.live_process import LiveProcess
from rayrdma.actors.process.omega import LiveOmega
from rayrdma.model.regions import Region
from rayrdma.model.signatures import Identity, Signer
from rayrdma.transports.connection import Connection
from rayrdma.transports.links import Inbox, Outbox
from rayrdma.transports.sockets import new_key

if TYPE_CHECKING:
    from rayrdma.transports.verbs.connection import VerbsConnection
    from rayrdma.transports.verbs.lines import Port

VERBS_CONNECT_TIMEOUT_S = 60.0


@dataclass(frozen=True)
class MemoryConnections:
    """One process's connections to one memory.

    Attributes:
        protocol: the connection for the protocol's operations.
        pulse: the connection for heartbeats. None if heartbeats are sent as messages.
        segment: the shared-memory segment with the protocol's regions. None for other transports.
        answers: a file descriptor that becomes readable when a response arrives over TCP. None for other transports.
    """

    protocol: Connection
    pulse: Connection | None = None
    _: KW_ONLY
    segment: Any = None
    answers: int | None = None

    def with_partitions(self, network: LiveNetwork, process: int, memory: int) -> MemoryConnections:
        """Return a copy whose connections are subject to the partitions of ``network``."""
        protocol, pulse = (
            None if connection is None else PartitionedConnection(connection, network, process, memory)
            for connection in (self.protocol, self.pulse)
        )
        assert protocol is not None
        return MemoryConnections(protocol, pulse, answers=self.answers)

    @property
    def queue_pairs(self) -> int:
        """The number of RDMA queue pairs that the process holds for this memory."""
        return self.protocol.queue_pairs + (self.pulse.queue_pairs if self.pulse is not None else 0)


@dataclass
class DevicePorts:
    """A process's ports on its host's RDMA device, each created on first use.

    Heartbeats have a separate port because they run on their own thread.

    Attributes:
        secret: the token that authenticates the process to the memories' agents.
        protocol: the port for the protocol's operations.
        pulse: the port for heartbeats.
    """

    secret: str
    protocol: Port | None = None
    pulse: Port | None = None

    def for_part(self, part: int) -> Port:
        """Return the port for a memory part: the heartbeat port if ``part`` is negative, else the protocol port."""
        from rayrdma.transports.verbs.lines import Port  # imported lazily, because pyverbs is optional

        which = "protocol" if part >= 0 else "pulse"
        if getattr(self, which) is None:
            setattr(self, which, Port(shared_device()))
        port: Port = getattr(self, which)
        return port

    def connect(self, process: int, part: int, agent: str, regions: Sequence[Region], n: int) -> VerbsConnection:
        """Open a verbs connection to one part of a memory. ``agent`` is the address of that part's agent."""
        from rayrdma.transports.verbs.connection import VerbsConnection

        connection = VerbsConnection(self.for_part(part), agent, self.secret, regions, process, n)
        connection.open(VERBS_CONNECT_TIMEOUT_S)
        return connection

    def close(self) -> None:
        """Close the ports. The caller must close the connections that use them first."""
        for port in (self.protocol, self.pulse):
            if port is not None:
                port.close()


class HostedProcess:
    """The state that the event loop keeps for one protocol process across instances.

    Attributes:
        key: the private key for the process's message links. The public key is part of its inboxes' addresses.
        connections: the process's connections, indexed by memory. Empty until the process is connected.
        stopped: whether the process has crashed.
    """

    def __init__(self, id: int, wiring: Wiring, address: str, network: LiveNetwork) -> None:
        def inbox(purpose: str) -> Inbox:
            endpoint, n = wiring.inbox_endpoint(id, purpose, address), wiring.scenario.n
            return PartitionedInbox(endpoint, n, self.key, network, id) if network else Inbox(endpoint, n, self.key)

        self.id = id
        self.key = new_key()
        self.inbox = inbox("messages")
        self.heartbeat_inbox = inbox("beats") if not wiring.heartbeats_in_memory else None
        self.outbox: Outbox | None = None
        self.heartbeat_outbox: Outbox | None = None
        self.connections: list[MemoryConnections] = []
        self.ports: DevicePorts | None = None
        self.fans: dict[str, Any] = {}
        self.omega: LiveOmega | None = None
        self.current: LiveProcess | None = None
        self.stopped = False
        self.signer = Signer(id)
        self.identity: Identity | None = None
        self.behaviour = wiring.scenario.byzantine().get(id)

    @property
    def refused(self) -> int:
        """The number of this process's protocol operations that the memories' RDMA devices have rejected so far."""
        return sum(connection.protocol.refused for connection in self.connections)
