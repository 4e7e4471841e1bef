"""The gateway: the part of a manager or replica Ray actor that answers queries about its replicated actor.

Callers ask it for the actor's spec, placement and status. Calls of the actor's methods do not pass through it. It holds
no state that must survive it. If it dies, Ray restarts it and retries its queries.

Ray runs the methods in two groups of threads, `CALLS_GROUP` and `STATUS_GROUP`. The gateway has no lock of its own.
Each thread has its own `LogClient`, and methods copy ``self._replica`` because another thread may clear it.
"""

from __future__ import annotations

import os
import runpy
import secrets
import threading
import time
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import msgspec
import ray

import rayrdma.version
from rayrdma.framework.caller.sessions.blocking import LogClient
from rayrdma.framework.caller.sessions.placement_dialers import RelocatingDialer
from rayrdma.framework.code.importer import BundleImporter
from rayrdma.framework.common import background_failures
from rayrdma.framework.common.ray_tasks import ray_method
from rayrdma.framework.core.consensus.interface import CodeUnavailable
from rayrdma.framework.core.inspection.records import CallInfo
from rayrdma.framework.hosting.status_collection import collect_status, query_replicas
from rayrdma.framework.hosting.upgrade_dry_run import dry_run_upgrade
from rayrdma.framework.node.errors import ActorStopped, DirectoryGone
from rayrdma.framework.node.heartbeats import Priority
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.framework.node.markers import has_died_in, has_uncommitted_death
from rayrdma.framework.node.membership import ReplicaId
from rayrdma.framework.node.segments import MachineShares
from rayrdma.framework.persistence.ownership import check_storage_is_shared
from rayrdma.framework.replica.blocked_leader import RunningCall, end_running_call, find_running_call
from rayrdma.framework.replica.directory_protocol import Directory
from rayrdma.framework.replica.runner import LocalReplica
from rayrdma.framework.replica.supervisor import RESTART_JOB
from rayrdma.framework.replica.watchdog import PoolWatchdog
from rayrdma.framework.spec.actor_spec import ActorSpec
from rayrdma.framework.spec.status import (
    NOT_PARTICIPATING,
    Failure,
    ReplicaStatus,
    Status,
    local_failures,
)
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.system.process.omega import pid_namespace
from rayrdma.system.ray_support.head import head
from rayrdma.system.ray_support.nodes import this_node_id
from rayrdma.transports.service import FrameHandler
from rayrdma.transports.tcp import TcpServer
from rayrdma.version import FORMAT, VERSION

CALLS_GROUP, THREADS_PER_GROUP = "calls", 32
"""Ray's concurrency group for most queries, and its number of threads."""
STATUS_GROUP = "overview"
"""Ray's concurrency group for `status`. It is separate because gateways query each other and could deadlock."""
CRASH_LOOP_WINDOW_S = 2.0
"""A process that restarts within this time of its previous start may have been killed by a call in the log."""


