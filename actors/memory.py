"""The Ray actor that hosts one or more memories of an experiment.

A *memory* is a set of registers that the protocol's processes access remotely. An actor stores all of its own in one
`Arena`. With the shm transport, processes access that directly, and the actor only creates and resets it. It takes no
step when a process reads or writes, as the model requires. With TCP or Ray, only the actor maps the arena, and it
executes the operations that processes send to it.
"""

from __future__ import annotations

import os
import tempfile
import threading
from collections.abc import Collection, Mapping, Sequence
from contextlib import AbstractContextManager
from functools import cache, partial
from typing import TYPE_CHECKING, Any

import ray

from rayrdma.actors.devices import shared_device, why_device_failed
from rayrdma.actors.memory_layout import MemoryLayout, without_value_files
from rayrdma.actors.open_files import reserve_files
from rayrdma.actors.participant_actor import ParticipantHost, collect_garbage_rarely
from rayrdma.actors.tracing.effects import EffectLog, NumberedProxy
from rayrdma.actors.transport_choice import SHM, VERBS
from rayrdma.actors.wiring import FIRST_INSTANCE, ActorTrace, Wiring
from rayrdma.framework.common import background_failures
from rayrdma.laboratory.faults.plan import After, Crash
from rayrdma.model.operations import OPERATION_NAMES
from rayrdma.model.regions import Region
from rayrdma.system.process.live_process import CrashCountdown
from rayrdma.transports.connection import PENDING, Connection
from rayrdma.transports.multiplex import BatchService
from rayrdma.transports.ray_channel import RayServer
from rayrdma.transports.service import MemoryService, as_bytes
from rayrdma.transports.shm import Arena, ShmConnection
from rayrdma.transports.tcp import TCP, TcpServer
from rayrdma.transports.wire_format import FrameRequest

if TYPE_CHECKING:
    from rayrdma.actors.verbs_connection import MonitoredConnection
    from rayrdma.transports.verbs.agent import VerbsMemory
    from rayrdma.transports.verbs.lines import Port

FILES_PER_AGENT = 3
ALL_INSTANCES = 2**63 - 1
"""The highest instance number. Passing it to `Segment.crash` marks a memory as crashed in every instance."""


class CountedService(MemoryService):
    """A memory service that executes operations one at a time and counts them, to crash at a planned operation."""

    def __init__(
        self, connection: Connection, regions: Sequence[Region], clockwork: CrashCountdown, turn: threading.Lock
    ) -> None:
        super().__init__(connection, regions)
        self._crash_countdown, self._lock = clockwork, turn

    def carry_out(self, request: FrameRequest) -> Any:
        with self._lock:
            answer = super().carry_out(request)
            has_crashed = self._crash_countdown.count(OPERATION_NAMES[request.kind])
        return PENDING if has_crashed else answer  # as in the simulator, the last operation takes effect unanswered


