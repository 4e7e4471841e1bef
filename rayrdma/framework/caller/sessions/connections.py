"""A client's connections to the replicas of one log. The blocking driver and the asyncio driver share this code."""

from __future__ import annotations

import contextlib
import uuid
from collections.abc import Callable
from functools import partial

import msgspec

from rayrdma.framework.caller.sessions.tunnel_caller import TunnelCaller
from rayrdma.framework.core.client.failover import Failover, Request
from rayrdma.framework.core.consensus.serving import ReadCall, Redirect, Response
from rayrdma.framework.node.dialing import Connection, Dialer, LocalDialer
from rayrdma.framework.node.markers import is_executing
from rayrdma.system.process.omega import is_process_dead, is_process_running
from rayrdma.system.steady_clock import monotonic
from rayrdma.transports.message_stream import Message, decode_message
from rayrdma.transports.tcp import TcpCaller

decode_reply: Callable[[Message], Response | Redirect] = partial(
    decode_message, msgspec.msgpack.Decoder(Response | Redirect).decode
)


class Connections:
    """Opens, keeps and closes connections as a `Failover` decides. Only one thread at a time may use it.

    Args:
        dialer: chooses replicas and connects to them.
        check_replicas: raises an error if no replica will ever respond. It is called when a request takes long.
        leader: the presumed leader. The default is the dialer's first candidate.
    Attributes:
        open: the replica's pid (None if it is remote) and the connection, by process id.
    """

    def __init__(self, dialer: Dialer, check_replicas: Callable[[], None], leader: int | None = None) -> None:
        self._dialer, self._check_replicas = dialer, check_replicas
        self.failover = Failover(dialer.next_candidate(-1) if leader is None else leader)
        self.open: dict[int, tuple[int | None, Connection]] = {}

    def connect(self) -> tuple[int | None, Connection] | None:
        """Return the presumed leader's entry in `open`, connecting if necessary. Return None if it is unreachable."""
        if (replica := self.failover.replica) not in self.open:
            pid = self._dialer.pid(replica)
            with contextlib.suppress(OSError):
                self.open[replica] = pid, self._dialer.connect(replica)
        return self.open.get(replica)

    def extend_attempt(self, request: Request) -> bool:
        """Extend an attempt that has timed out if its replica is only busy, and return whether it was extended.

        Raises:
            EnvironmentProblem: as in `switch`.
        """
        if not (self._is_leader_busy(request) and self.failover.extend(request, monotonic())):
            return False
        if self.failover.is_replica_check_due(monotonic()):
            self._check_available(with_replicas=True)
        return True

    def _is_leader_busy(self, request: Request) -> bool:
        """Return whether the current replica is known to lead and to run, so that no other would respond sooner."""
        dialer, replica = self._dialer, self.failover.replica
        # On several nodes, a frozen leader may be the only process that could record its successor on this node.
        if not (isinstance(dialer, LocalDialer) and dialer.single_node):
            return False
        pid = self.open[replica][0]
        if not (pid and is_process_running(pid) and dialer.directory.membership.presumed_leader() == replica):
            return False
        # A follower can serve a read during a long command. It could only redirect any other request, and may be slow.
        return type(request) is not ReadCall or not is_executing(dialer.directory.path, pid)

    def on_no_reply(self, request: Request, timed_out: bool) -> None:
        """End an attempt that got no reply, and close its connection unless the replica is remote and may be slow."""
        pid, connection = self.open[self.failover.replica]
        may_respond = timed_out and isinstance(connection, TcpCaller | TunnelCaller) and connection.delivered
        is_only = may_respond and self._has_one_candidate()
        if not self.failover.on_no_reply(request, monotonic(), pid is not None, may_respond, is_only):
            self.disconnect()

    def _has_one_candidate(self) -> bool:
        first = self._dialer.next_candidate(-1)
        return self._dialer.next_candidate(first) == first

    def switch(self, redirect: Redirect | None) -> None:
        """Choose the replica for the next attempt: the one that a redirect names, or else the next candidate.

        Raises:
            EnvironmentProblem: the actor was stopped, or no replica is left that could respond.
        """
        failover = self.failover
        is_check_due = not (redirect and redirect.early) and failover.is_replica_check_due(monotonic())
        if redirect is None or is_check_due:
            self._check_available(with_replicas=is_check_due)
        if redirect is None:
            failover.replica = self._dialer.next_candidate(failover.replica)
        else:
            failover.on_redirect(redirect.leader)

    def _check_available(self, with_replicas: bool) -> None:
        self._dialer.check_available()
        if with_replicas:
            self._check_replicas()
            self.failover.on_replica_check(monotonic())
        self._dialer = self._dialer.reload()

    def disconnect(self) -> None:
        """Close the connection to the presumed leader, if there is one."""
        if (entry := self.open.pop(self.failover.replica, None)) is not None:
            entry[1].close()

    def close(self, keep: int | None = None) -> None:
        """Close the connections to all replicas but ``keep``."""
        for replica in [replica for replica in self.open if replica != keep]:
            self.open.pop(replica)[1].close()


def new_nonce() -> str:
    """Return a nonce with which to open a session."""
    return uuid.uuid4().hex


def is_lost(pid: int | None, connection: Connection) -> bool:
    """Return whether a replica is partitioned or dead. The kernel closes a dead process's sockets only later."""
    return connection.unreachable or (pid is not None and is_process_dead(pid))
