"""The dialers that learn an actor's placement through Ray when this node's directory cannot provide it.

A missing directory may mean that the actor was stopped, or only that this node's /dev/shm was emptied. Only the actor's
manager knows which, so every caller of a multi-node actor leaves that decision to `RemoteDialer`.

Everything runs on the calling thread, without locks, and never waits for a gateway. Threads may share a dialer.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import ray
from ray.exceptions import ActorUnschedulableError, RayActorError, RayError

from rayrdma.framework.caller.sessions.tunnel_caller import TunnelCaller
from rayrdma.framework.common.fork_hooks import FORK_REMEDY, forks
from rayrdma.framework.node.dialing import Connection, Dialer, LocalDialer, share_of
from rayrdma.framework.node.errors import ActorStopped, DirectoryGone, MajorityLost
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.framework.node.port_check import PORT_CONNECT_TIMEOUT_S, probe_address
from rayrdma.framework.node.segments import MachineShares
from rayrdma.system.ray_support.nodes import actors_of, connection
from rayrdma.system.ray_support.ray_private import actor_entry, is_worker_exiting
from rayrdma.system.ray_support.spread_record import has_spread
from rayrdma.system.steady_clock import monotonic
from rayrdma.transports.tcp import TcpCaller

GATEWAY_SUFFIX = r"(/replica-\d+)?"
"""The pattern of what follows an actor's name in the Ray actor names of its gateways."""
PLACEMENT_TIMEOUT_S = 1.0
"""How long a gateway has to report the placement before the next one is asked."""
REFUSAL_TIMEOUT_S = 0.05
"""How long a forked process waits for a node to refuse a connection."""


class RemoteDialer:
    """A `Dialer` for an actor that has no usable directory on this node. It reaches every replica over TCP.

    Args:
        name: the actor's full name.
        instance_id: identifies the actor's instance, so that a newer actor of the same name is not mistaken for it.
        shares: the last known placement, which may be outdated or empty.
        gateways: the actor's gateways with the manager first. If empty, they are looked up on first use.
    Attributes:
        source: the position of the gateway that has reported ``shares``.
    """

    prefers_local_reads = single_node = False
    source = 0

    def __init__(self, name: str, instance_id: str, shares: MachineShares, gateways: Sequence[Any] = ()) -> None:
        self._name, self._instance_id, self._shares = name, instance_id, shares
        self._gateways, self._connection = gateways, connection() if gateways else None
        # The request for the placement that is in flight, its gateway's position, and its deadline.
        self._request: tuple[ray.ObjectRef, int, float] | None = None

    def reload(self) -> RemoteDialer:
        """Return this dialer unchanged, because `check_available` keeps its placement up to date."""
        return self

    def pid(self, process: int) -> None:
        """Return None, because no replica's pid is known to a remote caller."""

    def next_candidate(self, process: int) -> int:
        """Return the replica to try after ``process`` in the search for the leader: the first one on the next node."""
        first_ids = sorted(share.ids[0] for share in self._shares)
        return next((first for first in first_ids if first > process), min(first_ids, default=process))

    def nearest(self) -> int:
        """Return an arbitrary replica, because none is local."""
        return self.next_candidate(-1)

    def connect(self, process: int) -> Connection:
        """Open a TCP connection to a replica.

        Raises:
            OSError: the replica was on a node that is lost.
        """
        return TcpCaller(share_of(self._shares, process).address, process)

    def check_available(self) -> None:
        """Refresh the placement from a gateway, without blocking. Clients call this while no replica responds.

        Raises:
            MajorityLost: most of the log's copies are lost, so nothing can be committed any more.
            ActorStopped: the manager has died or has given the actor up, or this process has disconnected from Ray.
        """
        if not ray.is_initialized():  # a lookup would start a new Ray, which must not happen here
            raise ActorStopped("the actor is on another node, and this process has disconnected from Ray")
        if forks.parent_had_ray:  # a call to Ray would hang this process, and can hang its parent too
            self._check_ports()
            return
        if is_worker_exiting():  # it can call no gateway, so it keeps trying the nodes that it knows
            if not self._gateways or actor_entry(self._gateways[0]).get("State") == "DEAD":
                raise ActorStopped
            return
        # Ray handles and ObjectRefs from an earlier connection to Ray are unusable.
        if self._connection != connection():
            if self._name not in (gateways := actors_of(self._name, GATEWAY_SUFFIX)):
                raise ActorStopped
            self._gateways, self._request, self._connection = list(gateways.values()), None, connection()
        # The port of a single-node actor belongs to the gateway that has reported it, which may be the silent process.
        first = (self.source + 1) % len(self._gateways) if len(self._shares) == 1 else 0
        request, position, deadline = self._request or self._ask(first)
        if ray.wait([request], timeout=0)[0]:
            # A final error leaves the request in place, so that every later check raises it too.
            try:
                self._shares, self._request = ray.get(request), None
                self.source = position
                return
            except MajorityLost:
                raise
            except DirectoryGone:
                pass
            except (RayActorError, ActorUnschedulableError):
                if position == 0:
                    raise ActorStopped from None
            except RayError:
                pass  # the error may be temporary
        elif monotonic() < deadline:
            return
        self._ask((position + 1) % len(self._gateways))

    def _check_ports(self) -> None:
        """Raise ActorStopped if every known node refuses connections. A node that is only silent may return."""
        errors = (probe_address(share.address, REFUSAL_TIMEOUT_S) for share in self._shares)
        if all(isinstance(error, ConnectionRefusedError) for error in errors):
            why = "the actor was stopped, or has a new address, which a forked process cannot look up"
            raise ActorStopped(why, FORK_REMEDY)

    def _ask(self, position: int) -> tuple[ray.ObjectRef, int, float]:
        call = self._gateways[position].shares.remote(self._instance_id)
        self._request = request = call, position, monotonic() + PLACEMENT_TIMEOUT_S
        return request


