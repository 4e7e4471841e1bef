"""The actor that has an object's memories on one of several machines. It takes no part in what processes there do."""

from __future__ import annotations

import os
import secrets
from collections.abc import Sequence
from functools import partial
from typing import Any

import ray

from rayrdma.actors.objects.common import background_failures
from rayrdma.actors.objects.node.errors import MajorityLost
from rayrdma.actors.objects.node.log_directory import LogDirectory
from rayrdma.actors.objects.node.segments import MachineShares
from rayrdma.actors.objects.replica.status import Failure, local_failures
from rayrdma.actors.objects.replica.watchdog import Watchdog, add_strike
from rayrdma.actors.process.omega import heartbeat_region, is_ending
from rayrdma.actors.ray_support.nodes import actors_of, raylet, this_machine, was_here
from rayrdma.actors.ray_support.ray_private import pickle_by_name
from rayrdma.model.operations import READ_REGION
from rayrdma.model.regions import Region
from rayrdma.replication.consensus.entries import NOTES, LogShape, MemorySet, SnapshotHeader
from rayrdma.transports.direct import Direct
from rayrdma.transports.sealed import new_key
from rayrdma.transports.service import MemoryService, as_bytes
from rayrdma.transports.shm import ShmConnection
from rayrdma.transports.tcp import TcpServer

TOLD = 0.1
"""Seconds that other machines have to hear of a strike."""


class ObjectMemoryHost:
    """Made into an actor by `ObjectMemoryActor`. When it dies, Ray starts it again; its memories are still there.

    Args:
        name: of the log's folder on this machine.
        shape: of the log.
        processes: the most that there are at a time, on all machines.
        own: more regions of the memories than those of the log.
        pool: the name of the object, if it is a pool.
    """

    def __init__(self, name: str, shape: LogShape, processes: int, own: Sequence[Region], pool: str) -> None:
        self._folder = folder = LogDirectory(name)
        if was_here():
            if folder.removed:  # it only tells the manager so, which then replaces it
                return
            folder.check_available()
        folder.create(shape, processes, owner_pid=raylet())
        self._own = own
        self._regions = [*shape.regions(processes), *own]
        self._log, self._beats = as_bytes(self._regions), as_bytes([heartbeat_region(processes)])
        place = folder.path / "address"
        if known := place.exists():
            endpoint, key, secret = place.read_text().split("|")
        else:
            endpoint, key, secret = f"tcp://{ray.util.get_node_ip_address()}:*", new_key(), secrets.token_hex(16)
        report = partial(background_failures.update, name)
        self._server = TcpServer(
            endpoint, lambda process: secret, self._serve, folder.membership.live_socket_path, key, report
        )
        self._address = f"{self._server.address}|{secret}"
        if not known:  # a restart reuses the address and writes nothing, so it works while /dev/shm is full
            draft = place.with_suffix(".new")
            draft.write_text(f"{self._address.partition('|')[0]}|{key}|{secret}")
            draft.rename(place)
        if pool:
            Watchdog(folder.path, partial(_tell_all, pool), name)

    def failures(self) -> list[Failure]:
        """Return the background jobs that are failing in this process."""
        return local_failures(self._folder.path.name)

    def was_emptied(self, memories: Sequence[int]) -> bool:
        """Return whether these memories were removed, although the log still needs them and this node is alive."""
        folder = self._folder.reload()
        if folder.segments.local(memories) == list(memories) or is_ending(raylet()):  # the directory ends with its node
            return False
        return (
            folder.removed
            or not folder.segments.has_active_set
            or folder.segments.active_set.memories[0] <= memories[0]
        )

    def strike(self, name: str, strike: bytes) -> None:
        """Another machine has a strike against a member of the pool."""
        if self._folder.path.name not in name:  # else this one has it
            add_strike(self._folder.path, name, strike)

    def _serve(self, share: int, process: int) -> MemoryService:
        memory = max(share, -1 - share)
        segments = self._folder.segments
        segment = segments.attach(memory, process) if share >= 0 else segments.attach_heartbeats(memory)
        regions = self._log if share >= 0 else self._beats
        return MemoryService(ShmConnection(segment, regions, process, 0), regions)

    def where(self) -> tuple[str, str]:
        """This machine, and where processes of others reach what is here."""
        return this_machine(), self._address

    def pid(self) -> int:
        """The operating system's process."""
        return os.getpid()

    def present(self) -> tuple[MemorySet, MachineShares] | None:
        """Return the log's memories and their nodes, or None if there are none yet.

        Raises:
            MajorityLost: the directory was removed. The caller decides whether other nodes still have the log.
        """
        if (folder := self._folder.reload()).removed:
            raise MajorityLost(f"{folder.path} was removed")
        return (folder.segments.active_set, folder.segments.shares) if folder.segments.has_active_set else None

    def shares(self, first: int) -> MachineShares | None:
        """Who has what of the memories from this one on; None: they are not here."""
        return self._folder.segments.read_shares(first)

    def take(self, shares: MachineShares) -> MachineShares:
        """Make those of a set that are to be here: who has what of it, as it was said first."""
        here = next(share for share in shares if share.machine == this_machine())
        return self._folder.add_memory_set(shares, here, self._own)

    def covers(self, memories: MemorySet) -> int:
        """How many of these that are here have a snapshot with which a process can begin."""
        count = 0
        for memory in self._folder.segments.local(memories.memories):
            connection = ShmConnection(self._folder.segments.attach(memory), self._regions, 0, 0)
            notes: Any = connection.post(Direct(READ_REGION, None, NOTES))
            count += any(type(note) is SnapshotHeader and note.slot >= memories.base for note in notes)
        return count

    def settle(self, memories: MemorySet) -> None:
        """Say which ones the log is on."""
        self._folder.segments.activate(memories)

    def vacate(self, shares: MachineShares, memories: MemorySet) -> None:
        """End the memories here. Callers on this machine go on with the log where it is now."""
        self._folder.vacate(shares, memories)

    def lose(self) -> None:
        """Say that a majority of the memories is lost."""
        self._folder.mark_majority_lost()

    def tidy(self) -> None:
        """Let those go that the log has left."""
        for memory in self._folder.reload().segments.remove_obsolete():
            self._server.forget(memory)

    def stop(self) -> None:
        """End the memories here, for ever."""
        self._folder.remove()


def _tell_all(pool: str, name: str, strike: bytes) -> None:
    """Tell all machines of a strike, and give them a moment to hear of it before one of them leads."""
    told = [host.strike.remote(name, strike) for host in actors_of(pool, r"/memory-\d+").values()]
    ray.wait(told, num_returns=len(told), timeout=TOLD)


ObjectMemoryActor = ray.remote(num_cpus=0, max_restarts=-1, max_task_retries=-1)(ObjectMemoryHost)
"""`ObjectMemoryHost` as a Ray actor."""
pickle_by_name(ObjectMemoryActor, "ObjectMemoryActor")
