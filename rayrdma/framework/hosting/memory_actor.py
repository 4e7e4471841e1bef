"""The Ray actor that hosts the memories (the log's copies) of a multi-node actor on one node.

It creates and removes the shared-memory segments, and serves them to other nodes over TCP. Processes on the same node
access the segments directly, without this Ray actor. With verbs, all processes go through the device instead, and this
Ray actor only connects them and changes their permissions.

A *memory set* is the group of memories that the log lives on at one time, and its *placement* says which node hosts
which of them.

Ray runs its methods one at a time, so it needs no lock. The TCP server has its own thread. A pool's watchdog and the
forwarding of strikes are background jobs.
"""

from __future__ import annotations

import contextlib
import os
import secrets
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any

import msgspec
import ray

from rayrdma.framework.common import background_failures
from rayrdma.framework.common.scheduler import Job
from rayrdma.framework.core.consensus.entries import NOTES, LogShape, MemorySet, SnapshotHeader
from rayrdma.framework.hosting.verbs_host import VerbsHost
from rayrdma.framework.node.blob_service import BLOB_PART, BlobService
from rayrdma.framework.node.errors import (
    DirectoryGone,
    MajorityLost,
    SharedMemoryFull,
    explain_full_shared_memory,
)
from rayrdma.framework.node.heartbeats import EXECUTING, heartbeat_region
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.framework.node.markers import add_strike, has_died_in, is_executing
from rayrdma.framework.node.segments import VERBS_LOG, MachineShares
from rayrdma.framework.replica.blocked_leader import RunningCall, end_running_call, find_running_call
from rayrdma.framework.replica.watchdog import PoolWatchdog, StrikeForwarder
from rayrdma.framework.spec.status import Failure, local_failures
from rayrdma.model.operations import READ_REGION
from rayrdma.model.regions import ENCODE, Region
from rayrdma.system.files import replacing
from rayrdma.system.process.omega import is_process_dead
from rayrdma.system.ray_support.nodes import actors_of, raylet, this_node_id, was_restarted
from rayrdma.system.ray_support.ray_private import actor_class_by_name
from rayrdma.transports.direct import Direct
from rayrdma.transports.sealed import new_key
from rayrdma.transports.service import FrameHandler, MemoryService, as_bytes
from rayrdma.transports.shm import ShmConnection
from rayrdma.transports.tcp import TcpServer
from rayrdma.transports.verbs.files import peek
from rayrdma.transports.wire_format import FrameRequest

SWEEP_PAUSE_S = 4.0
"""The minimum time between this process's sweeps of blobs. They matter only on a node without a replica."""
STRIKE_BROADCAST_TIMEOUT_S = 0.1
"""How long a watchdog waits for the other nodes to record a strike, which blames a call for a crash or hang."""


class HeartbeatService(MemoryService):
    """Serves a heartbeat segment. A read reports `EXECUTING` for the process ids that ``find_executing`` returns."""

    def __init__(
        self, connection: ShmConnection, regions: Sequence[Region], find_executing: Callable[[], list[int]]
    ) -> None:
        super().__init__(connection, regions)
        self._find_executing = find_executing

    def carry_out(self, request: FrameRequest) -> Any:
        response = super().carry_out(request)
        if request.kind != READ_REGION or not isinstance(response, tuple):
            return response
        executing = self._find_executing()
        report = msgspec.Raw(ENCODE(EXECUTING))
        return tuple(report if process in executing else each for process, each in enumerate(response))


