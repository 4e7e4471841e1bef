"""What the coordinator tells the actors, and what they report: plain data."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from rayrdma.actors.process.omega import heartbeat_region
from rayrdma.actors.ray_support.by_value import dump, load
from rayrdma.checks.observation import Observation
from rayrdma.faults.plan import Restart
from rayrdma.inputs.scenario import Scenario
from rayrdma.model.regions import Region, Value
from rayrdma.model.trace import Decided, Event


@dataclass(frozen=True)
class Wiring:
    """A run, as every actor of it must know it.

    Attributes:
        sent: the scenario, and by value the classes in it.
        folder: private, for sockets and, for a moment, segments; on every host the same name.
        tcp: messages go over TCP, for parties on several hosts.
    """

    sent: bytes
    folder: str = ""
    tcp: bool = False

    @classmethod
    def of(cls, scenario: Scenario, folder: str = "") -> Wiring:
        """What the actors must know of a scenario."""
        return cls(dump(scenario, (scenario.protocol, *scenario.byzantine().values())), folder)

    @property
    def scenario(self) -> Scenario:
        """What is run."""
        scenario: Scenario = load(self.sent)
        return scenario

    @property
    def beats_in_memory(self) -> bool:
        """Whether heartbeats are shown in memories; on a graph a process does not reach them all."""
        return self.scenario.memories > 0 and self.scenario.graph is None

    def parts_of(self, memory: int) -> dict[int, list[Region]]:
        """The regions of one memory, with its permissions, and at ``-1 - memory`` the heartbeats, if they are there."""
        regions, graph = self.scenario.regions(), self.scenario.graph
        parts = {memory: regions if graph is None else graph.regions(memory, regions)}
        if self.beats_in_memory:
            parts[-1 - memory] = [heartbeat_region(self.scenario.n)]
        return parts

    def reaches(self, process: int, memory: int) -> bool:
        """Whether a process may operate on a memory."""
        graph = self.scenario.graph
        return graph is None or process in graph.closed(memory)

    def listen(self, process: int, what: str, address: str) -> str:
        """Where a process receives ``what``, on the host of this ``address``."""
        return f"tcp://{address}:*" if self.tcp else f"ipc://{self.folder}/{what}-{process}"


@dataclass(frozen=True)
class MemoryAddress:
    """Where a memory is: its actor, and the files of its segments, if all can map them; else where processes of other
    nodes reach it, and where the agents of its parts are asked, if it is operated on through a device."""

    number: int
    actor: Any
    node: str
    segments: tuple[str, ...] | None = None
    server: str = ""
    agents: tuple[str, ...] | None = None


@dataclass(frozen=True)
class InstanceReport:
    """How one instance went at one process.

    Attributes:
        seconds: from its call of the protocol to its decision.
        order: of its decision among the others: seconds since the round began, or its delays if several machines take
            part, whose clocks have nothing in common.
        signatures: how many it made and how many it checked.
        refusals: how often it did not believe another process.
        refused_by_devices: how many of its operations the memories' devices refused.
        rounds_taken: of a randomised protocol.
        settled: it has decided; or, where there are clients, it has nothing left to do.
        absent: why nobody waits for it, if it has not.
        restarted: the faults by which it started anew.
        earlier: what it had decided before.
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
        """Of a process that did not report in time, as its code is at ``place``; None: its actor says nothing."""
        what = "its actor to answer" if place is None else f"its own code to return ({place})"
        return cls(process, False, None, 0, 0.0, 0.0, False, what, None, absent=absent)


def observe(scenario: Scenario, reports: Sequence[InstanceReport]) -> Observation:
    """What the reports of all processes on one instance come to."""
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
