"""The validated description of a run, which both engines (the simulator and Ray) accept."""

from __future__ import annotations

import dataclasses
import math
from dataclasses import dataclass

from rayrdma.clusters.placement import Placement
from rayrdma.laboratory.checks.ending import ends_with_clients
from rayrdma.laboratory.faults.behaviour import Behaviour
from rayrdma.laboratory.faults.byzantine import check_behaviour_fits
from rayrdma.laboratory.faults.plan import Byzantine, CrashSet, Down, Fault, MachineCrash, Restart, check_faults
from rayrdma.laboratory.inputs.event_limit import default_event_limit
from rayrdma.laboratory.links import Links
from rayrdma.laboratory.log_harness.replicated_log import ReplicatedLog
from rayrdma.model.boundary import check_declared_types
from rayrdma.model.errors import UsageError
from rayrdma.model.graph import Graph
from rayrdma.model.protocol import Protocol, regions_of
from rayrdma.model.regions import Region, Value
from rayrdma.system.needs import ANY, Needs
from rayrdma.text_files import check_utf8

ENGINES = ("sim", "ray")
TRANSPORTS = ("auto", "verbs", "shm", "tcp", "ray-channel")
SCHEDULES = ("constant", "jitter", "adversary")
MAX_PARTIES_PER_RUN = 100_000
"""The maximum number of processes in a run, and also of memories."""
MAX_CLIENT_NAME_CHARACTERS = 100
"""The maximum length of a client's name, in characters."""


