"""The blocking client of a replicated actor's log: it sends a request to the leader and retries across failovers.

The client follows redirects, and tries the next replica when one dies or does not respond in time. Resending a command
is safe, because the log executes each (session, sequence number) at most once.

Threads and locks: this module starts no threads. A `LogClient` has no lock, and must be used by one thread at a time. A
`BestEffortSender` has a lock and may be shared.
"""

from __future__ import annotations

import contextlib
import math
import os
import threading
import time
from collections.abc import Callable, Iterable
from typing import Any

import msgspec
from ray.exceptions import GetTimeoutError

from rayrdma.actors.objects.common.spin import BusyWait
from rayrdma.actors.objects.node.dialing import Dialer
from rayrdma.actors.process.omega import is_process_dead
from rayrdma.model.errors import RayrdmaError, UsageError
from rayrdma.process_state import per_process
from rayrdma.replication.consensus.entries import Command, Configure, Open
from rayrdma.replication.consensus.serving import ClientRequest, ReadCall, Redirect, Response
from rayrdma.replication.consensus.sessions import AskAgain, RequestRefused, UnknownSession
from rayrdma.replication.consensus.waits import WaitCall
from rayrdma.replication.serde.calls import unpack
from rayrdma.transports.local_socket import LocalSocketClient
from rayrdma.transports.tcp import TcpCaller

MIN_LIVENESS_CHECK_S = 0.0005
"""The initial interval at which a waiting client checks that the replica is still alive and still the leader.

The interval doubles after each check. It is also multiplied by the number of waiting threads, because each check takes
CPU time from the others.
"""
MAX_LIVENESS_CHECK_S = 0.016
"""The limit up to which the interval between a waiting client's checks doubles."""
RETRY_DELAY_S = 0.0005
"""The pause after a redirect or a failed attempt, before the client sends its request to the next replica."""
INITIAL_ATTEMPT_TIMEOUT_S = 0.2
"""How long the first attempt waits for a response before the client tries another replica.

The timeout triples after each attempt, because the replica may only be slow. The log keeps a response for a limited
time, so a client that always gave up early might find it discarded.
"""
MAX_ATTEMPT_TIMEOUT_S = 2.0
"""The usual upper limit of an attempt's timeout (see `next_attempt_timeout`), and the initial timeout of a long poll.
"""
ARGUMENT_BYTES_PER_S = 5_000_000
"""An attempt's timeout grows by one second per this many bytes of arguments. Otherwise a large request would be resent
before any replica could finish it.
"""
decode_reply: Callable[[bytes], Response | Redirect] = msgspec.msgpack.Decoder(Response | Redirect).decode