class Gateway:
    """The base class of `ActorManager` and `ReplicaHost`: it answers queries, and may host a replica.

    Args:
        name: the replicated actor's full name.
        spec: the replicated actor's spec.
        log_directory: the shared-memory directory of the actor's log on this node.
        directory: starts the background services that find and create other actors.
    """

    def __init__(self, name: str, spec: ActorSpec, log_directory: LogDirectory, directory: Directory) -> None:
        self._name = name
        self._spec = spec
        self._log_directory = log_directory
        self._directory = directory
        self._replica: LocalReplica | None = None
        # Successive replicas share the modules, because cloudpickle reuses a class that it has loaded with them.
        self._modules = BundleImporter(name, is_replica=True)
        self._exclusion_reason = ""  # why this process can never host a replica; empty if it can
        self._lookup_error: EnvironmentProblem | None = None  # the error that lookups get instead of the spec
        self._clients = threading.local()  # one LogClient per thread
        self._server: TcpServer | None = None
        self._watchdog: PoolWatchdog | None = None

    def __repr__(self) -> str:
        """Return the name that Ray shows in its dashboard, and before the lines that this process prints."""
        return self._spec.kind.rpartition(".")[2] if "_spec" in vars(self) else type(self).__name__

    @ray_method(concurrency_group=CALLS_GROUP)  # type: ignore[untyped-decorator]
    def describe(
        self, format: int, with_initial_state: bool = False
    ) -> tuple[ActorSpec | EnvironmentProblem | str, str, int, str]:
        """Return the actor's spec or a lookup's error, and this gateway's node id, pid and PID namespace.

        Args:
            format: the caller's format number. If it differs from this process's, a string that names this rayrdma
                version replaces the spec, which the caller might be unable to load.
            with_initial_state: whether the spec should include the actor's initial state, which may be large.
        """
        if format != FORMAT:
            return f"{VERSION} (format {FORMAT})", this_node_id(), os.getpid(), pid_namespace()
        if (refusal := self._check_lookup()) is not None:
            return refusal, this_node_id(), os.getpid(), pid_namespace()
        replica = self._replica  # read once, because another thread may remove the replica
        current_version = replica.version if replica is not None else b""
        spec = self._spec if with_initial_state else replace(self._spec, first=b"")
        # Once the log has left this node, report no node, so that local callers prefer another gateway.
        node = "" if self._log_directory.vacated else this_node_id()
        return spec.upgraded(current_version), node, os.getpid(), pid_namespace()

    @ray_method(concurrency_group=STATUS_GROUP)  # type: ignore[untyped-decorator]
    def spread(self, instance_id: str, nodes: tuple[str, ...]) -> None:
        """Record that the actor has spread from one node to these."""
        if instance_id == self._spec.birth:
            self._spec = replace(self._spec, machines=nodes)
            if self._watchdog is not None:  # the memory actor's watchdog takes over, and reports to the other nodes
                self._watchdog.job.cancel()

    def _check_lookup(self) -> EnvironmentProblem | None:
        """Return the error that a lookup should get instead of the actor's spec, or None if the actor is usable."""
        return self._lookup_error or (ActorStopped() if self._has_lost_memories() else None)

    def _has_lost_memories(self) -> bool:
        """Return whether this is a single-node actor whose shared-memory directory, and so its log, was removed."""
        return not self._spec.has_memory_actors and self._log_directory.removed

    def _current_directory(self) -> LogDirectory:
        """Return a new view of the log's directory. Raise DirectoryGone unless it follows the log's placement."""
        if not self._log_directory.has_share:
            raise DirectoryGone
        return self._log_directory.reload()

    @ray_method(concurrency_group=STATUS_GROUP)  # type: ignore[untyped-decorator]
    def shares(self, instance_id: str = "") -> MachineShares:
        """Return which node hosts which part of the log, with TCP addresses for remote callers.

        Raises:
            ActorStopped: ``instance_id`` is given, and belongs to an earlier actor of this name.
        """
        if instance_id and instance_id != self._spec.birth:
            raise ActorStopped
        log_directory = self._current_directory()
        log_directory.check_available()
        if not log_directory.segments.single_node:
            return log_directory.segments.shares
        if self._server is None:  # a single-node actor starts its TCP server only for its first remote caller
            secret = secrets.token_hex(16)
            endpoint = f"tcp://{ray.util.get_node_ip_address()}:*"
            self._server = TcpServer(
                endpoint,
                lambda process: secret,
                reject_memory_access,
                log_directory.membership.live_socket_path,
                # Read the actor id on each report, because a restore changes it.
                report=lambda job, error: background_failures.update(self._spec.origin, job, error),
            )
            self._address = f"{self._server.address}|{secret}"
        return (msgspec.structs.replace(log_directory.segments.shares[0], address=self._address),)

    def _may_start_replica(self) -> bool:
        """Record this start, and return whether a replica may start now. Return False in what may be a crash loop.

        A call in the log that kills the process which replays it does so again after each restart. Delaying the replica
        leaves a few seconds between crashes in which a user can inspect or stop the actor. A call that has killed its
        leader is not in the log, and needs no delay, because it is refused after its second attempt.
        """
        # The marker file records the last start. It is named after the Ray actor's id, because looking up the Ray
        # actor's name would cost a request to Ray's head.
        marker = self._log_directory.path / f"born-{ray.get_runtime_context().get_actor_id()}"
        restarted_quickly = marker.exists() and -1 < time.time() - marker.stat().st_mtime < CRASH_LOOP_WINDOW_S
        marker.touch()
        return not restarted_quickly or has_uncommitted_death(self._log_directory.path)

    def _start_replica(self, claim_id: Callable[[], ReplicaId], priority: Priority = Priority.HOSTED) -> None:
        """Start a replica in this process. If this node cannot load the actor's class, record the reason instead."""
        # On several nodes, the pool's watchdog runs in each node's memory actor instead.
        if self._spec.is_pool and self._log_directory.segments.single_node:
            self._watchdog = self._watchdog or PoolWatchdog(self._log_directory.path, actor_id=self._spec.origin)
        try:
            if self._spec.storage is not None and len(self._spec.machines) > 1:
                check_storage_is_shared(self._spec.storage)
            self._replica = LocalReplica(
                self._log_directory,
                self._spec,
                claim_id,
                modules=self._modules,
                directory=self._directory,
                name=self._name,
                priority=priority,
            )
        except CodeUnavailable as error:
            self._exclusion_reason = str(error)
            background_failures.report(self._spec.origin, "class loading", error)

    @ray_method(concurrency_group=CALLS_GROUP)  # type: ignore[untyped-decorator]
    def snapshot(self) -> bytes | None:
        """Return a snapshot of the local replica's current state, or None if this gateway hosts no replica."""
        replica = self._replica
        return None if replica is None else replica.snapshot()

    @ray_method(concurrency_group=CALLS_GROUP, max_task_retries=0)  # type: ignore[untyped-decorator]
    def checkpoint(self) -> bool:
        """Write a snapshot to storage now if the local replica is the leader. Return whether that has succeeded."""
        replica = self._replica
        return replica is not None and replica.checkpoint()

    @ray_method(concurrency_group=CALLS_GROUP, max_task_retries=0)  # type: ignore[untyped-decorator]
    def hand_over(self) -> None:
        """Wait briefly for the local replica's calls to Ray, because this process is about to be restarted."""
        if (replica := self._replica) is not None:
            replica.hand_over()

    @ray_method(concurrency_group=CALLS_GROUP, max_task_retries=0)  # type: ignore[untyped-decorator]
    def announce_stop(self) -> None:
        """Notify the replicas on this node that the actor is being stopped, so that the leader's end is no failover."""
        self._log_directory.mark_stopping()

    @ray_method(concurrency_group=CALLS_GROUP)  # type: ignore[untyped-decorator]
    def try_upgrade(self, arguments: bytes, state: bytes, timeout: float) -> int | bytes | str:
        """Dry-run an upgrade of a snapshot on this node. Return the new state's digest, an exception or a reason.

        ``upgrade_dry_run.py`` defines the arguments and the result.
        """
        return dry_run_upgrade(self._spec.code, arguments, state, timeout, self._name)

    @ray_method(concurrency_group=CALLS_GROUP)  # type: ignore[untyped-decorator]
    def versions(self) -> tuple[int, str, str]:
        """Return this process's pid, the rayrdma version that it runs, and the version now installed on its node."""
        return os.getpid(), VERSION, runpy.run_path(rayrdma.version.__file__)["VERSION"]

    @ray_method(concurrency_group=CALLS_GROUP, max_task_retries=0)  # type: ignore[untyped-decorator]
    def replicas(self, members: str = "") -> list[ReplicaStatus]:
        """Return the local replica's status as a list of one, or an empty list if no replica is meant to run here.

        If the replica cannot start, the entry has the process id `NOT_PARTICIPATING` and gives the cause.

        Args:
            members: which of a pool's members to include: an actor id, `ALL_MEMBERS`, or empty for none.
        """
        if self._exclusion_reason:
            return [ReplicaStatus(NOT_PARTICIPATING, os.getpid(), False, 0, 0.0, (), self._exclusion_reason)]
        replica = self._replica
        if replica is None and (cause := background_failures.failures(self._spec.origin).get(RESTART_JOB)):
            return [ReplicaStatus(NOT_PARTICIPATING, os.getpid(), False, 0, 0.0, (), cause, restarting=True)]
        return [] if replica is None else [replica.reporter.status(members)]

    @ray_method(concurrency_group=CALLS_GROUP, max_task_retries=0)  # type: ignore[untyped-decorator]
    def failures(self) -> list[Failure]:
        """Return the background jobs that are failing in this process."""
        replica = self._replica
        of_replica = [] if replica is None else replica.reporter.member_failures() + replica.reporter.stuck_work()
        return local_failures(self._spec.origin) + of_replica

    @ray_method(concurrency_group=CALLS_GROUP, max_task_retries=0)  # type: ignore[untyped-decorator]
    def blocked_calls(self, retained: int) -> list[CallInfo]:
        """Return the result of `list_calls` if one of the calls blocks the leader in this process; otherwise none."""
        replica = self._replica
        return [] if replica is None else replica.reporter.blocked_calls(retained)

    @ray_method(concurrency_group=CALLS_GROUP, max_task_retries=0)  # type: ignore[untyped-decorator]
    def running_call(self) -> RunningCall | None:
        """Return what the leader is executing, if it runs on this node."""
        return find_running_call(self._log_directory.path)

    @ray_method(concurrency_group=CALLS_GROUP, max_task_retries=0)  # type: ignore[untyped-decorator]
    def has_died_in(self, call: RunningCall) -> bool:
        """Return whether `end_running_call` has killed a leader on this node before it left this call."""
        return has_died_in(self._log_directory.path, *call)

    @ray_method(concurrency_group=CALLS_GROUP, max_task_retries=0)  # type: ignore[untyped-decorator]
    def end_running_call(self, call: RunningCall, call_id: str) -> None:
        """Kill the leader of a single-node actor if it is still in this call, which the next leader then cancels."""
        end_running_call(self._log_directory.path, call, call_id, None)

    @ray_method(concurrency_group=STATUS_GROUP)  # type: ignore[untyped-decorator]
    def status(self, members: str = "", listed: list[str] | None = None) -> Status:
        """Return the actor's status. `collect_status` describes the arguments."""
        return collect_status(self._name, self._spec, self._current_directory(), members, listed)

    @ray_method(concurrency_group=STATUS_GROUP)  # type: ignore[untyped-decorator]
    def expect_replica(self) -> None:
        """Raise if a waiting call can never get a response.

        Raises:
            CodeUnavailable: no replica is left, and no gateway can load the actor's class to start one.
            HeadLost: Ray's head node is lost.
        """
        if not head().check():
            return
        # A user's process that has joined the actor also hosts a replica, and can serve the call.
        if not self._exclusion_reason or list(self._log_directory.membership.alive()):
            return
        if all(
            reported and reported[0].process == NOT_PARTICIPATING and not reported[0].restarting
            for reported in query_replicas(self._name, self._spec).values()
        ):
            raise CodeUnavailable(self._exclusion_reason)

    def _dialer(self) -> RelocatingDialer:
        return RelocatingDialer(self._log_directory.reload(), self._name, self._spec.birth)

    def _client(self) -> LogClient:
        if not hasattr(self._clients, "mine"):
            self._clients.mine = LogClient(
                self._dialer(),
                lambda: replica.leader if (replica := self._replica) else None,
                self.expect_replica,
            )
        client: LogClient = self._clients.mine
        return client


def reject_memory_access(part: int, process: int) -> FrameHandler:
    """Raise LookupError, because the TCP server of a single-node actor relays calls but serves no memories."""
    raise LookupError(part)


GATEWAY_RAY_OPTIONS: dict[str, Any] = {
    "num_cpus": 0,
    "enable_task_events": False,
    "max_restarts": -1,
    "max_task_retries": -1,
    "concurrency_groups": {CALLS_GROUP: THREADS_PER_GROUP, STATUS_GROUP: 1},
    # Queries are independent, so one that Ray retries must not hold up the others.
    "allow_out_of_order_execution": True,
}
"""The ``ray.remote`` options of every Ray actor that is a `Gateway`."""