class TunnelDialer(RemoteDialer):
    """A `RemoteDialer` for a caller that a firewall keeps from some of the actor's ports.

    Attributes:
        open_nodes: the nodes that are known to be reachable. Every other node is reached through its tunnel.
    """

    open_nodes: frozenset[str] = frozenset()

    def connect(self, process: int) -> Connection:
        share = share_of(self._shares, process)
        return super().connect(process) if share.machine in self.open_nodes else TunnelCaller(share, process)

    def check_available(self) -> None:
        forks.require_ray()
        if is_worker_exiting() and not self.open_nodes:
            raise ActorStopped("only Ray reaches the actor, and this process has disconnected from Ray")
        super().check_available()


def remote_dialer(name: str, instance_id: str, shares: MachineShares, gateways: Sequence[Any]) -> RemoteDialer:
    """Probe the ports of an actor on other nodes, and return a dialer that reaches it. This may take seconds."""
    # The port on this node is probed too, because Ray Client reports its server's node as its own.
    open_nodes = [share.machine for share in shares if probe_address(share.address, PORT_CONNECT_TIMEOUT_S) is None]
    if len(open_nodes) == len(shares):
        return RemoteDialer(name, instance_id, shares, gateways)
    dialer = TunnelDialer(name, instance_id, shares, gateways)
    dialer.open_nodes = frozenset(open_nodes)
    return dialer


class RelocatingDialer(LocalDialer):
    """A `LocalDialer` that hands over to a `RemoteDialer` once this node has no share of a multi-node log.

    Args:
        directory: the actor's shared-memory directory on this node. It need not exist.
        name: the actor's full name.
        instance_id: identifies the actor's instance.
    """

    def __init__(self, directory: LogDirectory, name: str, instance_id: str) -> None:
        super().__init__(directory)
        self._name, self._instance_id = name, instance_id
        self._remote = RemoteDialer(name, instance_id, self._shares)

    @property
    def is_remote(self) -> bool:
        """Whether the actor, if it still exists, runs only on other nodes, and Ray can be asked about it."""
        if self.directory.has_share or not forks.has_ray():
            return False
        if self.single_node and has_spread(self._instance_id):
            self._single_node = False  # the actor spread while this dialer was unused
        return not self.single_node

    def check_available(self) -> None:
        """Raise EnvironmentProblem if the actor was stopped, lost, or taken over by another cluster."""
        try:
            super().check_available()
        except ActorStopped:
            if not self.is_remote:
                raise
        if self.is_remote:
            self._remote.check_available()

    def reload(self) -> Dialer:
        """Return a dialer for the current placement: a remote one if the actor has left and Ray is usable."""
        if self.is_remote:
            return self._remote
        if self.directory.vacated or self._is_outdated:
            return RelocatingDialer(self.directory.reload(), self._name, self._instance_id)
        return self
