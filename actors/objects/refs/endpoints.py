"""Connects a process directly to an actor's replicas, without going through Ray for each call.

`RemoteDialer` serves a process that cannot use the actor's shared-memory directory: one on another node, in a
container, or of another user. `RelocatingDialer` serves local processes, and `local_session_pool` caches their
sessions.

Everything runs on the calling thread. The cache has no lock; it relies on single dict operations being atomic.
"""

from __future__ import annotations

import contextlib

import ray
from ray.exceptions import ActorUnschedulableError, RayActorError, RayError

from rayrdma.actors.objects.client.session_pool import SessionPool
from rayrdma.actors.objects.common.fork_hooks import forks
from rayrdma.actors.objects.node.dialing import Dialer, LocalDialer, connect_over_tcp
from rayrdma.actors.objects.node.errors import ActorStopped, MajorityLost
from rayrdma.actors.objects.node.log_directory import LogDirectory
from rayrdma.actors.objects.node.port_check import PORT_CONNECT_TIMEOUT_S, probe_port
from rayrdma.actors.objects.node.segments import MachineShares
from rayrdma.actors.objects.refs.gateway_selector import GatewaySelector, find_gateways
from rayrdma.actors.ray_support.nodes import connection
from rayrdma.process_state import per_process
from rayrdma.transports.tcp import TcpCaller

MAX_CACHED_SESSION_POOLS = 256


class RemoteDialer:
    """A `Dialer` for an actor that has no usable directory on this node. It reaches every replica over TCP."""

    prefers_local_reads = single_node = False

    def __init__(self, gateways: GatewaySelector, shares: MachineShares = ()) -> None:
        self._gateways = gateways
        self._shares: MachineShares = shares or gateways.query("shares")
        self._placement_request: ray.ObjectRef | None = None

    @property
    def is_reachable(self) -> bool:
        """Whether this process can reach the TCP port of each of the actor's nodes, which a firewall may prevent."""
        return all(probe_port(share, PORT_CONNECT_TIMEOUT_S) is None for share in self._shares)

    def reload(self) -> RemoteDialer:
        """Return this dialer unchanged, because `check_available` keeps its placement up to date."""
        return self

    def pid(self, process: int) -> None:
        """Return None, because no replica's pid is known to a remote caller."""

    def next_candidate(self, process: int) -> int:
        """Return the replica to try after ``process`` in the search for the leader: the first one on the next node."""
        first_ids = sorted(share.ids[0] for share in self._shares)
        return next((first for first in first_ids if first > process), first_ids[0])

    def nearest(self) -> int:
        """Return an arbitrary replica, because none is local."""
        return self.next_candidate(-1)

    def connect(self, process: int) -> TcpCaller:
        """Open a TCP connection to a replica.

        Raises:
            OSError: the replica was on a node that is lost.
        """
        return connect_over_tcp(self._shares, process)

    def check_available(self) -> None:
        """Refresh the placement from a gateway, without blocking. Clients call this while no replica responds.

        Raises:
            MajorityLost: most of the log's copies are lost, so nothing can be committed any more.
            ActorStopped: the actor was stopped, or this process has disconnected from Ray.
        """
        # Ray handles and ObjectRefs from an earlier connection to Ray are unusable.
        if self._gateways.connection != connection():
            if not ray.is_initialized():  # a lookup would start a new Ray, which must not happen here
                raise ActorStopped("the actor is on another node, and this process has disconnected from Ray")
            self._gateways = find_gateways(self._gateways.name, self._gateways.spec.birth)
            self._placement_request = None
        if self._placement_request is None:
            self._placement_request = self._gateways.current().shares.remote()
        if not ray.wait([self._placement_request], timeout=0)[0]:
            return
        request, self._placement_request = self._placement_request, None
        try:
            self._shares = ray.get(request)
        except MajorityLost:
            raise
        except (RayActorError, ActorUnschedulableError):
            try:
                self._gateways.select()
            except ActorStopped:
                raise
            except RayActorError:
                raise ActorStopped from None
            self._placement_request = self._gateways.manager.shares.remote()  # the gateway may have lost its directory
        except RayError:
            pass  # the error may be temporary, and the next check sends a new request


class RelocatingDialer(LocalDialer):
    """A `LocalDialer` that hands over to a `RemoteDialer` when the actor moves off this node, or loses its part here.

    Args:
        directory: the actor's shared-memory directory on this node.
        name: the actor's name, by which it is looked up after a move.
        instance_id: identifies the actor's instance, so that a newer actor of the same name is not mistaken for it.
    """

    def __init__(self, directory: LogDirectory, name: str, instance_id: str) -> None:
        super().__init__(directory)
        self._name, self._instance_id = name, instance_id
        self._shares: MachineShares = ()
        with contextlib.suppress(FileNotFoundError):  # read now, because the directory may be emptied later
            self._shares = directory.segments.shares

    @property
    def _may_run_elsewhere(self) -> bool:
        """Whether the directory is gone, which need not stop an actor that has log copies on other nodes."""
        return len(self._shares) > 1 and not self.directory.path.exists() and forks.has_ray()

    def check_available(self) -> None:
        """Raise EnvironmentProblem if the actor was stopped, lost, or taken over by another cluster."""
        if self._may_run_elsewhere:
            find_gateways(self._name, self._instance_id)
        else:
            super().check_available()

    def reload(self) -> Dialer:
        """Return a dialer for the current placement: a remote one if the actor has left and Ray is usable."""
        if self._may_run_elsewhere:
            return RemoteDialer(find_gateways(self._name, self._instance_id), self._shares)
        if self.directory.vacated and forks.has_ray():
            return RemoteDialer(find_gateways(self._name, self._instance_id))
        if self.directory.vacated or self.directory.moved:
            return RelocatingDialer(self.directory.reload(), self._name, self._instance_id)
        return self


_session_pools: dict[str, SessionPool] = per_process(dict)
"""The session pools of local actors, by shared-memory directory name, with the least recently requested first."""


def local_session_pool(name: str, instance_id: str, directory_name: str) -> SessionPool:
    """Return this process's session pool for the local actor with this shared-memory directory. Handles share it."""
    if (callers := _session_pools.pop(directory_name, None)) is None:
        close_sessions_of_stopped_actors()
        callers = SessionPool(
            name, RelocatingDialer(LogDirectory(directory_name), name, instance_id), birth=instance_id
        )
    callers = _session_pools.setdefault(directory_name, callers)
    for oldest in list(_session_pools)[:-MAX_CACHED_SESSION_POOLS]:
        _session_pools.pop(oldest, None)
    return callers


def close_sessions_of_stopped_actors() -> None:
    """Close this process's connections to the actors on this node that were stopped or lost."""
    for directory_name, callers in _session_pools.copy().items():
        if callers.close_if_gone():
            _session_pools.pop(directory_name, None)
