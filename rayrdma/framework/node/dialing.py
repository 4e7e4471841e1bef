"""Chooses a replica of a log for a client, and connects to it.

Replicas are identified by their process id in the log. A *share* is the part of a log that one node hosts.
Dialers have no threads or locks, and threads may share them.
"""

from __future__ import annotations

import contextlib
from typing import Protocol

from rayrdma.framework.node.errors import ActorStopped, DirectoryGone
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.framework.node.segments import MachineShare, MachineShares
from rayrdma.model.regions import Record
from rayrdma.system.process.omega import is_process_running
from rayrdma.transports.local_socket import LocalSocketClient
from rayrdma.transports.message_stream import Message
from rayrdma.transports.tcp import TcpCaller


class Connection(Protocol):
    """Carries a client's requests to one replica, and its replies back: over a Unix socket, TCP or a tunnel."""

    @property
    def unreachable(self) -> bool:
        """Whether the replica is known to be cut off."""

    def fileno(self) -> int:
        """Return a descriptor that is readable when a reply may have arrived."""

    def send(self, message: Record) -> None:
        """Send a request, which may be lost."""

    def offer(self, message: Record) -> bool:
        """Send a request without blocking. Return False if it must be offered again later."""

    def receive(self, seconds: float) -> Message | None:
        """Return the next reply, None after ``seconds`` without one, or empty bytes if the connection is broken."""

    def close(self) -> None:
        """Close the connection."""


class Dialer(Protocol):
    """The interface through which clients find and connect to an actor's replicas, on this node or on others."""

    @property
    def prefers_local_reads(self) -> bool:
        """Whether to send reads to a replica on this node, because the leader may be on another node."""

    @property
    def single_node(self) -> bool:
        """Whether the entire log is on this node, and therefore the leader too."""

    def reload(self) -> Dialer:
        """Return a dialer for the log's current placement: this one, unless the log has moved."""

    def pid(self, process: int) -> int | None:
        """Return a replica's operating-system pid: 0 if it has none registered, None if it is not on this node."""

    def next_candidate(self, process: int) -> int:
        """Return the replica to try next if ``process`` neither responds nor names the leader. Pass -1 to start."""

    def nearest(self) -> int:
        """Return a replica that is cheap to reach, preferably a follower."""

    def connect(self, process: int) -> Connection:
        """Open a connection to a replica. Raise OSError if the replica is known to be unreachable."""

    def check_available(self) -> None:
        """Raise EnvironmentProblem if no replica will ever respond again, for example because the actor was stopped."""


class LocalDialer:
    """A `Dialer` for a log that has a directory on this node. It reaches local replicas by Unix socket, others by TCP.

    Args:
        directory: the log's shared-memory directory. The dialer reads the placement once, here, so that no later
            call fails because the directory was removed.
    """

    def __init__(self, directory: LogDirectory) -> None:
        self.directory = directory
        self._membership, self._single_node = directory.membership, False
        self._shares: MachineShares = ()
        with contextlib.suppress(DirectoryGone):
            self._shares, self._single_node = directory.segments.shares, directory.segments.single_node
        self.prefers_local_reads = not self._single_node  # a read through a remote leader costs one more round trip

    @property
    def single_node(self) -> bool:
        """Whether the entire log is on this node. That ends if the actor spreads."""
        self._single_node = self._single_node and not self.directory.moved
        return self._single_node

    @property
    def _is_outdated(self) -> bool:
        return not self._shares or (not self.single_node and self.directory.moved)

    def reload(self) -> Dialer:
        """Return a dialer for the log's current placement: this one, unless the log has moved."""
        return LocalDialer(self.directory.reload()) if self._is_outdated else self

    def pid(self, process: int) -> int | None:
        """Return a replica's operating-system pid: 0 if it has none registered, None if it is not on this node."""
        return self._membership.pid(process)

    def next_candidate(self, process: int) -> int:
        """Return the replica to try after ``process``, in round-robin order, because any of them may be dead or paused.

        The candidates are the live replicas on this node, and the first id of each other node. One id per remote node
        is enough, because that node hands the connection to any of its live replicas.
        """
        remote = [share.ids[0] for share in self._shares if share.ids[0] not in self._membership.ids]
        candidates = sorted([*self._membership.alive(), *remote])
        if process < 0 and (leader := self._membership.presumed_leader()) is not None:
            is_remote = bool(remote) and leader not in self._membership.ids
            if is_remote or leader in candidates:
                return leader
        return next((other for other in candidates if other > process), candidates[0] if candidates else process)

    def nearest(self) -> int:
        """Return a replica on this node: a follower if there is one, or 0 if no replica is alive."""
        return self._membership.last_follower()

    def connect(self, process: int) -> Connection:
        """Open a connection to a replica.

        Raises:
            OSError: the replica would not respond, because it has exited, is paused, or was on a lost node.
        """
        if process in self._membership.ids:
            if not is_process_running(self._membership.pid(process) or 0):
                raise ProcessLookupError(f"process {process} has exited or is paused")
            return LocalSocketClient(self._membership.socket_path(process), blobs=self.directory.blobs)
        return TcpCaller(share_of(self._shares, process).address, process)

    def check_available(self) -> None:
        """Raise EnvironmentProblem if the actor was stopped, lost, or taken over by another cluster."""
        try:
            self.directory.check_available()
        except DirectoryGone:
            raise ActorStopped from None


def share_of(shares: MachineShares, process: int) -> MachineShare:
    """Return the share through whose TCP port a replica is reached.

    Raises:
        ProcessLookupError: the replica's node was lost, or ``shares`` is from before the actor spread.
    """
    for share in shares:
        if share.address and process in range(*share.ids):
            return share
    raise ProcessLookupError(f"process {process} was on a node that has been lost")
