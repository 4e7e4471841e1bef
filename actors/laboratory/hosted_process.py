"""One process of the model where it lives: what it keeps over all instances."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import KW_ONLY, dataclass
from typing import TYPE_CHECKING, Any

from rayrdma.actors.laboratory.devices import use_device
from rayrdma.actors.laboratory.partitions import CutConnection, CutInbox, LiveNetwork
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

SETUP_SECONDS = 60.0


@dataclass(frozen=True)
class MemoryConnections:
    """One process's connections to one memory; ``segment`` where that is shared memory, and ``answers`` the descriptor
    that tells of answers from another node."""

    protocol: Connection
    pulse: Connection | None = None
    _: KW_ONLY
    segment: Any = None
    answers: int | None = None

    def through(self, network: LiveNetwork, process: int, memory: int) -> MemoryConnections:
        """The same, with partitions in between."""
        protocol, pulse = (
            None if connection is None else CutConnection(connection, network, process, memory)
            for connection in (self.protocol, self.pulse)
        )
        assert protocol is not None
        return MemoryConnections(protocol, pulse, answers=self.answers)

    @property
    def queue_pairs(self) -> int:
        """How many the process's device holds towards this memory."""
        return self.protocol.queue_pairs + (self.pulse.queue_pairs if self.pulse is not None else 0)


@dataclass
class Ports:
    """A process's ports on its host's device, made when first needed: its heartbeats run on a thread of their own.

    ``secret`` is what the agents of memories know it by.
    """

    secret: str
    protocol: Port | None = None
    pulse: Port | None = None

    def of(self, part: int) -> Port:
        """For a part of a memory: the protocol's regions, or, below 0, the heartbeats."""
        from rayrdma.transports.verbs.lines import Port  # pyverbs is loaded only where it is used

        which = "protocol" if part >= 0 else "pulse"
        if getattr(self, which) is None:
            setattr(self, which, Port(use_device()))
        port: Port = getattr(self, which)
        return port

    def connect(self, process: int, part: int, agent: str, regions: Sequence[Region], n: int) -> VerbsConnection:
        """Connect to a part of a memory whose agent is asked at ``agent``."""
        from rayrdma.transports.verbs.connection import VerbsConnection

        connection = VerbsConnection(self.of(part), agent, self.secret, regions, process, n)
        connection.open(SETUP_SECONDS)
        return connection

    def close(self) -> None:
        """Give them back, after the connections."""
        for port in (self.protocol, self.pulse):
            if port is not None:
                port.close()


class HostedProcess:
    """One process, as the loop that steps it knows it.

    Attributes:
        key: its private one, for its links; the public one stands in the addresses of its inboxes.
        dialled: its connections to each memory, once they are made.
        stopped: it has crashed.
    """

    def __init__(self, id: int, wiring: Wiring, address: str, network: LiveNetwork) -> None:
        def inbox(what: str) -> Inbox:
            endpoint, n = wiring.listen(id, what, address), wiring.scenario.n
            return CutInbox(endpoint, n, self.key, network, id) if network else Inbox(endpoint, n, self.key)

        self.id = id
        self.key = new_key()
        self.inbox = inbox("messages")
        self.pulse = inbox("beats") if not wiring.beats_in_memory else None
        self.outbox: Outbox | None = None
        self.pulse_outbox: Outbox | None = None
        self.dialled: list[MemoryConnections] = []
        self.ports: Ports | None = None
        self.fans: dict[str, Any] = {}
        self.omega: LiveOmega | None = None
        self.current: LiveProcess | None = None
        self.stopped = False
        self.signer = Signer(id)
        self.identity: Identity | None = None
        self.behaviour = wiring.scenario.byzantine().get(id)

    @property
    def refused(self) -> int:
        """How many of its operations on the protocol's regions the memories' devices refused so far."""
        return sum(dialled.protocol.refused for dialled in self.dialled)