RESPONSE_SPIN_S = 0.0005
"""How long a thread spins for its response before it sleeps, if no other thread is waiting. This is long enough to
cover a write to a fast disk.
"""
_waiting_clients: set[LogClient] = per_process(set)
"""The clients in this process that are currently waiting for a response."""
os.register_at_fork(after_in_child=_waiting_clients.clear)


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
        self._dialer = dialer
        self._known_leader, self._check_replicas = known_leader or (lambda: None), check_replicas
        self._last_known_leader = self._known_leader()
        # Without a known leader, start with the lowest live process id, because that replica is normally the leader.
        self._leader = dialer.next_candidate(-1) if self._last_known_leader is None else self._last_known_leader
        self._connections: dict[int, tuple[int | None, LocalSocketClient | TcpCaller]] = {}
        self._last_request_number = 0
        # By replica: the number of a timed-out request whose response may still arrive on the open connection.
        self._outstanding: dict[int, int] = {}
        self._spin = BusyWait(RESPONSE_SPIN_S)
        self.repeated = False

    def ask(
        self,
        request: Open | Command | Configure | ReadCall | WaitCall,
        timeout: float | None = None,
        reorder_timeout: float = 0,
    ) -> Any:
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
        # Delay the first check for live replicas: it goes through Ray and may take a second, which would slow down a
        # normal failover.
        next_check = started_at + MAX_ATTEMPT_TIMEOUT_S
        timeout_s = MAX_ATTEMPT_TIMEOUT_S if isinstance(request, WaitCall) else INITIAL_ATTEMPT_TIMEOUT_S
        transfer_s = len(request.arguments) / ARGUMENT_BYTES_PER_S if isinstance(request, (Command, ReadCall)) else 0.0
        self.repeated = False
        while True:
            # If the replica in this process has seen a leader change, follow it. None means that replica has stopped.
            if (leader := self._known_leader()) != self._last_known_leader:
                self._leader, self._last_known_leader = self._leader if leader is None else leader, leader
            attempt_at = time.monotonic()
            remaining_s = math.inf if timeout is None else started_at + timeout - attempt_at
            reply = self._attempt(numbered, min(timeout_s + transfer_s, remaining_s))
            if isinstance(reply, Response):
                return reply.answer
            self.repeated = True
            if timeout is not None and time.monotonic() > started_at + timeout:
                raise GetTimeoutError(f"the actor did not respond within {timeout} seconds")
            if reply is None:
                # Raise the timeout only if it expired; an attempt that failed sooner means a dead replica, not a slow
                # one.
                if (now := time.monotonic()) >= attempt_at + timeout_s:
                    starts_over = type(request) in (ReadCall, WaitCall) or self._dialer.pid(self._leader) is not None
                    timeout_s = next_attempt_timeout(timeout_s, now - started_at if starts_over else 0.0)
                self._dialer.check_available()
                if time.monotonic() > next_check:
                    self._check_replicas()
                    next_check = time.monotonic() + 3 * INITIAL_ATTEMPT_TIMEOUT_S
                if self._dialer.moved:
                    self._dialer = self._dialer.reload()
                self._leader = self._dialer.next_candidate(self._leader)
            else:
                if reply.early and time.monotonic() > started_at + reorder_timeout:
                    raise AskAgain(early=True)
                self._leader = reply.leader
            time.sleep(RETRY_DELAY_S)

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

    def _attempt(self, numbered: ClientRequest, timeout_s: float) -> Response | Redirect | None:
        """Send a request to the presumed leader once. Return its reply, or None if it is unreachable or times out."""
        pid, connection = self._connections.get(self._leader) or self._connect(self._leader)
        if connection is None:
            return None
        try:
            return self._exchange(numbered, timeout_s, pid, connection)
        except BaseException:  # Ctrl-C may have interrupted a partly read reply, which would corrupt the next one
            self._connections.pop(self._leader, None)
            connection.close()
            raise

    def _exchange(
        self, numbered: ClientRequest, timeout_s: float, pid: int | None, connection: LocalSocketClient | TcpCaller
    ) -> Response | Redirect | None:
        """Send a request on an open connection and wait for the reply. Return None if there is none in time."""
        is_outstanding = self._outstanding and self._outstanding.pop(self._leader, 0) == numbered.number
        if is_outstanding and (late_reply := self._wait(numbered, connection, pid, 0.0, 0.0)) is not None:
            return late_reply
        connection.send(numbered)
        # The leader's reply ends a long poll, so frequent checks are not needed.
        is_long_poll = isinstance(numbered.request, WaitCall)
        deadline = time.monotonic() + timeout_s
        _waiting_clients.add(self)
        try:
            reply = self._wait(numbered, connection, pid, deadline, timeout_s if is_long_poll else MAX_LIVENESS_CHECK_S)
        finally:
            _waiting_clients.discard(self)
        if reply is not None:
            return reply
        # Keep a TCP connection that has only timed out. A new one would repeat the key exchange and lose the response,
        # which makes a slow node slower. A long poll must disconnect, though: otherwise the leader would execute its
        # attached command (a queue's get, for example) for a caller that has left.
        if (
            not is_long_poll
            and time.monotonic() > deadline
            and isinstance(connection, TcpCaller)
            and connection.delivered
        ):
            self._outstanding[self._leader] = numbered.number
        else:
            connection.close()
            del self._connections[self._leader]
        return None

    def _wait(
        self,
        numbered: ClientRequest,
        connection: LocalSocketClient | TcpCaller,
        pid: int | None,
        deadline: float,
        max_interval_s: float,
    ) -> Response | Redirect | None:
        """Wait for the reply to a request. Return None at the deadline, or if the replica dies or is replaced."""
        interval_s, data = MIN_LIVENESS_CHECK_S, None
        if len(_waiting_clients) == 1 and pid is not None and type(numbered.request) is not WaitCall:
            data = self._spin.until(connection.receive)
        while True:
            if data is None:
                data = connection.receive(
                    min(interval_s * len(_waiting_clients), max(0.0, deadline - time.monotonic()))
                )
            if data:
                reply = decode_reply(data)
                if reply.number == numbered.number:
                    return reply
                data = None  # a late reply to an earlier request; ignore it
            elif (
                data is not None
                or time.monotonic() > deadline
                or connection.unreachable  # do not wait for the timeout: the replica is partitioned or lost
                or (pid is not None and is_process_dead(pid))
                or self._known_leader() != self._last_known_leader
            ):
                return None
            else:
                interval_s = min(2 * interval_s, max_interval_s)

    def close(self) -> None:
        """Close all connections."""
        while self._connections:
            self._connections.popitem()[1][1].close()

    def _connect(self, process: int) -> tuple[int | None, LocalSocketClient | TcpCaller | None]:
        """Connect to a replica. Return its pid and the connection, which is None if the replica is unreachable."""
        pid = self._dialer.pid(process)
        with contextlib.suppress(OSError):
            self._connections[process] = pid, self._dialer.connect(process)
            return self._connections[process]
        return pid, None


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


def next_attempt_timeout(timeout_s: float, waited_s: float) -> float:
    """Return the timeout of the next attempt, in seconds.

    Args:
        timeout_s: the timeout of the attempt that has just expired.
        waited_s: how long the request has taken, if each attempt starts over; otherwise 0. A read starts over, and so
            does any request whose connection is closed between attempts, as a local one is. With a fixed limit, such a
            request would never complete while the replica or its storage is slower than that limit.
    """
    return min(3 * timeout_s, max(MAX_ATTEMPT_TIMEOUT_S, waited_s / 2))


def held_by_this_thread(lock: threading.RLock) -> bool:
    """Return whether the calling thread already holds a lock.

    This detects reentry by a signal handler or a ``__del__`` method that runs in the middle of a call.
    """
    return lock._is_owned()  # type: ignore[attr-defined, no-any-return]


def noop_for(command: Command) -> Command:
    """Return a no-op with the session and sequence number of ``command``.

    Later commands of a session wait for every earlier number, so a no-op must replace a command that never reached the
    log.
    """
    # The empty arguments cannot be unpacked, so no method runs, even if the actor has one with this name.
    return msgspec.structs.replace(command, method="nothing", arguments=b"")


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
