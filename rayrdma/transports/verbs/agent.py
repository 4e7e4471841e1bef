"""The memory's side of the verbs transport: its registered regions, and the trusted agent that controls access.

The device serves reads, writes and swaps without the CPU. Processes contact the agent to connect queue pairs and to
change permissions. For a permission change, the agent evaluates the region's policy, reconfigures the device, and
responds once no operation of a process that lost its permission can still take effect.

**Queue pairs.** After the device rejects an operation, both ends of the queue pair are unusable until they are
reconnected. An access that can be revoked must therefore not share a queue pair with one that remains valid. A process
has one queue pair for its reads of all regions, and one for its writes and swaps in each of the w regions that it may
ever write. That makes 1 + w queue pairs per (process, memory).

**Isolation.** A process's reads have their own protection domain, with a registration of each region that it may read.
So do its writes to each region. A key that was given to another process is not valid in these domains.

**Revocation.** Read permission is revoked by deregistration. For write permission, see `Revocation`.

**Grants.** A *grant* lasts from a registration to its deregistration. It has a number, because its key may recur in a
later grant. `endpoint` explains why the device still rejects a write that was meant for an earlier one.

**Instances.** All grants end with their protocol instance, so the device rejects a process that is still in an old one.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable, Mapping
from enum import Enum
from typing import Any

from rayrdma.model.errors import EnvironmentProblem, RayrdmaError
from rayrdma.model.permissions import Permission
from rayrdma.model.regions import Region

from .device import MAY_READ, MAY_SWAP, MAY_WRITE, NOTHING, Device, DeviceMemory, Registration
from .endpoint import Endpoint
from .handshake import (
    Address,
    ChangeAccess,
    Connect,
    Grow,
    HandshakeReply,
    HandshakeRequest,
    HandshakeServer,
    Keys,
    Learn,
    Recall,
    Settle,
)
from .layout import MAX_PROCESSES, TORN, Committed, InPlace, layout_of

_STOP_CHECK_INTERVAL_MS = 100
"""How often the agent's thread checks whether it should exit."""
_LIFE = 1 << 32
"""An upper bound on the requests of one incarnation of a process.

Each incarnation numbers its requests from a random start. A number that is lower than the last one by less than this
bound is therefore a late request, and any other comes from a new incarnation.
"""


class Forgotten(EnvironmentProblem):
    """The agent no longer knows whether a write took effect. Repeating the request cannot help."""


class Revocation(Enum):
    """The mechanism that revokes a process's write permission.

    ``REGISTRATION`` removes the process's memory registration, and creates a new one when the process regains the
    permission. It is a barrier on every device, so every memory uses it unless an experiment asks for the other.

    ``FLAGS`` changes the access flags of the process's queue pair, which stays usable. That takes one command to the
    device, and is the fast path of Mu (section 5.2). It is unsafe in general. The drivers irdma, and bnxt_re before
    Linux 6.13, ignore the change. The kernel's software devices check the flags when a packet arrives and copy the data
    later, and a change of the flags does not wait for that copy.
    """

    FLAGS = "queue-pair access flags"
    REGISTRATION = "deregistration"


class Reading(Endpoint):
    """One process's resources for reading: a queue pair, and a registration of each region that it may read.

    It is retired only with its instance. Until then, an old key that recurs in its domain reads only what the process
    may read at that moment.
    """

    def __init__(self, device: Device, domain: Any = None) -> None:
        super().__init__(device, domain)
        self.registrations: dict[str, Registration] = {}


class Writing(Endpoint):
    """One process's resources for writing to one region.

    Attributes:
        access: the access flags that the process needs in order to write.
        allowed: whether the process currently has write permission.
        left: for a region that is written in place, the process's last grant and a copy of the region from the moment
            when it lost its permission. The copy shows whether a write with an unknown outcome took effect.
    """

    def __init__(self, device: Device, access: int) -> None:
        super().__init__(device)
        self.access = access
        self.registration: Registration | None = None
        self.allowed = False
        self.left: tuple[int, bytes] = (0, b"")

    def end_grant(self) -> None:
        """Close the registration, if there is one, and retire the queue pair."""
        if self.registration is not None:
            self.registration.close()
            self.registration = None
            self.retire()


