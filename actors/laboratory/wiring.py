"""The plain data that the coordinator and its actors exchange: the run's configuration, addresses and reports.

A *memory* is a set of registers that the protocol's processes access remotely. An *instance* is one execution of the
protocol, and each *round* of a run executes one instance.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from rayrdma.actors.laboratory.by_value import dump, dump_result, load, load_result
from rayrdma.actors.laboratory.ledger import Spending
from rayrdma.laboratory.checks.registry import demands_trace
from rayrdma.laboratory.faults.plan import Restart
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.model.regions import Value
from rayrdma.model.trace import Decided

MESSAGES, BEATS = "messages", "beats"
FIRST_TURN, ACTORS_ANSWER = "its first turn", "its actor to answer"
"""What a process waits for if its actor, and not its protocol, holds it up."""
OWN_CODE = "its own code to return"
MAY_NEED_TIME = "a longer --timeout may help"
"""The parts of a blocked run's reason which say that a process hangs, and that the run may only have been slow."""


@dataclass(frozen=True)
class Wiring:
    """The configuration of a run, which every actor of the run receives.

    Attributes:
        sent: the pickled scenario. User-defined classes in it are pickled by value.
        folder: the run's private directory for sockets and, during setup, segment files. The path is the same on every
            host.
        tcp: whether messages use TCP, because the actors are on several hosts.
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

    def segment_path(self, memory: int) -> str:
        """Return the file of a memory that uses the shm transport."""
        return f"{self.folder}/memory-{memory}"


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
        node: the id of its Ray node.
        transport: "shm", "verbs" or "ray-channel".
        server: the TCP address at which other nodes reach the memories. Empty for shm.
        agents: the address of each memory's RDMA control server, if the transport is verbs.
    """

    members: Sequence[int]
    actor: Any
    node: str
    transport: str
    server: str
    agents: Mapping[int, str]


@dataclass(frozen=True)
class HostStatus:
    """The state of a host of processes during a round.

    Attributes:
        awaited: the processes that the round still needs something from.
        settled: those that have decided, or have no work left.
        delivered: the number of messages that its processes have got.
        turns: the number of turns that they have started.
        activity: a count that grows with whatever its correct processes do, apart from polling memories.
        is_expecting: whether one of them waits for a timer or the end of a pause, or a message is being held back.
        current: the process that is taking its turn, or None.
        place: the source location that it is executing, if its turn has lasted since the previous status.
    """

    instance: int
    awaited: set[int]
    settled: set[int]
    crashed: set[int]
    delivered: int
    turns: int
    activity: int
    is_expecting: bool
    current: int | None
    place: str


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


@dataclass(frozen=True)
class InstanceReport:
    """The outcome of one protocol instance at one process.

    Attributes:
        seconds: the time from the process's start of the protocol to its decision.
        order: the key that sorts this decision among the others. On one host it is the seconds since the round started.
            Several hosts share no clock, so there it is the number of delays before the decision.
        events: the process's recorded events, packed by `dump_result`, or None if it records none.
        signatures: the number of signatures that the process created, and the number that it verified.
        refusals: the number of times that the process rejected another process's claim as invalid.
        refused_by_devices: the number of its operations that the memories' RDMA devices rejected.
        rounds_taken: the number of rounds that a randomized protocol needed.
        settled: whether the process has decided or, in a protocol with clients, has no work left.
        absent: the reason why the round did not wait for this unsettled process. Empty if it did wait.
        restarted: the restart faults that hit the process during the instance.
        earlier: the decisions that the process made before those restarts.
        delivered: the number of messages that reached the process before it finished.
        spending: its costs, or None if its actor did not report.
    """

    process: int
    decided: bool
    value: Value
    depth: int
    seconds: float
    order: float
    stopped: bool
    waiting_for: str
    events: bytes | None
    signatures: tuple[int, int] = (0, 0)
    refusals: int = 0
    refused_by_devices: int = 0
    rounds_taken: int = 0
    settled: bool = False
    absent: str = ""
    restarted: tuple[Restart, ...] = ()
    earlier: tuple[Decided, ...] = ()
    delivered: int = 0
    spending: Spending | None = None

    @classmethod
    def silent(cls, process: int, place: str | None, absent: str = "") -> InstanceReport:
        """Return an "undecided" report for a process that did not report in time.

        ``place`` is the source location at which its code is stuck, or None if its actor does not respond at all.
        """
        what = ACTORS_ANSWER if place is None else f"{OWN_CODE} ({place})"
        return cls(process, False, None, 0, 0.0, 0.0, False, what, None, absent=absent)

    def __reduce__(self) -> tuple[Any, ...]:
        # A decided value may be of the user's own class, which Ray cannot pickle.
        return _load_report, (dump_result([*vars(self).values()]),)


def _load_report(data: bytes) -> InstanceReport:
    return InstanceReport(*load_result(data))
