"""The Ray actor that hosts one or more memories of an experiment.

A *memory* is a set of registers that the protocol's processes access remotely, stored in shared-memory *segments*. With
the shm transport, processes access the segments directly, and the actor only creates, resets and closes them. It takes
no step when a process reads or writes, as the model requires. With Ray channels, only the actor maps the segments, and
it executes the operations that processes send to it.

The memory with id k has two *parts*. Part k holds the protocol's regions and is reset for every *instance* (run of the
protocol). Part -1 - k holds the heartbeats and is never reset. On a shared-memory graph there is no second part,
because heartbeats are sent as messages.
"""

from __future__ import annotations

import os
import tempfile
import threading
from collections.abc import Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import ray

from rayrdma.actors.laboratory.devices import shared_device
from rayrdma.actors.laboratory.participant_actor import ParticipantHost
from rayrdma.actors.laboratory.wiring import Wiring
from rayrdma.actors.process.live_process import CrashCountdown, kill_this_process
from rayrdma.actors.process.omega import HEARTBEAT_PERIOD_S
from rayrdma.actors.replicated.common import background_failures
from rayrdma.laboratory.faults.plan import After
from rayrdma.model.operations import OPERATION_NAMES
from rayrdma.model.regions import Region
from rayrdma.transports.connection import Connection
from rayrdma.transports.ray_channel import ChannelServer, make_channel, unlink_semaphores
from rayrdma.transports.service import MemoryService, as_bytes
from rayrdma.transports.shm import Segment, ShmConnection
from rayrdma.transports.tcp import TcpServer
from rayrdma.transports.wire_format import FrameRequest, frame_bytes

if TYPE_CHECKING:
    from rayrdma.transports.verbs.agent import VerbsMemory
    from rayrdma.transports.verbs.connection import VerbsConnection
    from rayrdma.transports.verbs.lines import Port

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
            self._crash_countdown.count(OPERATION_NAMES[request.kind])
        return answer