@dataclass(frozen=True)
class Scenario:
    """A validated description of one run of a protocol.

    Fields that are not listed here are documented in `ScalingConfig` and `RunConfig`.

    Args:
        inputs: the value that each process proposes in every round. Its length is the number of processes.
        graph: the shared-memory graph, in which each process owns one memory and reaches only its neighbours' memories.
            If None, every process reaches every memory.
        needs: the resources and labels that a Ray node must have to be used.
        empty_faults: the requested crashes of sets and nodes that contain no party, and so can never strike.
        watches_files: whether Ray's actors report the files that they use.
    Raises:
        UsageError: the scenario is invalid. The message says how to fix it.
    """

    protocol: type[Protocol]
    inputs: tuple[Value, ...]
    memories: int = 3
    faults: tuple[Fault, ...] = ()
    seed: int = 0
    rounds: int = 1
    schedule: str = "constant"
    transport: str = "auto"
    timeout: float = 30.0
    register_bytes: int | None = None
    processes_per_actor: int | None = None
    trace: bool = False
    address: str | None = None
    graph: Graph | None = None
    machines: int | None = None
    needs: Needs = ANY
    max_events: int | None = None
    empty_faults: tuple[CrashSet | MachineCrash, ...] = ()
    watches_files: bool = False
    duration: float | None = None
    links: Links | None = None

    def __post_init__(self) -> None:
        if not self.inputs:
            raise UsageError("a run needs at least one process; give one input for each process")
        for value in self.inputs:
            _check_input(value)
        if self.memories < 0:
            raise UsageError(f"a run cannot have {self.memories} memories; use 0 or more")
        proposals = self.inputs[-self.protocol.clients :]  # all of them if there are no clients
        if self.protocol.binary and not all(type(value) is int and value in (0, 1) for value in proposals):
            raise UsageError(f"{self.protocol.name} decides 0 or 1; use only these as inputs (--inputs 0,1,1)")
        if self.graph is not None and not self.graph.n == self.n == self.memories:
            raise UsageError(
                f"on the graph {self.graph.name} each of its {self.graph.n} processes has one memory; "
                f"a run cannot have {self.n} processes and {self.memories} memories"
            )
        if self.protocol.needs_graph and self.graph is None:
            raise UsageError(f"{self.protocol.name} needs a shared-memory graph (--topology complete)")
        if self.n < self.protocol.needs_processes:
            minimum = self.protocol.needs_processes
            raise UsageError(
                f"{self.protocol.name} needs {minimum} processes, but the run has {self.n} (--processes {minimum})"
            )
        if self.protocol.needs_memories and self.memories == 0:
            raise UsageError(f"{self.protocol.name} needs memories; use at least one (--memories 3)")
        sets = self.protocol.sets
        if self.memories % sets:
            raise UsageError(
                f"{self.protocol.name} moves between {sets} sets of memories, and {self.memories} cannot be divided "
                f"evenly; use a multiple of {sets} (--memories {3 * sets})"
            )
        client_names = proposals if issubclass(self.protocol, ReplicatedLog) else ()
        if len(set(client_names)) < len(client_names) or any(
            len(str(value)) > MAX_CLIENT_NAME_CHARACTERS for value in client_names
        ):
            raise UsageError(
                f"the last {len(client_names)} processes of {self.protocol.name} are clients, named by their inputs; "
                f"give each a distinct input of at most {MAX_CLIENT_NAME_CHARACTERS} characters"
            )
        if self.rounds < 1:
            raise UsageError(f"a run cannot have {self.rounds} rounds; use at least 1")
        if not self.timeout > 0:
            raise UsageError(f"a timeout of {self.timeout:g} s is invalid; use more than 0 seconds")
        if self.duration is not None and not 0 < self.duration < math.inf:
            raise UsageError(f"a duration of {self.duration:g} ms is invalid; use more than 0, as in --duration 2s")
        if not isinstance(self.links, Links | None):
            raise UsageError(f"{self.links!r} does not describe links; pass rayrdma.Links(latency=2, loss=0.01)")
        if self.register_bytes is not None and self.register_bytes < 1:
            raise UsageError(
                f"a register cannot have {self.register_bytes} bytes; use at least 1 (--register-bytes 256)"
            )
        if self.processes_per_actor is not None and self.processes_per_actor < 1:
            raise UsageError("each actor must host at least one process (--processes-per-actor 1)")
        check_choice("schedule", self.schedule, SCHEDULES)
        check_choice("transport", self.transport, TRANSPORTS)
        check_faults(self.faults, self.n, self.memories)
        byzantine = self.byzantine()
        first_client = self.n - (self.protocol.clients if ends_with_clients(self.protocol) else 0)
        for fault in self.faults:
            if isinstance(fault, Down) and fault.process in byzantine:
                raise UsageError(f"fault {fault}: a Byzantine process does not go down; let its behaviour sleep")
            if (
                isinstance(fault, Restart | Down)
                and (fault.at or isinstance(fault, Restart))
                and fault.process >= first_client
            ):
                raise UsageError(f"fault {fault}: a service's client does not restart; let it crash, or join late")
        for behaviour in byzantine.values():
            check_behaviour_fits(behaviour, self.protocol)
        check_declared_types(*self.protocol.messages, *{region.of: None for region in self.regions()})

    @property
    def n(self) -> int:
        """The number of processes."""
        return len(self.inputs)

    @property
    def pairs(self) -> int:
        """The number of pairs of a process and a memory that it may access."""
        return self.n * self.memories if self.graph is None else self.n + sum(map(len, self.graph.neighbours))

    @property
    def event_limit(self) -> int:
        """The maximum number of events in the trace of a round on Ray."""
        return self.max_events or default_event_limit(self.n, self.memories, self.duration is not None)

    def placement(self, machines: int) -> Placement:
        """Return the assignment of processes and memories to the given number of nodes."""
        return Placement.of(self.n, self.memories, machines, self.processes_per_actor, graph=self.graph is not None)

    def regions(self) -> list[Region]:
        """Return the regions that each memory holds.

        Raises:
            UsageError: the register size is invalid.
            ProtocolError: the protocol fails to declare its regions.
        """
        regions = regions_of(self.protocol, self.n) if self.memories else []
        if self.register_bytes is not None:
            regions = [dataclasses.replace(region, register_bytes=self.register_bytes) for region in regions]
        return regions

    def byzantine(self) -> dict[int, type[Behaviour]]:
        """Return a map from each Byzantine process to the behaviour that it runs instead of the protocol."""
        return {fault.process: fault.does for fault in self.faults if isinstance(fault, Byzantine)}


def _check_input(value: object) -> None:
    """Raise UsageError unless ``value`` fits in registers, messages and results, and equals itself (unlike NaN)."""
    match value:
        case str():
            check_utf8(value, "the input")
        case int() if not -(2**63) <= value < 2**64:
            raise UsageError(f"the input {value} has more than 64 bits; pass it as a string")
        case float() if not math.isfinite(value):
            raise UsageError(f"the input {value} is not a finite number; pass it as a string")
        case bytes() | int() | float():
            pass
        case _:
            raise UsageError(f"an input must be a string, bytes or a number, not {value!r}")


def check_size(processes: int, memories: int) -> None:
    """Raise UsageError if there are too many processes or memories. Call this before creating any of them."""
    if max(processes, memories) > MAX_PARTIES_PER_RUN:
        raise UsageError(
            f"{max(processes, memories):,} processes or memories are too many; the limit is {MAX_PARTIES_PER_RUN:,}, "
            "so use fewer, or `rayrdma scale` for Hybrid Ben-Or"
        )


def check_choice(what: str, value: str, known: tuple[str, ...]) -> None:
    """Raise UsageError unless ``value`` is one of ``known``."""
    if value not in known:
        raise UsageError(f"there is no {what} {value!r}; choose one of {', '.join(known)}")