class LogMemoryHost:
    """The implementation of the Ray actor `ObjectMemoryActor`. Its memories survive when it dies and Ray restarts it.

    Args:
        name: the name of the log's shared-memory directory on this node.
        shape: the sizes of the log's regions.
        processes: the maximum number of processes that use the log at a time, across all nodes.
        extra_regions: regions that each memory has in addition to the log's.
        pool: the actor's full name if it is a pool; otherwise empty.
        stand_alone: the actor's full name if it is a stand-alone actor; empty for a pool or a group.
    """

    def __init__(
        self,
        name: str,
        shape: LogShape,
        processes: int,
        extra_regions: Sequence[Region],
        pool: str,
        stand_alone: str = "",
    ) -> None:
        self._log_directory = LogDirectory(name)
        self._runs_calls = bool(pool or stand_alone)
        send_strike = partial(_broadcast_strike, stand_alone)
        self._forwarder = StrikeForwarder(self._log_directory.path, send_strike, name) if stand_alone else None
        self._start_error: MajorityLost | SharedMemoryFull | None = None
        if was_restarted():
            # If the directory is gone, stay up only to report that to the manager, which then replaces this node.
            if self._log_directory.removed:
                self._start_error = MajorityLost(f"{self._log_directory.path} was removed")
                return
            self._log_directory.check_available()
        try:
            with self._log_directory.explain_errors():
                self._start(name, shape, processes, extra_regions, pool)
        except SharedMemoryFull as error:  # raised from here, it would reach the manager only as a traceback's text
            self._start_error = error
        except DirectoryGone:
            self._start_error = MajorityLost(f"{self._log_directory.path} was removed")

    def _start(self, name: str, shape: LogShape, processes: int, extra_regions: Sequence[Region], pool: str) -> None:
        log_directory = self._log_directory
        log_directory.create(shape, processes, owner_pid=raylet())
        self._extra_regions = extra_regions
        self._regions = [*shape.regions(processes), *extra_regions]
        self._log_regions = as_bytes(self._regions)
        self._heartbeat_regions = as_bytes([heartbeat_region(processes)])
        address_file = log_directory.path / "address"
        if has_address := address_file.exists():
            endpoint, key, secret = address_file.read_text().split("|")
        else:
            endpoint = f"tcp://{ray.util.get_node_ip_address()}:*"
            key = new_key()
            secret = secrets.token_hex(16)
        self._blobs = BlobService(log_directory)
        Job(name, "deleting unused blobs", self._blobs.sweep_if_due, SWEEP_PAUSE_S).run_in(SWEEP_PAUSE_S)
        report = partial(background_failures.update, name)
        self._server = TcpServer(
            endpoint, lambda process: secret, self._serve, log_directory.membership.live_socket_path, key, report
        )
        self._address = f"{self._server.address}|{secret}"
        if not has_address:  # a restart reuses the saved address and writes nothing, so it works while /dev/shm is full
            with replacing(address_file) as draft:
                draft.write_text(f"{self._address.partition('|')[0]}|{key}|{secret}")
        self._verbs = VerbsHost(log_directory, self._regions, processes)
        log_directory.membership.register_server()
        if pool:
            PoolWatchdog(log_directory.path, partial(_broadcast_strike, pool), name)

    @contextlib.contextmanager
    def _intact_directory(self) -> Iterator[LogDirectory]:
        """Provide a new view of the directory. Raise DirectoryGone if it was emptied, even if it exists again."""
        address_file = self._log_directory.path / "address"  # only this Ray actor writes it
        if not address_file.exists():
            raise DirectoryGone
        try:
            yield self._log_directory.reload()
        except OSError:
            with explain_full_shared_memory():  # here, so that the message names this node
                raise
        finally:
            if not address_file.exists():
                raise DirectoryGone

    def failures(self) -> list[Failure]:
        """Return the background jobs that are failing in this process."""
        return local_failures(self._log_directory.path.name)

    def was_emptied(self, memories: Sequence[int]) -> bool:
        """Return whether these memories were deleted from /dev/shm while the log needs them and this node is alive."""
        with contextlib.suppress(DirectoryGone), self._intact_directory() as log_directory:
            segments = log_directory.segments
            if segments.local(memories) == list(memories) or segments.active_set.memories[0] > memories[0]:
                return False
        return not is_process_dead(raylet())  # if Ray is ending on this node, the directory disappears with it

    def strike(self, name: str, strike: bytes) -> None:
        """Record a strike from another node, which blames a call for a crash or hang."""
        # The broadcast also reaches the node that raised the strike, which has it already.
        if self._log_directory.path.name not in name:
            add_strike(self._log_directory.path, name, strike)

    def running_call(self) -> RunningCall | None:
        """Return what the leader is executing, if it runs on this node."""
        return find_running_call(self._log_directory.path)

    def has_died_in(self, call: RunningCall) -> bool:
        """Return whether `end_running_call` has killed a leader on this node before it left this call."""
        return has_died_in(self._log_directory.path, *call)

    def end_running_call(self, call: RunningCall, call_id: str) -> None:
        """Kill the leader if it is still in this call, which the next leader then cancels, on whichever node."""
        forward = None if self._forwarder is None else self._forwarder.forward
        end_running_call(self._log_directory.path, call, call_id, forward)

    def _serve(self, share: int, process: int) -> FrameHandler:
        if share == BLOB_PART:
            return self._blobs
        memory = max(share, -1 - share)
        segments = self._log_directory.segments
        segment = segments.attach(memory, process) if share >= 0 else segments.attach_heartbeats(memory)
        regions = self._log_regions if share >= 0 else self._heartbeat_regions
        connection = ShmConnection(segment, regions, process, 0)
        if share < 0 and self._runs_calls:
            return HeartbeatService(connection, regions, self._find_executing)
        return MemoryService(connection, regions)

    def _find_executing(self) -> list[int]:
        """Return the ids of this node's processes that are executing a call, for a replica that misses a heartbeat."""
        # The silent process may have died in a call. That replica must have the strike before it takes over.
        if self._forwarder is not None:
            self._forwarder.check_soon()
        with contextlib.suppress(OSError):  # the directory is being removed
            path = self._log_directory.path
            membership = self._log_directory.reload().membership
            return [process for process in membership.registered() if is_executing(path, membership.pid(process))]
        return []

    def where(self) -> tuple[str, str]:
        """Return this node's id, and the TCP address at which other nodes reach its memories and replicas.

        Raises:
            MajorityLost, SharedMemoryFull: this Ray actor could not start, and has to be replaced.
        """
        if self._start_error is not None:
            raise self._start_error
        return this_node_id(), self._address

    def start_verbs(self) -> tuple[str, str]:
        """Return the result of `VerbsHost.start`."""
        with explain_full_shared_memory():
            return self._verbs.start()

    def test_verbs(self, process: int, servers: Sequence[str]) -> tuple[int, str] | None:
        """Return the result of `VerbsHost.test`."""
        return self._verbs.test(process, servers)

    def pid(self) -> int:
        """Return the operating-system pid of this Ray actor."""
        return os.getpid()

    def present(self) -> tuple[MemorySet, MachineShares]:
        """Return the log's active memory set and its placement on nodes.

        Raises:
            DirectoryGone: the directory was removed, or the log has not been created yet.
        """
        with self._intact_directory() as log_directory:
            return log_directory.segments.active_set, log_directory.segments.shares

    def shares(self, first: int) -> MachineShares | None:
        """Return the placement of the memory set that starts at memory number ``first``, or None if unknown here."""
        return self._log_directory.segments.read_shares(first)

    def take(self, shares: MachineShares) -> MachineShares:
        """Create this node's memories of a new set, and return the set's placement.

        The first placement proposed for a set wins, so the result differs from ``shares`` if there was an earlier one.
        """
        local_share = next(share for share in shares if share.machine == this_node_id())
        with self._intact_directory() as log_directory:
            return log_directory.add_memory_set(shares, local_share, self._extra_regions)

    def covers(self, memories: MemorySet) -> int:
        """Return how many local memories of this set hold a snapshot recent enough for a replica to start from."""
        count = 0
        with self._intact_directory() as log_directory:
            for memory in (segments := log_directory.segments).local(memories.memories):
                notes: Any
                if segments.uses_verbs(memory):
                    notes = peek(
                        segments.verbs_prefix(f"{VERBS_LOG}{memory}"), self._regions, segments.max_processes, NOTES
                    )
                else:
                    notes = ShmConnection(segments.attach(memory), self._regions, 0, 0).post(
                        Direct(READ_REGION, None, NOTES)
                    )
                count += any(type(note) is SnapshotHeader and note.slot >= memories.base for note in notes)
        return count

    def settle(self, memories: MemorySet) -> None:
        """Record this memory set as the one that the log now uses."""
        with self._intact_directory() as log_directory:
            segments = log_directory.segments
            if not segments.has_active_set or segments.active_set != memories:  # a write fails if /dev/shm is full
                segments.activate(memories)

    def vacate(self, shares: MachineShares, memories: MemorySet) -> None:
        """Remove this node's memories after a move, and record the new placement for local callers."""
        self._log_directory.vacate(shares, memories)

    def lose(self) -> None:
        """Record that a majority of the log's memories is lost, so that local callers fail instead of waiting."""
        with self._intact_directory() as log_directory:
            log_directory.mark_majority_lost()

    def collect_garbage(self) -> None:
        """Remove the local memories of sets that the log no longer uses."""
        with self._intact_directory() as log_directory:
            for memory in log_directory.segments.remove_obsolete():
                self._server.forget(memory)

    def stop(self) -> None:
        """Permanently remove the log's shared-memory directory on this node, with all its memories."""
        self._log_directory.remove()


def _broadcast_strike(actor: str, name: str, strike: bytes) -> None:
    """Send a strike to all nodes of an actor, and wait briefly so that they record it before one of them leads."""
    calls = [host.strike.remote(name, strike) for host in actors_of(actor, r"/memory-\d+").values()]
    ray.wait(calls, num_returns=len(calls), timeout=STRIKE_BROADCAST_TIMEOUT_S)


ObjectMemoryActor = actor_class_by_name(
    LogMemoryHost,
    "ObjectMemoryActor",
    num_cpus=0,
    max_restarts=-1,
    max_task_retries=-1,
)
"""`LogMemoryHost` as a Ray actor."""
