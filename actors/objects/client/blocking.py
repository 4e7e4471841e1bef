"""The blocking driver of the client protocol: it sends a request to the leader and retries across failovers.

Threads and locks: this module starts no threads. A `LogClient` has no lock, and must be used by one thread at a time. A
`BestEffortSender` has a lock and may be shared.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Iterable
from typing import Any

import msgspec
from ray.exceptions import GetTimeoutError

from rayrdma.actors.objects.client.connections import Connection, Connections, decode_reply, is_lost
from rayrdma.actors.objects.common.spin import BusyWait
from rayrdma.actors.objects.node.dialing import Dialer
from rayrdma.model.errors import RayrdmaError, UsageError
from rayrdma.process_state import per_process
from rayrdma.replication.client.failover import Request
from rayrdma.replication.client.session import noop_for
from rayrdma.replication.consensus.entries import Command, Open
from rayrdma.replication.consensus.serving import ClientRequest, Redirect, Response
from rayrdma.replication.consensus.sessions import AskAgain, RequestRefused, UnknownSession
from rayrdma.replication.consensus.waits import WaitCall
from rayrdma.replication.serde.calls import unpack
from rayrdma.transports.local_socket import LocalSocketClient

RESPONSE_SPIN_S = 0.0005
"""How long a thread spins for its response before it sleeps, if no other thread is waiting. This is long enough to
cover a write to a fast disk.
"""
_waiting_clients: set[LogClient] = per_process(set, reset_on_fork=True)
"""The clients in this process that are currently waiting for a response."""


class SessionExpired(RayrdmaError, RuntimeError):
    """The actor has discarded this caller's session, because too many other callers have used it since. Exit code 69.

    The outcome of the session's last calls is unknown. Get a new handle, and read the actor's state to find out.
    """

    exit_code = 69


class LogClient:
    """A client that sends one request at a time to the leader, and blocks until the response arrives.

    Args:
        dialer: chooses replicas and connects to them.
        known_leader: returns the leader's process id as known to a replica in this process, or None if there is no such
            replica.
        check_replicas: raises an error if no replica will ever respond. It is called when a request takes long.
    Attributes:
        repeated: whether the last request was sent more than once.
    """

    def __init__(
        self,
        dialer: Dialer,
        known_leader: Callable[[], int | None] | None = None,
        check_replicas: Callable[[], None] = lambda: None,
    ) -> None:
        self._known_leader = known_leader or (lambda: None)
        self._last_known_leader = self._known_leader()
        self._connections = Connections(dialer, check_replicas, self._last_known_leader)
        self._failover = self._connections.failover
        self._last_request_number = 0
        self._spin = BusyWait(RESPONSE_SPIN_S)
        self.repeated = False

    def ask(self, request: Request, timeout: float | None = None, reorder_timeout: float = 0) -> Any:
        """Send a request to the leader, retrying across failovers, and return the response.

        Args:
            request: the request to send.
            timeout: the total seconds to wait, or None to wait indefinitely.
            reorder_timeout: seconds to retry a command that arrived before an earlier command of its session.
        Raises:
            AskAgain: an earlier command of the session is still missing after ``reorder_timeout`` seconds.
            EnvironmentProblem: the actor was stopped, or no replica is left that could respond.
            GetTimeoutError: there was no response within ``timeout`` seconds.
        """
        self._last_request_number += 1
        numbered = ClientRequest(self._last_request_number, request)
        started_at = time.monotonic()
        give_up_at = math.inf if timeout is None else started_at + timeout
        self._failover.on_progress(started_at)
        self.repeated = False
        while True:
            # If the replica in this process has seen a leader change, follow it. None means that replica has stopped.
            if (leader := self._known_leader()) != self._last_known_leader:
                if leader is not None:
                    self._failover.replica = leader
                self._last_known_leader = leader
            reply = self._attempt(numbered, give_up_at)
            if isinstance(reply, Response):
                return reply.answer
            self.repeated = True
            if time.monotonic() >= give_up_at:
                raise GetTimeoutError(f"the actor did not respond within {timeout} seconds")
            if reply is not None and reply.early and time.monotonic() > started_at + reorder_timeout:
                raise AskAgain(early=True)
            self._connections.switch(reply)
            time.sleep(self._failover.next_retry_delay())

    def poll(self, call: WaitCall, until: float) -> Any:
        """Repeat a long poll until it has a result. Raise GetTimeoutError at the monotonic time ``until``."""
        while (response := self.ask(call, until - time.monotonic())) is None:
            pass
        return response

    def fill(self, command: Command) -> Any:
        """Consume every sequence number of a session up to this command's, and return the response for that number.

        Commands that have not reached the log, including this one, are replaced by no-ops. The call also counts as
        activity that keeps the session from expiring, even if the command's number is 0.
        """
        missing, response = [noop_for(command)], None
        while missing:
            try:
                response = self.ask(missing[-1])
                missing.pop()
            except AskAgain:
                missing.append(msgspec.structs.replace(missing[-1], number=missing[-1].number - 1))
        return response

    def open(self, nonce: str, timeout: float | None = None) -> int:
        """Open a session and return its id. The same nonce returns the same session, so a retry is safe.

        Raises:
            UsageError: the actor is full and cannot accept another session.
        """
        opened = self.ask(Open(nonce), timeout)
        if isinstance(opened, RequestRefused):
            raise UsageError(opened.why)
        return opened.session  # type: ignore[no-any-return]

    def _attempt(self, numbered: ClientRequest, give_up_at: float) -> Response | Redirect | None:
        """Send a request to the presumed leader once. Return its reply, or None if it is unreachable or times out."""
        connections, failover = self._connections, self._failover
        if (entry := connections.open.get(failover.replica) or connections.connect()) is None:
            return None
        pid, connection = entry
        try:
            if failover.replica in failover.slow and (reply := self._wait(numbered, connection, pid, 0.0)) is not None:
                return reply  # the late reply to an earlier attempt
            connection.send(numbered)
            failover.on_attempt(time.monotonic())
            _waiting_clients.add(self)
            if (reply := self._wait(numbered, connection, pid, give_up_at)) is None:
                timed_out = time.monotonic() >= min(give_up_at, failover.deadline(numbered.request))
                connections.on_no_reply(numbered.request, timed_out)
            return reply
        except BaseException:  # Ctrl-C may have interrupted a partly read reply, which would corrupt the next one
            connections.disconnect()
            raise
        finally:
            _waiting_clients.discard(self)

    def _wait(
        self, numbered: ClientRequest, connection: Connection, pid: int | None, give_up_at: float
    ) -> Response | Redirect | None:
        """Wait for the reply to a request. Return None after a timeout, or if the replica dies or is replaced."""
        request, data = numbered.request, None
        if len(_waiting_clients) == 1 and pid is not None and type(request) is not WaitCall:
            data = self._spin.until(connection.receive)
        while True:
            if data is None:
                now, deadline = time.monotonic(), min(give_up_at, self._failover.deadline(request))
                # Each check takes CPU time from the other waiting threads.
                interval_s = self._failover.liveness_interval(request, now) * len(_waiting_clients)
                data = connection.receive(max(0.0, min(interval_s, deadline - now)))
                if data is None and (
                    time.monotonic() >= deadline
                    or is_lost(pid, connection)
                    or self._known_leader() != self._last_known_leader
                ):
                    return None
            if data:
                if (reply := decode_reply(data)).number == numbered.number:
                    return reply
                data = None  # a late reply to an earlier request; ignore it
            elif data is not None:
                return None

    def close(self) -> None:
        """Close all connections."""
        self._connections.close()


class BestEffortSender:
    """A best-effort sender of commands to a leader on this node. It waits for no response, so commands may be lost.

    Threads may share it.
    """

    def __init__(self, dialer: Dialer) -> None:
        self._dialer = dialer
        self._lock = threading.RLock()
        self._leader = dialer.next_candidate(-1)
        self._socket: LocalSocketClient | None = None

    def send(self, commands: Iterable[Command]) -> None:
        """Send commands to the presumed leader. Drop them if it is not reachable on this node or its socket is full."""
        if held_by_this_thread(self._lock):
            return
        with self._lock:
            if self._socket is not None and (data := self._socket.receive(0)) is not None:
                reply = decode_reply(data) if data else None  # only a follower replies, to name the leader
                self._leader = (
                    reply.leader if isinstance(reply, Redirect) else self._dialer.next_candidate(self._leader)
                )
                self._socket.close()
                self._socket = None
            if self._socket is None:
                try:
                    connection = self._dialer.connect(self._leader)
                    self._socket = connection if isinstance(connection, LocalSocketClient) else None
                except OSError:  # the presumed leader has died
                    self._leader = self._dialer.next_candidate(self._leader)
            if self._socket is not None:
                for command in commands:
                    self._socket.offer(ClientRequest(0, command))


def held_by_this_thread(lock: threading.RLock) -> bool:
    """Return whether the calling thread already holds a lock.

    This detects reentry by a signal handler or a ``__del__`` method that runs in the middle of a call.
    """
    return lock._is_owned()  # type: ignore[attr-defined, no-any-return]


def result(response: Any) -> Any:
    """Return the result that a response contains, or raise the exception that the actor's method raised.

    Raises:
        SessionExpired: the actor has discarded the caller's session, or the response to this call.
        UsageError: the log rejected the request, for example because it was too large.
    """
    if isinstance(response, bytes):
        return unpack(response)
    if isinstance(response, RequestRefused):
        raise UsageError(response.why)
    if isinstance(response, UnknownSession):
        raise SessionExpired("this caller's session has expired; get a new handle to the actor")
    raise SessionExpired("this call has already executed, but the actor no longer keeps its result")
