"""The plain data that the coordinator and its actors exchange: the run's configuration, addresses and traces.

A *memory* is a set of registers that the protocol's processes access remotely. An *instance* is one execution of the
protocol, and each *round* of a run executes one instance.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from rayrdma.actors.by_value import dump, load
from rayrdma.laboratory.checks.registry import demands_trace
from rayrdma.laboratory.faults.plan import Down
from rayrdma.laboratory.inputs.scenario import Scenario

MESSAGES, BEATS = "messages", "beats"
FIRST_INSTANCE = 1


def has_common_start(scenario: Scenario) -> bool:
    """Return whether all hosts create their processes before a round starts, and time their faults from that start.

    That costs a call in each round, so it is only done where times matter: with a duration, links or a downtime.
    """
    is_timed = scenario.duration is not None or scenario.links is not None
    return is_timed or any(isinstance(fault, Down) for fault in scenario.faults)


@dataclass(frozen=True)
class Wiring:
    """The configuration of a run, which every actor of the run receives.

    Attributes:
        sent: the pickled scenario. User-defined classes in it are pickled by value.
        folder: the run's private directory for sockets and, during setup, memories. The path is the same on every
            host.
        tcp: whether the actors are on several hosts, so that their inboxes listen on TCP ports.
        trace_limit: the number of events that a round may record, or 0 if the run is not traced.
    """

    sent: bytes
    folder: str = ""
    tcp: bool = False
    trace_limit: int = 0

    @classmethod
    def of(cls, scenario: Scenario, folder: str = "") -> Wiring:
        """Return the configuration for a run of ``scenario``."""
        sent = dump(scenario, (scenario.protocol, *scenario.byzantine().values()))
        is_traced = scenario.trace or demands_trace(scenario.protocol)
        return cls(sent, folder, trace_limit=scenario.event_limit if is_traced else 0)

    @property
    def is_traced(self) -> bool:
        """Whether the run records its events, for a diagram or for the protocol's own checks."""
        return self.trace_limit > 0

    @property
    def scenario(self) -> Scenario:
        """The scenario to run, unpickled from `sent`."""
        scenario: Scenario = load(self.sent)
        return scenario

    @property
    def purposes(self) -> tuple[str, ...]:
        """The inboxes that each host has. Heartbeats have their own, so that no message delays them."""
        return (MESSAGES, BEATS) if self.scenario.protocol.elects else (MESSAGES,)

    def inbox_endpoint(self, host: int, purpose: str, address: str) -> str:
        """Return the ZeroMQ endpoint of one of a host's inboxes. The IP ``address`` is used only over TCP."""
        return f"tcp://{address}:*" if self.tcp else f"ipc://{self.folder}/{purpose}-{host}"

    def gets_signals(self, members: Sequence[int]) -> bool:
        """Return whether a fault of one member may kill or stop its whole actor, which harms no other and no trace."""
        return len(members) == 1 and not self.is_traced

    @property
    def effect_counter_path(self) -> str:
        """The file with which the actors of a traced run number their operations on shared memory."""
        return f"{self.folder}/effects"

    def arena_path(self, memories: Sequence[int]) -> str:
        """Return the file of the memories of one actor, if they use the shm transport."""
        return f"{self.folder}/memories-{memories[0]}"


@dataclass(frozen=True)
class Peer:
    """A host of processes, as the other hosts know it.

    Attributes:
        members: the ids of its processes, in ascending order.
        addresses: the address of each of its inboxes, by purpose.
        keys: each process's public signing key.
    """

    members: Sequence[int]
    addresses: Mapping[str, str]
    keys: Mapping[int, bytes]

    @property
    def id(self) -> int:
        """The host's id, which is that of its first process."""
        return self.members[0]


@dataclass(frozen=True)
class MemoryAddress:
    """The information that a host of processes needs to connect to the memories of one actor.

    Attributes:
        members: the ids of the memories.
        actor: the actor's handle.
        transport: the one that this host uses: "verbs", "shm", "tcp" or "ray-channel".
        server: the TCP address of the memories, if any host uses tcp.
        agents: the address of each memory's RDMA control server, if any host uses verbs.
    """

    members: Sequence[int]
    actor: Any
    transport: str
    server: str
    agents: Mapping[int, str]


@dataclass(frozen=True)
class Transports:
    """The transports of a run whose actors are connected.

    Attributes:
        pairs: the number of (process, memory) pairs that use each transport.
        queue_pairs: the total number of RDMA queue pairs that the processes hold.
        messages: the names of the transports that carry messages.
        fallbacks: a line for each transport that did not work.
    """

    pairs: dict[str, int]
    queue_pairs: int
    messages: str
    fallbacks: list[str]


@dataclass(frozen=True)
class ActorTrace:
    """An actor's part of a traced round.

    Attributes:
        effects: the entries of its `EffectLog`.
        events: the size of its processes' traces, in events.
        crashed_memories: those of its memories that have crashed.
    """

    effects: Sequence[int]
    events: int = 0
    crashed_memories: Collection[int] = ()
