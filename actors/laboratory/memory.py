"""The actor that stands for a memory, or for several of them.

Over shm its processes operate on the segments by themselves, and the actor does nothing but make, empty and
end them: it takes no step when a process reads or writes, as the model wants it. Over channels nobody else has the
segments, and it is what operates on them.

Every memory has two parts: the protocol's regions, emptied for every instance, and the heartbeats, which go
on for ever; the number of the latter is ``-1 - number``. On a shared-memory graph heartbeats are messages.
"""

from __future__ import annotations

import os
import tempfile
import threading
from collections.abc import Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import ray

from rayrdma.actors.laboratory.devices import use_device
from rayrdma.actors.laboratory.participant_actor import PartyHost
from rayrdma.actors.laboratory.wiring import Wiring
from rayrdma.actors.objects.common import background_failures
from rayrdma.actors.process.live_process import Clockwork, kill_this_process
from rayrdma.actors.process.omega import PERIOD
from rayrdma.faults.plan import After
from rayrdma.model.operations import NAMES
from rayrdma.model.regions import Region
from rayrdma.transports.connection import Connection
from rayrdma.transports.frames import FrameRequest, frame_bytes
from rayrdma.transports.ray_channel import ChannelServer, forget_semaphores, make_channel
from rayrdma.transports.service import MemoryService, as_bytes
from rayrdma.transports.shm import Segment, ShmConnection
from rayrdma.transports.tcp import TcpServer

if TYPE_CHECKING:
    from rayrdma.transports.verbs.agent import VerbsMemory
    from rayrdma.transports.verbs.connection import VerbsConnection
    from rayrdma.transports.verbs.lines import Port

FOREVER = 2**63 - 1
"""A memory that crashed in this instance has crashed in all of them."""


class CountedService(MemoryService):
    """Of a memory that may crash at one of its operations: they take effect one after the other, and are counted."""

    def __init__(
        self, connection: Connection, regions: Sequence[Region], clockwork: Clockwork, turn: threading.Lock
    ) -> None:
        super().__init__(connection, regions)
        self._clockwork, self._turn = clockwork, turn

    def carry_out(self, request: FrameRequest) -> Any:
        with self._turn:
            answer = super().carry_out(request)
            self._clockwork.count(NAMES[request.kind])
        return answer


class MemoryHost(PartyHost):
    """The memories of one actor. Made into an actor by `MemoryActor`."""

    def __init__(self, wiring: Wiring, numbers: list[int]) -> None:
        self._wiring = wiring
        self._n = wiring.scenario.n
        self._numbers = numbers
        self._segments: dict[int, Segment] = {}
        self._clockworks = {number: Clockwork(None, kill_this_process) for number in numbers}
        self._turn = threading.Lock()
        self._registered: dict[int, VerbsMemory] = {}
        self._relayed: list[tuple[MemoryService, VerbsConnection, Port]] = []
        self._secrets: dict[int, str] = {}
        self._servers: list[ChannelServer] = []

    def open(self, transport: str, secrets: Mapping[int, str]) -> dict[int, dict[str, Any]]:
        """Make the memories, in shared memory, behind a device or behind channels.

        Args:
            secrets: of each process, by which others than shared memory know who asks.
        Returns:
            What `MemoryAddress` says of where each memory is reached.
        Raises:
            EnvironmentProblem: no room for a segment, or the device refused.
        """
        opened: dict[int, dict[str, Any]] = {}
        self._secrets = dict(secrets)
        folder = self._wiring.folder
        if transport != "shm":
            endpoint = f"tcp://{ray.util.get_node_ip_address()}:*"
            report = partial(background_failures.update, "")  # an experiment has no status, so failures are only logged
            server = TcpServer(endpoint, self._secrets.__getitem__, self._serve, report=report)
        for number in self._numbers:
            parts = self._wiring.parts_of(number).items()
            if transport == "shm":
                opened[number] = {"segments": tuple(self._map(folder, part, regions) for part, regions in parts)}
                continue
            opened[number] = {"server": server.address}
            if transport == "verbs":
                opened[number]["agents"] = tuple(self._register(part, regions) for part, regions in parts)
            # Behind a device these only refuse, to processes out of reach. On another machine there is no such folder.
            with tempfile.TemporaryDirectory(dir=folder if os.path.isdir(folder) else None) as own:
                for part, regions in parts:
                    self._map(own, part, regions)
        return opened

    def _map(self, folder: str, part: int, regions: list[Region]) -> str:
        path = f"{folder}/{part}"
        self._segments[part] = Segment.create(path, self._n, regions)
        return path

    def _register(self, part: int, regions: list[Region]) -> str:
        from rayrdma.transports.verbs.agent import VerbsMemory  # pyverbs is loaded only where it is used

        address = ray.util.get_node_ip_address()
        secrets = {secret: process for process, secret in self._secrets.items() if self._wiring.reaches(process, part)}
        memory = VerbsMemory(use_device(), address, regions, secrets, n=self._n)
        self._registered[part] = memory
        if part < 0:
            memory.reset(0)
        return memory.address

    def unlink(self) -> None:
        """All segments and channels are open on both ends: their files are not needed, and can not be left behind."""
        for segment in self._segments.values():
            segment.unlink()
        forget_semaphores()

    def reset(self, instance: int) -> None:
        """Empty the protocol's regions for a new instance; what belongs to older ones takes no effect any more."""
        for number in self._numbers:
            for kept in (self._segments, self._registered):
                if number in kept:
                    kept[number].reset(instance)

    def crash(self, number: int) -> None:
        """A crash of one memory among several: it answers nothing any more."""
        for part in self._wiring.parts_of(number):
            self._segments[part].crash(FOREVER)
            if part in self._registered:
                self._registered[part].crash()

    def crash_after(self, number: int, after: After) -> None:
        """Die right after an operation has taken effect; only a memory that answers by itself can count them."""
        self._clockworks[number].crash_after = after

    def accept(self, number: int, process: int, requests: Any, reader: Any, node: str) -> Any:
        """Serve one process over a pair of channels; the channel of the replies."""
        replies = make_channel(reader, node, frame_bytes(self._wiring.scenario.regions()))
        pause = 0.0 if number >= 0 else PERIOD / 2
        self._servers.append(ChannelServer(self._serve(number, process), process, requests, replies, pause))
        return replies

    def _serve(self, part: int, process: int) -> MemoryService:
        """What carries out the operations that a process sends here."""
        number = max(part, -1 - part)
        regions = as_bytes(self._wiring.parts_of(number)[part])
        if part in self._registered and self._wiring.reaches(process, number):
            return self._relay(part, process, regions)
        connection = ShmConnection(self._segments[part], regions, process, 0)
        if part < 0:
            return MemoryService(connection, regions)
        return CountedService(connection, regions, self._clockworks[number], self._turn)

    def _relay(self, part: int, process: int, regions: list[Region]) -> MemoryService:
        """For a process that has no device, on a memory that is behind one."""
        from rayrdma.transports.verbs.connection import VerbsConnection
        from rayrdma.transports.verbs.lines import Port

        port = Port(use_device())
        memory = self._registered[part]
        connection = VerbsConnection(port, memory.address, self._secrets[process], regions, process, self._n)
        service = MemoryService(connection, regions, waits=True)
        self._relayed.append((service, connection, port))
        return service

    def close(self) -> None:
        """Let go of everything, in order."""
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
"""`MemoryHost` as a Ray actor."""
