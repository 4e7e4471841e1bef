"""The plain data that the coordinator and its actors exchange: the run's configuration, addresses and reports.

A *memory* is a set of registers that the protocol's processes access remotely. An *instance* is one execution of the
protocol, and each *round* of a run executes one instance.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from rayrdma.actors.laboratory.by_value import dump, load
from rayrdma.actors.process.omega import heartbeat_region
from rayrdma.laboratory.checks.observation import Observation
from rayrdma.laboratory.faults.plan import Restart
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.model.regions import Region, Value
from rayrdma.model.trace import Decided, Event


@dataclass(frozen=True)
class Wiring:
    """The configuration of a run, which every actor of the run receives.

    Attributes:
        sent: the pickled scenario. User-defined classes in it are pickled by value.
        folder: the run's private directory for sockets and, during setup, segment files. The path is the same on every
            host.
        tcp: whether messages use TCP, because the actors are on several hosts.
    """

    sent: bytes
    folder: str = ""
    tcp: bool = False

    @classmethod
    def of(cls, scenario: Scenario, folder: str = "") -> Wiring:
        """Return the configuration for a run of ``scenario``."""
        return cls(dump(scenario, (scenario.protocol, *scenario.byzantine().values())), folder)

    @property
    def scenario(self) -> Scenario:
        """The scenario to run, unpickled from `sent`."""
        scenario: Scenario = load(self.sent)
        return scenario

    @property
    def heartbeats_in_memory(self) -> bool:
        """Whether heartbeats are written to memories. If not, they are sent as messages.

        On a shared-memory graph they are always messages, because a process cannot reach every memory.
        """
        return self.scenario.memories > 0 and self.scenario.graph is None

    def parts_of(self, memory: int) -> dict[int, list[Region]]:
        """Return a memory's regions, with the permissions that apply on that memory, by part number.

        Part ``memory`` holds the protocol's regions. Part ``-1 - memory`` holds the heartbeat region, and exists only
        if heartbeats are written to memories.
        """
        regions, graph = self.scenario.regions(), self.scenario.graph
        parts = {memory: regions if graph is None else graph.regions(memory, regions)}
        if self.heartbeats_in_memory:
            parts[-1 - memory] = [heartbeat_region(self.scenario.n)]
        return parts

    def reaches(self, process: int, memory: int) -> bool:
        """Return whether a process may access a memory. Without a graph, every process may access every memory."""
        graph = self.scenario.graph
        return graph is None or process in graph.closed(memory)

    def inbox_endpoint(self, process: int, purpose: str, address: str) -> str:
        """Return the ZeroMQ endpoint on which one of a process's two inboxes listens.

        Args:
            purpose: "messages" for the protocol's inbox, or "beats" for the heartbeat inbox.
            address: the IP address of the process's host. It is unused unless messages use TCP.
        """
        return f"tcp://{address}:*" if self.tcp else f"ipc://{self.folder}/{purpose}-{process}"


@dataclass(frozen=True)
class MemoryAddress:
    """The information that a process needs to connect to a memory.

    Attributes:
        number: the memory's id.
        actor: the handle of the actor that hosts the memory.
        node: the id of that actor's Ray node.
        segments: the segment files of the memory's parts if the transport is shm, else None.
        server: the TCP address at which processes on other nodes reach the memory. Empty for shm.
        agents: the address of each part's RDMA control server if the transport is verbs, else None.
    """

    number: int
    actor: Any
    node: str
    segments: tuple[str, ...] | None = None
    server: str = ""
    agents: tuple[str, ...] | None = None


@dataclass(frozen=True)
class InstanceReport:
    """The outcome of one protocol instance at one process.

    Attributes:
        seconds: the time from the process's start of the protocol to its decision.
        order: the key that sorts this decision among the others. On one host it is the seconds since the round started.
            Several hosts share no clock, so there it is the number of delays before the decision.
        signatures: the number of signatures that the process created, and the number that it verified.
        refusals: the number of times that the process rejected another process's claim as invalid.
        refused_by_devices: the number of its operations that the memories' RDMA devices rejected.
        rounds_taken: the number of rounds that a randomized protocol needed.
        settled: whether the process has decided or, in a protocol with clients, has no work left.
        absent: the reason why the round did not wait for this unsettled process. Empty if it did wait.
        restarted: the restart faults that hit the process during the instance.
        earlier: the decisions that the process made before those restarts.
    """

    process: int
    decided: bool
    value: Value
    depth: int
    seconds: float
    order: float
    stopped: bool
    waiting_for: str
    trace: list[Event] | None
    signatures: tuple[int, int] = (0, 0)
    refusals: int = 0
    refused_by_devices: int = 0
    rounds_taken: int = 0
    settled: bool = False
    absent: str = ""
    restarted: tuple[Restart, ...] = ()
    earlier: tuple[Decided, ...] = ()

    @classmethod
    def silent(cls, process: int, place: str | None, absent: str = "") -> InstanceReport:
        """Return an "undecided" report for a process that did not report in time.

        ``place`` is the source location at which its code is stuck, or None if its actor does not respond at all.
        """
        what = "its actor to answer" if place is None else f"its own code to return ({place})"
        return cls(process, False, None, 0, 0.0, 0.0, False, what, None, absent=absent)


def observe(scenario: Scenario, reports: Sequence[InstanceReport]) -> Observation:
    """Combine the processes' reports on one instance into the `Observation` that the checks examine."""
    byzantine = scenario.byzantine()
    correct = [report for report in reports if report.process not in byzantine]
    decisions = [
        Decided(report.seconds, report.process, report.value, report.depth)
        for report in sorted(correct, key=lambda report: report.order)
        if report.decided
    ]
    decisions += [earlier for report in correct for earlier in report.earlier]
    events = sorted((event for report in correct for event in report.trace or ()), key=lambda event: event.time)
    if scenario.protocol.clients:
        decisions = [event for event in events if isinstance(event, Decided)]
    return Observation(
        protocol=scenario.protocol,
        n=scenario.n,
        memories=scenario.memories,
        regions=scenario.regions(),
        inputs=scenario.inputs,
        decisions=decisions,
        undecided={
            report.process: report.waiting_for
            for report in correct
            if not (report.settled or report.absent or report.restarted)
        },
        absent={report.process: report.absent for report in correct if report.absent},
        byzantine=frozenset(byzantine),
        signatures={report.process: report.signatures for report in correct if any(report.signatures)},
        rounds_taken=max((report.rounds_taken for report in correct if report.decided), default=0),
        refused_by_devices={
            report.process: report.refused_by_devices for report in reports if report.refused_by_devices
        },
        log=events,
        graph=scenario.graph,
    )