class MemoryHost(ParticipantHost):
    """The memories that one actor hosts. `MemoryActor` wraps this class as a Ray actor."""

    def __init__(self, wiring: Wiring, numbers: list[int]) -> None:
        self._wiring = wiring
        self._n = wiring.scenario.n
        self._numbers = numbers
        self._segments: dict[int, Segment] = {}
        self._crash_countdowns = {number: CrashCountdown(None, kill_this_process) for number in numbers}
        self._operation_lock = threading.Lock()
        self._registered: dict[int, VerbsMemory] = {}
        self._relayed: list[tuple[MemoryService, VerbsConnection, Port]] = []
        self._secrets: dict[int, str] = {}
        self._servers: list[ChannelServer] = []

    def open(self, transport: str, secrets: Mapping[int, str]) -> dict[int, dict[str, Any]]:
        """Create this actor's memories and make them reachable over ``transport``.

        Args:
            transport: "shm", "verbs" or "ray-channel".
            secrets: each process's token, by process id. Transports other than shm use it to authenticate the process.
        Returns:
            For each memory, the `MemoryAddress` fields that say how to reach it.
        Raises:
            EnvironmentProblem: there is no space for a segment, or the RDMA device rejected the memory.
        """
        opened: dict[int, dict[str, Any]] = {}
        self._secrets = dict(secrets)
        directory = self._wiring.folder
        if transport != "shm":
            endpoint = f"tcp://{ray.util.get_node_ip_address()}:*"
            # An experiment has no status page to report background failures to, so they are only logged.
            report = partial(background_failures.update, "")
            server = TcpServer(endpoint, self._secrets.__getitem__, self._serve, report=report)
        for number in self._numbers:
            parts = self._wiring.parts_of(number).items()
            if transport == "shm":
                opened[number] = {"segments": tuple(self._map(directory, part, regions) for part, regions in parts)}
                continue
            opened[number] = {"server": server.address}
            if transport == "verbs":
                opened[number]["agents"] = tuple(self._register(part, regions) for part, regions in parts)
            # With verbs, these segments serve only to reject operations from processes that may not reach the memory.
            # The run's directory exists only on the coordinator's host, so other hosts use the default.
            with tempfile.TemporaryDirectory(dir=directory if os.path.isdir(directory) else None) as own:
                for part, regions in parts:
                    self._map(own, part, regions)
        return opened

    def _map(self, directory: str, part: int, regions: list[Region]) -> str:
        path = f"{directory}/{part}"
        self._segments[part] = Segment.create(path, self._n, regions)
        return path

    def _register(self, part: int, regions: list[Region]) -> str:
        from rayrdma.transports.verbs.agent import VerbsMemory  # imported lazily, because pyverbs is optional

        address = ray.util.get_node_ip_address()
        secrets = {secret: process for process, secret in self._secrets.items() if self._wiring.reaches(process, part)}
        memory = VerbsMemory(shared_device(), address, regions, secrets, n=self._n)
        self._registered[part] = memory
        if part < 0:
            memory.reset(0)
        return memory.address

    def unlink(self) -> None:
        """Remove the files of the segments and channels, so that a crash cannot leave them behind.

        Call this only after all processes have connected, because they open the files by name.
        """
        for segment in self._segments.values():
            segment.unlink()
        unlink_semaphores()

    def reset(self, instance: int) -> None:
        """Clear the protocol's regions for a new instance. Operations of older instances no longer take effect."""
        for number in self._numbers:
            for parts in (self._segments, self._registered):
                if number in parts:
                    parts[number].reset(instance)

    def crash(self, number: int) -> None:
        """Crash one memory without killing the actor, which hosts others. The memory never responds again."""
        for part in self._wiring.parts_of(number):
            self._segments[part].crash(ALL_INSTANCES)
            if part in self._registered:
                self._registered[part].crash()

    def crash_after(self, number: int, after: After) -> None:
        """Make the actor kill itself right after the operation on memory ``number`` that ``after`` selects.

        This works only if the actor executes the operations itself, because otherwise it cannot count them.
        """
        self._crash_countdowns[number].crash_after = after

    def accept(self, number: int, process: int, requests: Any, reader: Any, node: str) -> Any:
        """Serve one process's requests from the channel ``requests``, and return the channel for the replies."""
        replies = make_channel(reader, node, frame_bytes(self._wiring.scenario.regions()))
        pause = 0.0 if number >= 0 else HEARTBEAT_PERIOD_S / 2
        self._servers.append(ChannelServer(self._serve(number, process), process, requests, replies, pause))
        return replies

    def _serve(self, part: int, process: int) -> MemoryService:
        """Return the service that executes a process's operations on one part of a memory."""
        number = max(part, -1 - part)
        regions = as_bytes(self._wiring.parts_of(number)[part])
        if part in self._registered and self._wiring.reaches(process, number):
            return self._relay(part, process, regions)
        connection = ShmConnection(self._segments[part], regions, process, 0)
        if part < 0:
            return MemoryService(connection, regions)
        return CountedService(connection, regions, self._crash_countdowns[number], self._operation_lock)

    def _relay(self, part: int, process: int, regions: list[Region]) -> MemoryService:
        """Return a service that forwards operations to an RDMA memory on behalf of a process without an RDMA device."""
        from rayrdma.transports.verbs.connection import VerbsConnection
        from rayrdma.transports.verbs.lines import Port

        port = Port(shared_device())
        memory = self._registered[part]
        connection = VerbsConnection(port, memory.address, self._secrets[process], regions, process, self._n)
        service = MemoryService(connection, regions, waits=True)
        self._relayed.append((service, connection, port))
        return service

    def close(self) -> None:
        """Release all resources. Services and connections are closed before the ports and memories that they use."""
        for service, _, _ in self._relayed:
            service.close()
        for server in self._servers:
            server.close()
        for _, connection, port in self._relayed:
            connection.close()
            port.close()
        for memory in self._registered.values():
            memory.close()
        for segment in self._segments.values():
            segment.close()


MemoryActor = ray.remote(num_cpus=0, max_restarts=0, max_task_retries=0, max_concurrency=8)(MemoryHost)
"""The Ray actor class for `MemoryHost`."""