class Part:
    """One region of the memory: its bytes, its layout and its current permission."""

    def __init__(self, region: Region, layout: InPlace | Committed, memory: DeviceMemory | None = None) -> None:
        self.region = region
        self.layout = layout
        self.memory = memory or DeviceMemory(layout.size)
        self.permission = region.permission

    def records(self) -> bytes:
        """Return a copy of the region, without any heap."""
        return self.memory.bytes[: self.layout.size]

    @property
    def access(self) -> int:
        """The access flags that a writer needs.

        Only the `Committed` layout allows RDMA atomics. They are withheld elsewhere because a swap returns the old
        word, which would let a process read without read permission.
        """
        return MAY_WRITE if isinstance(self.layout, InPlace) else MAY_SWAP


class VerbsMemory:
    """A memory that processes access through an RDMA device, with the agent thread that manages it.

    Args:
        host: the address on which the agent listens. With None it has no thread, and the caller must call `handle`.
        regions: the memory's regions. A view that covers other regions gets no storage.
        secrets: maps each authorised process's secret to its id. The agent identifies requesters by their secrets.
        revocation: the mechanism that revokes write permission; None selects the safe one.
        n: the number of processes in the run; None derives it from the highest id in ``secrets``.

    Attributes:
        address: the address to which processes send requests for the agent.

    Raises:
        EnvironmentProblem: the device lacks a required feature, or the limit on locked memory is too low.
    """

    max_lateness: float = _LIFE

    def __init__(
        self,
        device: Device,
        host: str | None,
        regions: Iterable[Region],
        secrets: Mapping[str, int],
        revocation: Revocation | None = None,
        n: int | None = None,
    ) -> None:
        self._device = device
        self._processes = sorted(secrets.values())
        n = n or self._processes[-1] + 1
        self._highest = self._processes[-1] if secrets else n - 1
        if n > MAX_PROCESSES:
            raise EnvironmentProblem(
                f"over verbs a memory supports at most {MAX_PROCESSES} processes, not {n}; use another transport"
            )
        self.revocation = revocation or Revocation.REGISTRATION
        self._parts = {region.name: self._new_part(region, n) for region in regions if not region.covers}
        self._completions = device.completions(depth=1)  # a memory posts no requests, so nothing completes
        self._reading = {process: Reading(device) for process in self._processes}
        self._writing = {
            (process, name): Writing(device, part.access)
            for process in self._processes
            for name, part in self._parts.items()
        }
        self._stale: list[Writing] = []
        self._answered: dict[int, HandshakeReply] = {}
        self._instance = -1
        self._lock = threading.Lock()
        self._crashed = self._closing = False
        self._thread: threading.Thread | None = None
        if host is not None:
            server = HandshakeServer(f"tcp://{host}:*", dict(secrets).get)
            self.address = server.address
            self._thread = threading.Thread(target=self._serve, args=(server,), name="agent", daemon=True)
            self._thread.start()

    def _new_part(self, region: Region, n: int) -> Part:
        return Part(region, layout_of(region, n))

    # Instances

    def reset(self, instance: int) -> None:
        """Open a protocol instance, with empty registers and the initial permissions. Reject all other instances."""
        with self._lock:
            for name in self._parts:
                self._give(name, Permission())
            self._renew()
            for reading in self._reading.values():
                reading.retire()
            for name, part in self._parts.items():
                part.memory.bytes[:] = bytes(part.memory.size)
                self._give(name, part.region.permission)
            self._instance = instance

    def crash(self) -> None:
        """Stop responding, as if the memory's host and its device had died."""
        with self._lock:
            self._crashed = True
            self._drop_pairs()

    def close(self) -> None:
        """Stop the agent and release all device resources."""
        self._closing = True
        if self._thread is not None:
            self._thread.join()
        with self._lock:
            self._drop_pairs()
            for reading in self._reading.values():
                for registration in reading.registrations.values():
                    registration.close()
            for writing in self._writing.values():
                if writing.registration is not None:
                    writing.registration.close()
            for held in self._all_held():
                held.close()
            self._reading, self._writing = {}, {}
            self._completions.close()

    def _all_held(self) -> list[Endpoint]:
        return [*self._reading.values(), *self._writing.values()]

    def _drop_pairs(self) -> None:
        for held in self._all_held():
            held.drop_pair()

    @property
    def queue_pairs(self) -> int:
        """The number of queue pairs that the memory has, to all processes."""
        return sum(held.pair is not None for held in self._all_held())

    # Permissions

    def _give(self, name: str, new: Permission) -> None:
        """Apply a permission on the device. Revoke before granting, so that access never exceeds what is allowed."""
        part = self._parts[name]
        old, part.permission = part.permission, new
        for process in self._processes:
            reading, writing = self._reading[process], self._writing[process, name]
            reads = process in new.readers
            if writing.allowed and (process not in new.writers or reads != (process in old.readers)):
                # A swap needs both read and write permission, so a change of either must end the write grant.
                self._revoke(writing, part)
            if name in reading.registrations and not reads:
                reading.registrations.pop(name).close()
        for process in self._processes:
            reading, writing = self._reading[process], self._writing[process, name]
            if process in new.readers and name not in reading.registrations:
                reading.registrations[name] = self._register_for_reading(reading, part)
            if process in new.writers and not writing.allowed:
                self._allow(writing, part.memory)

    def _register_for_reading(self, reading: Reading, part: Part) -> Registration:
        return Registration(reading.domain, part.memory, MAY_READ)

    def _revoke(self, writing: Writing, part: Part) -> None:
        """Revoke a process's write permission. When this returns, none of its writes to the region can take effect."""
        writing.allowed = False
        grant = writing.registration.grant if writing.registration is not None else 0
        if self.revocation is Revocation.FLAGS:
            self._set_flags(writing, NOTHING)
            self._stale.append(writing)
        else:
            writing.end_grant()
        if isinstance(part.layout, InPlace):
            writing.left = grant, part.records()

    def _allow(self, writing: Writing, memory: DeviceMemory) -> None:
        """Give write permission as a new grant, so that the process can detect that it was revoked in between."""
        if writing in self._stale:
            self._renew()
        if writing.registration is None:
            writing.registration = Registration(writing.domain, memory, writing.access)
        self._set_flags(writing, writing.access)
        writing.allowed = True

    def _renew(self) -> None:
        """End the grants of the writers that were revoked by flags.

        After a permission change this runs once the reply is sent, so that it adds no latency.
        """
        for writing in self._stale:
            writing.end_grant()
        self._stale.clear()

    def _set_flags(self, writing: Writing, access: int) -> None:
        """Set the access flags of a writer's queue pair. A failed queue pair gets them when it is reconnected."""
        if writing.pair is not None and writing.pair.access != access:
            if writing.pair.working:
                writing.pair.allow(access)
            else:
                writing.pair.access = access

    # Requests

    def _serve(self, server: HandshakeServer) -> None:
        while not self._closing:
            if (found := server.next(_STOP_CHECK_INTERVAL_MS)) is not None:
                try:
                    self.handle(server, *found)
                except RayrdmaError as error:
                    server.refuse(found[0], found[2].number, str(error))
        server.close()

    def handle(self, server: HandshakeServer, to: bytes, process: int, request: HandshakeRequest) -> None:
        """Execute a request unless it is a duplicate, and reply. Raise RayrdmaError, without a reply, if it fails."""
        with self._lock:
            if self._crashed:
                return
            answered = self._answered.get(process)
            if answered is not None and 0 <= (late := answered.number - request.number) < self.max_lateness:
                if not late:  # a retransmission: repeat the reply, but do not execute it again
                    server.answer(to, answered)
                return  # an older request was delayed on a broken connection and overtaken, so drop it
            self._answered[process] = reply = self._reply(process, request)
            server.answer(to, reply)
            self._renew()

    def _reply(self, process: int, request: HandshakeRequest) -> HandshakeReply:
        what, is_current = request.what, request.instance == self._instance
        if isinstance(what, Learn):
            return self._tell(process, request, self._parts)
        if isinstance(what, Connect) and what.region is None:
            return self._tell(process, request, self._parts, address=self._connect(process, what, is_current))
        if what.region not in self._parts:
            return self._tell(process, request, ())
        if isinstance(what, Connect):
            return self._tell(process, request, (what.region,), address=self._connect(process, what, is_current))
        if not is_current:
            return self._tell(process, request, ())
        if isinstance(what, ChangeAccess):
            self._change(process, what)
            return self._tell(process, request, (what.region,))
        if isinstance(what, Grow):
            return self._tell(process, request, (what.region,))
        if isinstance(what, Recall):
            return self._tell(process, request, (what.region,), value=self._recall(process, what))
        value = self._settle(what) if process in self._parts[what.region].permission.readers else None
        return self._tell(process, request, (what.region,), value=value)

    def _tell(self, process: int, request: HandshakeRequest, names: Iterable[str], **more: Any) -> HandshakeReply:
        """Build a reply with the process's current keys for the named regions.

        A request from another protocol instance than the memory's gets no keys.
        """
        keys, retired = {}, list[str | None]()
        if request.instance == self._instance:
            if self._reading[process].is_retired:
                retired.append(None)
            for name in names:
                read, writing = self._reading[process].registrations.get(name), self._writing[process, name]
                write = writing.registration if writing.allowed else None
                layout, memory = self._parts[name].layout, self._parts[name].memory
                slots = layout.slots(memoryview(memory.bytes), process) if isinstance(layout, Committed) else {}
                keys[name] = Keys(
                    base=memory.address,
                    read=read.key if read else 0,
                    write=write.key if write else 0,
                    slots=slots,
                    size=memory.size,
                    read_grant=read.grant if read else 0,
                    write_grant=write.grant if write else 0,
                )
                if writing.is_retired:
                    retired.append(name)
        return HandshakeReply(request.number, self._instance, keys, retired=retired, **more)

    def _connect(self, process: int, what: Connect, is_current: bool) -> Address:
        """Connect or reconnect a queue pair. ``is_current`` says whether the process is in the memory's instance."""
        held: Reading | Writing = self._reading[process]
        access = MAY_READ
        if what.region is not None:
            held = self._writing[process, what.region]
            access = held.access
        if isinstance(held, Writing) and not held.allowed and self.revocation is Revocation.FLAGS:
            access = NOTHING
        return held.connect(what.address, self._completions, access, is_current)

    def _change(self, process: int, what: ChangeAccess) -> None:
        part = self._parts[what.region]
        try:
            new = Permission(what.read, what.write, what.readwrite)
        except RayrdmaError:
            return
        legal = new.highest <= self._highest and part.region.legal_change(process, what.region, part.permission, new)
        if legal and new != part.permission:
            self._give(what.region, new)

    def _settle(self, what: Settle) -> bytes | None:
        """Return a register's value.

        If the register is torn (its checksums do not match), revoke all writers, read it again, and then restore their
        permission as new grants.
        """
        part = self._parts[what.region]
        memory = memoryview(part.memory.bytes)
        if not 0 <= what.register < part.layout.registers:
            return None
        value = part.layout.look(memory, what.register)
        if value is not TORN:
            return value
        writers = [self._writing[process, what.region] for process in self._processes]
        allowed = [writing for writing in writers if writing.allowed]
        for writing in allowed:
            self._revoke(writing, part)
        value = part.layout.look(memory, what.register)
        # No write can be in progress now, so the bytes are garbage; treat the register as never written.
        if value is TORN:
            part.layout.clear(memory, what.register)
            value = None
        for writing in allowed:
            self._allow(writing, part.memory)
        return value

    def _recall(self, process: int, what: Recall) -> bytes | None:
        """Return the record that an in-place register held when the process lost its write permission.

        Raises:
            Forgotten: the process has regained and lost the permission since, so that copy is gone.
        """
        layout, (grant, left) = self._parts[what.region].layout, self._writing[process, what.region].left
        is_kept = bool(left) and grant == what.grant and 0 <= what.register < layout.registers
        if not is_kept or isinstance(layout, Committed):
            raise Forgotten(
                "whether a write took effect can no longer be determined: its permission was revoked too long ago"
            )
        return layout.written(memoryview(left), what.register)
