"""A memory for replicated actors: it outlives its agent, grows on request, and admits processes as they connect.

Its processes can crash, but they are not Byzantine. They therefore share one protection domain for reading, and the
registrations of the large regions, each of which would otherwise count against the limit on locked memory once per
process. Their queue pairs for reading cannot be retired, so `_give` and `_grow` each keep a reused key harmless.
"""

from __future__ import annotations

import contextlib
import math
import mmap
from collections.abc import Sequence
from pathlib import Path

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.permissions import Permission
from rayrdma.model.regions import Region

from .agent import Part, Reading, VerbsMemory, Writing
from .device import MAY_READ, Device, DeviceMemory, Registration
from .files import RegionFile
from .handshake import Grow, HandshakeReply, HandshakeRequest, Recall
from .layout import Spilled, layout_of

UNKNOWN_GRANT = -1
"""Stands for the grant that a writer had from the previous agent."""


class DurableMemory(VerbsMemory):
    """A memory whose files exist. It has no thread; a `VerbsServer` passes it the requests.

    Raises:
        FileNotFoundError: the files have been removed. An empty memory must never take their place.
    """

    max_lateness = math.inf  # a process numbers its requests by incarnation, so every lower number is a late request

    def __init__(self, device: Device, prefix: Path, regions: Sequence[Region], n: int) -> None:
        self._files = {region.name: RegionFile(prefix, regions, region.name) for region in regions if not region.covers}
        super().__init__(device, None, regions, {}, n=n)
        self._instance, self._reading_domain = 0, device.domain()
        self._shared: dict[str, Registration] = {}
        self._outgrown: list[DeviceMemory] = []
        self._inherited = {name: part.permission.writers for name, part in self._parts.items()}

    @property
    def exists(self) -> bool:
        """Whether the memory's files are still there."""
        return next(iter(self._files.values())).path.exists()

    def _new_part(self, region: Region, n: int) -> Part:
        file = self._files[region.name]
        part = Part(region, layout_of(region, n), DeviceMemory(file.map()))
        part.permission = file.read_permission()
        return part

    def _register_for_reading(self, reading: Reading, part: Part) -> Registration:
        if not isinstance(part.layout, Spilled):
            return super()._register_for_reading(reading, part)
        if (name := part.region.name) not in self._shared:  # no process ever loses its read permission here
            self._shared[name] = Registration(self._reading_domain, part.memory, MAY_READ)
        return self._shared[name]

    def _admit(self, process: int) -> None:
        if process not in self._reading:
            self._reading[process] = Reading(self._device, self._reading_domain)
            for name, part in self._parts.items():
                writing = self._writing[process, name] = Writing(self._device, part.access)
                if process in self._inherited[name] and process in part.permission.writers:
                    writing.left = UNKNOWN_GRANT, part.records()
            self._processes.append(process)
        # An earlier registration may have failed.
        for name, part in self._parts.items():
            permission = part.permission
            lacks_reading = process in permission.readers and name not in self._reading[process].registrations
            if lacks_reading or (process in permission.writers and not self._writing[process, name].allowed):
                super()._give(name, permission)

    def _give(self, name: str, new: Permission) -> None:
        self._files[name].write_permission(new)
        self._inherited[name] &= new.writers
        for process, reading in self._reading.items():
            # Its key may recur in another process's registration of this region. A read that times out is retried.
            if name in reading.registrations and process not in new.readers:
                reading.drop_pair()
        super()._give(name, new)

    def _recall(self, process: int, what: Recall) -> bytes | None:
        if self._writing[process, what.region].left[0] == UNKNOWN_GRANT:  # nobody else has written since the restart
            what = Recall(what.region, what.register, UNKNOWN_GRANT)
        return super()._recall(process, what)

    def _reply(self, process: int, request: HandshakeRequest) -> HandshakeReply:
        self._admit(process)
        if isinstance(what := request.what, Grow) and self._writing[process, what.region].allowed:
            self._grow(process, what)
        return super()._reply(process, request)

    def _grow(self, process: int, what: Grow) -> None:
        """Extend a region for its writer, which has no write in flight. The writer and all readers get new keys."""
        name, part, file = what.region, self._parts[what.region], self._files[what.region]
        if what.size <= part.memory.size:
            return
        writing = self._writing[process, name]
        with contextlib.ExitStack() as undo:
            undo.callback(file.truncate, part.memory.size)
            try:
                file.extend(what.size)
            except OSError as error:
                raise EnvironmentProblem(
                    f"{file.path.parent} has no space for {what.size:,} bytes ({error.strerror}); free shared memory"
                ) from error
            memory = DeviceMemory(file.map())
            undo.callback((for_reading := Registration(self._reading_domain, memory, MAY_READ)).close)
            for_writing = Registration(writing.domain, memory, writing.access)
            undo.pop_all()
        self._renew()
        for old in self._shared[name], writing.registration:
            assert old is not None
            old.close()
        # Readers still have the old address and key. If another mapping got both, they would read the wrong bytes.
        self._outgrown.append(part.memory)
        part.memory.bytes.madvise(mmap.MADV_DONTNEED)  # keep only the addresses; the pages belong to the file
        part.memory, self._shared[name], writing.registration = memory, for_reading, for_writing
        for reading in self._reading.values():
            reading.registrations[name] = for_reading

    def close(self) -> None:
        super().close()
        self._reading_domain.close()
        self._outgrown.clear()