class MemoryHost(ParticipantHost):
    """The memories that one actor hosts. `MemoryActor` wraps this class as a Ray actor."""

    def __init__(self, wiring: Wiring, numbers: list[int]) -> None:
        collect_garbage_rarely(len(numbers))
        self._wiring = wiring
        self._layout = MemoryLayout(wiring.scenario)
        self._raw_regions = cache(lambda memory: as_bytes(without_value_files(self._layout.regions(memory))))
        self._numbers = numbers
        self._arena: Arena | None = None
        self._crashed: set[int] = set()
        self._effects = EffectLog(tempfile.TemporaryFile()) if wiring.is_traced else None  # noqa: SIM115
        self._crashed_by_count: set[int] = set()
        self._has_new_crash = threading.Event()
        self._never_crashes = CrashCountdown(None, lambda: None)
        self._crash_countdowns = {
            fault.memory: CrashCountdown(fault.at, partial(self._crash_by_count, fault.memory))
            for fault in wiring.scenario.faults
            if isinstance(fault, Crash) and fault.memory is not None and isinstance(fault.at, After)
        }
        self._operation_lock = threading.Lock()
        self._registered: dict[int, VerbsMemory] = {}
        self._relayed: list[tuple[int, MemoryService, MonitoredConnection, Port]] = []
        self._secrets: Mapping[int, str] = {}
        self._host_of: Mapping[int, int] = {}
        self._ray_server = RayServer(self._serve_host)

    def open(
        self, transports: Collection[str], secrets: Mapping[int, str], host_of: Mapping[int, int]
    ) -> tuple[str, dict[int, str]]:
        """Create this actor's memories and make them reachable.

        Args:
            transports: those that the processes use to reach them.
            secrets: each process's token, by process id. Transports other than shm use it to authenticate the process.
            host_of: the host that may speak for each process.
        Returns:
            The ``server`` and the ``agents`` of a `MemoryAddress`.
        Raises:
            EnvironmentProblem: there is no space for the memories, or the RDMA device rejected the memory.
        """
        self._secrets = secrets
        self._host_of = host_of
        agents = {}
        if SHM in transports:
            path = self._wiring.arena_path(self._numbers)
            self._arena = Arena.create(path, self._layout.segments(self._numbers), FIRST_INSTANCE)
            return "", {}
        if VERBS in transports:
            reserve_files(sum(FILES_PER_AGENT + len(self._layout.users(number)) for number in self._numbers))
            agents = {number: self._register(number) for number in self._numbers}
        else:
            # The run's directory exists only on the coordinator's node, so other nodes use the default.
            directory = self._wiring.folder
            with tempfile.TemporaryDirectory(dir=directory if os.path.isdir(directory) else None) as own:
                layouts = self._layout.segments(self._numbers, has_value_files=False)
                self._arena = Arena.create(f"{own}/memories", layouts, FIRST_INSTANCE)
        if TCP not in transports:
            return "", agents
        reserve_files(len({*host_of.values()}))
        endpoint = f"tcp://{ray.util.get_node_ip_address()}:*"
        # An experiment has no status page to report background failures to, so they are only logged.
        report = partial(background_failures.update, "")
        server = TcpServer(endpoint, secrets.__getitem__, lambda _, host: self._serve_host(host), report=report)
        return server.address, agents

    def _register(self, number: int) -> str:
        from rayrdma.transports.verbs.agent import VerbsMemory  # imported lazily, because pyverbs is optional

        address = ray.util.get_node_ip_address()
        ranks = {self._secrets[process]: rank for rank, process in enumerate(self._layout.users(number))}
        self._registered[number] = VerbsMemory(shared_device(), address, self._layout.regions(number), ranks)
        return self._registered[number].address

    def unlink(self) -> None:
        """Remove the file of the memories, so that a crash cannot leave it behind.

        Call this only after all processes have connected, because they open the file by name.
        """
        if self._arena is not None:
            self._arena.path.unlink(missing_ok=True)

    def reset(self, instance: int) -> None:
        """Clear the protocol's regions for a new instance. Operations of older instances no longer take effect."""
        if self._effects is not None:
            self._effects.start(instance)
        if self._arena is not None and instance != FIRST_INSTANCE:  # it was created for that one
            for number in self._numbers:
                self._arena.segment(number).reset(instance)
        for memory in self._registered.values():
            with _explain_device_errors():
                memory.reset(instance)

    def crash(self, numbers: Collection[int]) -> None:
        """Crash some memories. They never respond again, whether or not the actor is killed afterwards."""
        self._crashed.update(numbers)
        for number in numbers:
            if self._arena is None:
                with _explain_device_errors():
                    self._registered[number].crash()
            else:
                self._arena.segment(number).crash(ALL_INSTANCES)
        self._release_relays()

    def _release_relays(self) -> None:
        """Stop waiting for crashed RDMA memories, which would hold up the other operations of a link."""
        for number, service, _, _ in self._relayed:
            if number in self._crashed:
                service.close()

    def _crash_by_count(self, number: int) -> None:
        self.crash([number])
        self._crashed_by_count.add(number)
        self._has_new_crash.set()

    def crashed_by_count(self) -> set[int]:
        """Return the memories that have crashed at their planned operations."""
        with self._operation_lock:  # an operation may be about to crash its memory
            return self._crashed_by_count.copy()

    def hold(self) -> set[int]:
        """Block until another memory has crashed at its planned operation, and return all that have."""
        self._has_new_crash.wait()
        self._has_new_crash.clear()
        return self.crashed_by_count()

    def traced(self) -> ActorTrace:
        """Return what a traced round has recorded here."""
        assert self._effects is not None
        with self._operation_lock:  # an operation may be about to crash its memory
            return ActorTrace(self._effects.entries(), crashed_memories=self._crashed.copy())

    def device_failures(self) -> dict[int, str]:
        """Return the memories that a failed RDMA device has cut off here, and why."""
        if self._registered and (why := why_device_failed()):
            return dict.fromkeys(self._registered, why)
        return {number: why for number, _, connection, _ in self._relayed if (why := connection.failure)}

    def execute(self, host: int, frame: bytes) -> bytes | None:
        """Execute a batch of operations that a host sends over Ray, and return the replies."""
        return self._ray_server.apply(host, frame)

    def _serve_host(self, host: int) -> BatchService:
        return BatchService(partial(self._serve, host))

    def _serve(self, host: int, number: int, process: int) -> MemoryService:
        """Return the service that executes a process's operations on a memory, as they arrive from a host."""
        if self._host_of[process] != host or process not in self._layout.users(number):
            raise LookupError(f"the actor of p{host} may not access m{number} as p{process}")
        regions = self._raw_regions(self._layout.representative(number))
        if self._arena is None:
            return self._relay(number, process, regions)
        connection: Any = ShmConnection(self._arena.segment(number), regions, self._layout.rank(process, number), 0)
        if self._effects is not None:
            connection = NumberedProxy(connection, self._effects, number, process, self._layout.declared)
        countdown = self._crash_countdowns.get(number, self._never_crashes)
        return CountedService(connection, regions, countdown, self._operation_lock)

    def _relay(self, number: int, process: int, regions: list[Region]) -> MemoryService:
        """Return a service that forwards operations to an RDMA memory on behalf of a process without an RDMA device."""
        from rayrdma.actors.verbs_connection import MonitoredConnection
        from rayrdma.transports.verbs.lines import Port

        port = Port(shared_device())
        agent = self._registered[number].address
        users = self._layout.users(number)
        connection = MonitoredConnection(port, agent, self._secrets[process], regions, users.index(process), len(users))
        service = MemoryService(connection, regions, waits=True)
        self._relayed.append((number, service, connection, port))
        self._release_relays()
        return service

    def close(self) -> None:
        """Release all resources. Services and connections are closed before the ports and memories that they use."""
        for _, service, _, _ in self._relayed:
            service.close()
        for _, _, connection, port in self._relayed:
            connection.close()
            port.close()
        for memory in self._registered.values():
            memory.close()
        if self._effects is not None:
            self._effects.close()


def _explain_device_errors() -> AbstractContextManager[None]:
    from rayrdma.actors.verbs_connection import explain_device_errors

    return explain_device_errors()


MemoryActor = ray.remote(num_cpus=0, max_restarts=0, max_task_retries=0, max_concurrency=8)(MemoryHost)
"""The Ray actor class for `MemoryHost`."""
