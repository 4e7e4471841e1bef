"""The connections of a host's processes to the memories that they reach (X2).

In a large run, a connection is created when its process first uses it, so crashed and idle processes need none.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from rayrdma.actors.devices import shared_device
from rayrdma.actors.host.agenda import Agenda
from rayrdma.actors.host.network import DelayedConnection, LiveNetwork
from rayrdma.actors.memory_layout import MemoryLayout, with_ranks
from rayrdma.actors.tracing.effects import EffectLog, NumberedConnection
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.model.operations import CHANGE_PERMISSION
from rayrdma.model.outcomes import NAK
from rayrdma.transports.connection import Call, Connection, Pending
from rayrdma.transports.direct import Direct
from rayrdma.transports.links import LINK_TIMEOUT_S
from rayrdma.transports.multiplex import SharedEnd, SharedLink
from rayrdma.transports.shm import MAX_BATCH, Arena, ShmConnection, ShmFan
from rayrdma.transports.verbs.preparation import Preparation
from rayrdma.transports.wire_format import FrameConnection, FrameEnd

if TYPE_CHECKING:
    from rayrdma.actors.verbs_connection import MonitoredConnection
    from rayrdma.transports.verbs.lines import Port

MAX_EARLY_CONNECTIONS = 1000
"""A host with no more connections than this creates them in the set-up, so that no measured latency includes that."""

Connect = Callable[[int, int], Connection]
"""Creates a connection, given the ids of a memory and of a process."""


class Unreachable:
    """Stands for the connection to any memory that a process may not access."""

    transport = "none"

    def post(self, operation: Call) -> Any:
        """Reject an operation. A permission change never reveals that."""
        return None if operation.kind == CHANGE_PERMISSION else NAK


class Reach(dict[int, Any]):
    """The connections of one process, by memory. It stands for a sequence with an item for each memory of the run."""

    __slots__ = ("_host", "_process")

    def __init__(self, host: HostConnections, process: int) -> None:
        self._host = host
        self._process = process

    def __len__(self) -> int:
        return self._host.memories

    def __missing__(self, memory: int) -> Any:
        if not 0 <= memory < len(self):
            raise IndexError(f"there is no memory {memory}")
        return self._host.connect(memory, self._process)


class RankedConnection:
    """A connection to a memory that knows its users by rank: see `rayrdma.actors.memory_layout`."""

    __slots__ = ("_connection", "_users")

    def __init__(self, connection: Connection, users: Sequence[int]) -> None:
        self._connection = connection
        self._users = users

    def post(self, operation: Call) -> Any | Pending:
        """Issue an operation."""
        if operation.kind == CHANGE_PERMISSION:
            operation = Direct(CHANGE_PERMISSION, with_ranks(operation.argument, self._users), operation.region)
        return self._connection.post(operation)

    def poll(self) -> Any | Pending:
        """Return the response to the operation in flight."""
        return self._connection.poll()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._connection, name)


class HostConnections:
    """All connections of one host. Call an ``add`` method once for each memory in `users`.

    Attributes:
        memories: the number of memories in the run.
        users: how many local processes reach each memory. Memories without any are left out.
        of: the connections of each local process.
        links: the links to other hosts' memories, over TCP or Ray.
        ports: the port of each process that uses the RDMA device.
        effects: the numbered operations on shared memory, if a traced run gives the path of their ``counter``.
    """

    def __init__(
        self, scenario: Scenario, ids: Sequence[int], network: LiveNetwork, agenda: Agenda, counter: str | None = None
    ) -> None:
        self.effects: EffectLog | None = None
        self._counter = counter
        self.layout = MemoryLayout(scenario)
        self.memories = scenario.memories
        self.users = Counter(memory for process in ids for memory in self.layout.reach(process))
        self.of = {process: Reach(self, process) for process in ids}
        self._connects_early = self.users.total() <= MAX_EARLY_CONNECTIONS
        self._connectors: dict[int, Connect] = {}
        self._counts: Counter[str] = Counter()
        self._instance = 0
        self.links: list[SharedLink] = []
        self._memories_of: dict[SharedLink, Sequence[int]] = {}
        self.ports: dict[int, Port] = {}
        self._scenario = scenario
        self._network = network
        self._agenda = agenda
        self._arena_of: dict[int, Arena] = {}
        self._over_verbs: dict[MonitoredConnection, int] = {}  # each with its memory
        self._preparation = Preparation()

    def add(self, memories: Sequence[int], transport: str, connect: Connect, is_early: bool = False) -> None:
        """Make memories reachable. If ``is_early``, connect their local users now, however many they are."""
        self._connectors.update(dict.fromkeys(memories, connect))
        self._counts[transport] += sum(map(self.users.__getitem__, memories))
        if is_early or self._connects_early:
            for memory in memories:
                for process in filter(self.of.__contains__, self.layout.users(memory)):
                    self.connect(memory, process)

    def connect(self, memory: int, process: int) -> Any:
        """Create and return the connection of a local process to a memory, or return `Unreachable`."""
        users = self.layout.users(memory)
        if process not in users:
            return Unreachable()
        connection: Any = self._connectors[memory](memory, process)
        if len(users) < self._scenario.n:  # otherwise ranks equal ids
            connection = RankedConnection(connection, users)
        network, scenario = self._network, self._scenario
        if network.links is not None or (network and network.may_part(f"p{process}", f"m{memory}")):
            is_own = memory == process and scenario.graph is not None and scenario.protocol.steps_locally
            wake_at = partial(self._agenda.wake_at, process)
            connection = DelayedConnection(connection, network, process, memory, wake_at, is_own)
        if self._instance:
            connection.start(self._instance)
        self.of[process][memory] = connection
        return connection

    def add_arena(self, memories: Sequence[int], arena: Arena) -> None:
        """Reach memories in shared memory."""
        if self._counter is not None and self.effects is None:
            self.effects = EffectLog(open(os.open(self._counter, os.O_RDWR | os.O_CREAT, 0o600), "r+b"))  # noqa: SIM115

        def connect(memory: int, process: int) -> Any:
            rank = self.layout.rank(process, memory)
            connection = ShmConnection(arena.segment(memory), self.layout.regions(memory), rank, 0)
            return connection if self.effects is None else NumberedConnection(connection, self.effects, memory, process)

        self._arena_of.update(dict.fromkeys(memories, arena))
        self.add(memories, ShmConnection.transport, connect)

    def add_link(self, memories: Sequence[int], end: FrameEnd, descriptor: int) -> SharedLink:
        """Reach the memories of another host through one carrier."""
        link = SharedLink(end, self._agenda.wake, descriptor)
        self.links.append(link)
        self._memories_of[link] = memories

        def connect(memory: int, process: int) -> Connection:
            return FrameConnection(SharedEnd(link, memory, process), self.layout.declared)

        self.add(memories, end.transport, connect)
        return link

    def add_verbs(self, memory: int, agent: str, secret_of: Callable[[int], str]) -> None:
        """Give each local user its own queue pairs to a memory, whose agent listens at ``agent``."""
        # Imported late, because pyverbs is optional.
        from rayrdma.actors.verbs_connection import MonitoredConnection
        from rayrdma.transports.verbs.lines import Port

        regions = self.layout.regions(memory)
        users = self.layout.users(memory)

        def connect(memory: int, process: int) -> Connection:
            if process not in self.ports:
                self.ports[process] = Port(shared_device())
            port, rank = self.ports[process], users.index(process)
            connection = MonitoredConnection(port, agent, secret_of(process), regions, rank, len(users))
            connection.open(LINK_TIMEOUT_S)
            self._over_verbs[connection] = memory
            return connection

        self.add([memory], MonitoredConnection.transport, connect, is_early=True)  # a handshake would block a turn

    def fans(self) -> dict[str, Any]:
        """Return a *fan* for each region, which writes a register on all memories in one call, or else nothing.

        All memories must use shm, or all verbs. A fan bypasses the network and never yields to another process.
        """
        memories = range(self._scenario.memories)
        if len(self.of) > 1 or self._scenario.graph is not None or not memories:
            return {}
        if self._network.partitions or self._network.links is not None:
            return {}
        ((process, reach),) = self.of.items()
        regions = [region for region in self.layout.declared if not region.covers]
        if len(self._over_verbs) == len(memories):
            from rayrdma.transports.verbs.fan import VerbsFan

            return {region.name: VerbsFan([reach[memory] for memory in memories], region.name) for region in regions}
        if len(self._arena_of) == len(memories) <= MAX_BATCH:
            segments = [self._arena_of[memory].segment(memory) for memory in memories]
            return {region.name: ShmFan(segments, region, process, 0) for region in regions}
        return {}

    def start(self, instance: int) -> None:
        """Switch all connections to an instance, and wait until those over verbs are ready for it."""
        self._instance = instance
        for link in self.links:
            link.queued.clear()
        if self.effects is not None:
            self.effects.start(instance)
        for connection in self._all():
            connection.start(instance)
        self._preparation.wait([*self._over_verbs])

    def exchange(self) -> None:
        """Hand out the replies that have arrived over links, and send the queued requests."""
        for link in self.links:
            link.collect()
            if link.queued:
                link.send_batch()

    def release(self, process: int, memories: Iterable[int]) -> bool:
        """Let the operations of a process that takes no steps cross their links. Return whether any has yet to."""
        if self._network.links is None:
            return False
        connections = map(self.of[process].get, memories)
        return sum(each.release() for each in connections if each is not None) > 0

    def unanswered(self) -> dict[int, int]:
        """Return the number of each batch in flight, by the first memory that this host reaches through its link."""
        return {memories[0]: link.batch for link, memories in self._memories_of.items() if link.is_waiting}

    def device_failures(self) -> dict[int, str]:
        """Return the memories that have left an operation without a response because a device failed, and why."""
        return {memory: why for connection, memory in self._over_verbs.items() if (why := connection.failure)}

    def refused(self, process: int) -> int:
        """Return how many operations of a process the memories' RDMA devices have rejected so far."""
        # Another thread may ask, while the process adds a connection.
        return sum(connection.refused for connection in [*self.of[process].values()])

    def count(self) -> tuple[Counter[str], int]:
        """Return the number of connections over each transport, and the number of RDMA queue pairs."""
        return self._counts, sum(each.queue_pairs for each in self._over_verbs)

    def _all(self) -> Iterable[Connection]:
        return (connection for reach in self.of.values() for connection in reach.values())

    def close(self) -> None:
        """Close the connections, and then the ports and the links that they use."""
        for connection in self._all():
            connection.close()
        for port in self.ports.values():
            port.close()
        for link in self.links:
            link.end.close()
        if self.effects is not None:
            self.effects.close()
