"""The tcp transport: access to another node's memories and to its processes' sockets, all through one port.

No I/O thread sits between a client process and the network. A request that is in flight when a connection breaks is
resent over the next connection. The server executes each operation once, because it remembers the sequence number of
each process's last operation. An operation takes effect twice only if the server died before its response arrived, and
then only while its process is still waiting for it. Other operations may run between the two attempts, so the second
can be rejected even though the first took effect. The replicated log allows for this: after a rejection, a process
assumes nothing about the memory and reads it again.
"""

from __future__ import annotations

import contextlib
import fcntl
import hmac
import select
import socket
import termios
import threading
from collections.abc import Callable

import msgspec

from rayrdma.model.cached import cached_property
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.process import COUNTS_PER_INCARNATION
from rayrdma.model.regions import ENCODE, MALFORMED_DATA_ERRORS, Record
from rayrdma.system.steady_clock import monotonic

from .endpoints import endpoint_of, family, host_and_port
from .local_socket import LocalSocketClient
from .sealed import AcceptedWire, ConnectingWire, new_key, public
from .service import FrameHandler, OperationSequence
from .wire_format import decode_numbered

TCP = "tcp"
RECONNECT_INTERVAL_S = 0.2
"""Seconds to wait for a remote host to accept a connection before trying again."""
MAX_UNAUTHENTICATED = 256
"""The maximum number of unauthenticated connections. Beyond it, the oldest is closed."""
BACKLOG_RETRY_DELAY_S = 0.01
"""How often the server retries connecting to a local process whose backlog is full."""
ACCEPT_PAUSE_S = 0.1
"""How long the server stops accepting connections after ``accept`` fails, for example for lack of file descriptors."""
ACCEPT_JOB, SERVE_JOB = "accepting TCP connections", "serving a TCP connection"
RECOVERY_PERIOD_S = 2.0
"""A job (`ACCEPT_JOB` or `SERVE_JOB`) is reported as working again after this long without an error. Clients retry much
sooner, so a lasting problem would have caused another error by then.

One success is not enough, because the server may keep failing for another client.
"""
MAX_EPOLL_EVENTS = 32
"""The maximum number of events that one epoll call returns. The next call returns the rest."""


class _RemoteClient:
    """A remote client that is connected either to one local memory or to a local process.

    Attributes:
        process: the id of the local process that the client calls. None for a client of a memory, and once the
            connection to the process is closed.
        caller: the connection to that process; None while the process's backlog is full.
        requests: the requests that arrived while there was no connection to that process.
    """

    def __init__(self, wire: AcceptedWire) -> None:
        self.wire = wire
        self.waits_for = wire.events
        self.line: OperationSequence | None = None
        self.process: int | None = None
        self.caller: LocalSocketClient | None = None
        self.caller_waits_for = select.EPOLLIN
        self.requests: list[bytes] = []


class TcpServer:
    """The server through which remote processes reach this node's memories and processes.

    One thread serves all connections, heartbeats included, so it must never block on a socket.

    Args:
        endpoint: ``tcp://host:port``. The port ``*`` means any free port.
        secret: maps a process id to its secret. A client must present that secret to be served under that id.
        memory: maps (part, process id) to the service that executes that process's operations. The part is a memory's
            number, or ``-1 - number`` for that memory's heartbeats.
        socket_path: maps a local process's id to the path of its `LocalSocket`. It is needed only if clients call
            processes.
        key: the server's private key. A restarted server must reuse its key for its old address to stay valid.
        report: called on the server's thread with a job's name and each of its errors, and with None when the job works
            again.

    Attributes:
        address: the address to which clients connect, including the server's public key.

    Raises:
        EnvironmentProblem: the server cannot listen at the endpoint, for example because the port is in use.
    """

    def __init__(
        self,
        endpoint: str,
        secret: Callable[[int], str],
        memory: Callable[[int, int], FrameHandler],
        socket_path: Callable[[int], str] = str,
        key: str = "",
        report: Callable[[str, Exception | None], None] = lambda job, error: None,
    ) -> None:
        self._secret, self._memory, self._socket_path = secret, memory, socket_path
        self._key = key or new_key()
        host, port = host_and_port(endpoint)
        try:
            self._listener = socket.create_server((host, port), family=family(host), backlog=MAX_UNAUTHENTICATED)
        except OSError as error:
            raise EnvironmentProblem(f"memories cannot be served at {endpoint}: {error}") from error
        self._listener.setblocking(False)
        self.address = f"{endpoint_of(host, self._listener.getsockname()[1])}|{public(self._key)}"
        self._lines: dict[bytes, OperationSequence] = {}
        self._guests: dict[int, _RemoteClient] = {}  # all clients, by the descriptor of their TCP connection
        self._unauthenticated: dict[int, _RemoteClient] = {}  # the clients that have not authenticated yet
        # The clients that call a local process, by the descriptor of their connection to that process.
        self._callers: dict[int, _RemoteClient] = {}
        # The clients that wait for space in a process's backlog, each with that process's id.
        self._queued: dict[_RemoteClient, int] = {}
        self._accept_at: float | None = None  # the time at which to resume accepting; None unless accepting is paused
        self._report = report
        self._failed_at: dict[str, float] = {}  # the time of each failing job's latest error
        self._events = select.epoll()
        self._events.register(self._listener, select.EPOLLIN)
        threading.Thread(target=self._run, name="tcp", daemon=True).start()

    def _run(self) -> None:
        """Serve connections until this process exits."""
        retry_at = 0.0
        while True:
            timeout = RECOVERY_PERIOD_S / 4 if self._failed_at else -1
            if self._queued or self._accept_at is not None:
                timeout = BACKLOG_RETRY_DELAY_S
            for descriptor, _ in self._events.poll(timeout, MAX_EPOLL_EVENTS):
                if guest := self._guests.get(descriptor):
                    self._serve(guest, self._take)
                elif guest := self._callers.get(descriptor):
                    self._serve(guest, self._relay)
                elif descriptor == self._listener.fileno():
                    self._accept()
            if self._queued and monotonic() >= retry_at:
                self._connect_queued()
                retry_at = monotonic() + BACKLOG_RETRY_DELAY_S
            if self._accept_at is not None and monotonic() >= self._accept_at:
                self._accept_at = None
                self._events.modify(self._listener, select.EPOLLIN)
            if self._failed_at:
                self._report_recoveries()

    def _accept(self) -> None:
        try:
            wire = AcceptedWire(self._listener.accept()[0], self._key)
            guest, descriptor = _RemoteClient(wire), wire.socket.fileno()
            self._events.register(descriptor, guest.waits_for)
        except (BlockingIOError, ConnectionError):  # the client has already disconnected
            return
        except (OSError, MemoryError) as error:  # the listener stays readable, so polling it would spin
            self._report_failure(ACCEPT_JOB, error)
            self._accept_at = monotonic() + ACCEPT_PAUSE_S
            self._events.modify(self._listener, 0)
            return
        self._guests[descriptor] = self._unauthenticated[descriptor] = guest
        if len(self._unauthenticated) > MAX_UNAUTHENTICATED:
            self._close_client(next(iter(self._unauthenticated.values())))

    def _report_failure(self, job: str, error: Exception) -> None:
        self._report(job, error)
        self._failed_at[job] = monotonic()

    def _report_recoveries(self) -> None:
        for job, failed_at in list(self._failed_at.items()):
            if monotonic() - failed_at >= RECOVERY_PERIOD_S:
                del self._failed_at[job]
                self._report(job, None)

    def _serve(self, guest: _RemoteClient, serve: Callable[[_RemoteClient], None]) -> None:
        """Handle one event of a client. Any error closes only that client's connection, and the client reconnects."""
        try:
            serve(guest)
            if guest.waits_for != guest.wire.events:
                guest.waits_for = guest.wire.events
                self._events.modify(guest.wire.socket, guest.waits_for)
        except (LookupError, ValueError, TypeError, OSError, EnvironmentProblem, *MALFORMED_DATA_ERRORS):
            self._close_client(guest)  # expected: the client disconnected, sent garbage, or requested an unknown memory
        except Exception as error:
            self._report_failure(SERVE_JOB, error)
            self._close_client(guest)

    def _take(self, guest: _RemoteClient) -> None:
        while (message := guest.wire.receive()) is not None:
            if guest.line is not None:
                if (reply := guest.line.apply(message)) is not None:
                    guest.wire.send(reply)
            elif guest.process is not None:
                guest.requests.append(message)
                self._forward(guest)
            elif guest.wire.socket.fileno() in self._unauthenticated:
                self._authenticate(guest, message)
            else:
                raise ConnectionError("the process that the client called has exited")
            if not guest.wire.buffered:  # nothing is buffered, and epoll reports any data that the kernel still has
                return

    def _authenticate(self, guest: _RemoteClient, identity: bytes) -> None:
        secret, part, process = msgspec.msgpack.decode(identity)
        if not hmac.compare_digest(secret, self._secret(process)):
            raise ValueError("the client presented a wrong secret")
        del self._unauthenticated[guest.wire.socket.fileno()]
        if part is None:
            guest.process = process
            self._connect_guest(guest)
        else:
            guest.line = self._lines.get(identity) or OperationSequence(self._memory(part, process), process)
            self._lines[identity] = guest.line

    def _connect_guest(self, guest: _RemoteClient) -> None:
        """Connect a client to the process that it calls.

        If that process's backlog is full, as when it is executing a long method, queue the client for a retry.
        """
        assert guest.process is not None
        try:
            guest.caller = LocalSocketClient(self._socket_path(guest.process), wait=False)
        except BlockingIOError:
            self._queued[guest] = guest.process
            return
        except OSError:
            self._disconnect_from_process(guest)
            guest.wire.send(b"")
            return
        self._queued.pop(guest, None)
        self._callers[guest.caller.fileno()] = guest
        self._events.register(guest.caller.fileno(), guest.caller_waits_for)
        self._forward(guest)

    def _connect_queued(self) -> None:
        """Connect queued clients in order of arrival, up to the first failure for each process."""
        full = set()
        for guest, process in list(self._queued.items()):
            if process not in full:
                self._serve(guest, self._connect_guest)
                if guest in self._queued:
                    full.add(process)

    def _forward(self, guest: _RemoteClient) -> None:
        """Forward a client's requests to its process without blocking. If some do not fit, wait for writability."""
        caller = guest.caller
        if caller is None:
            return
        while guest.requests:
            caller.enqueue(guest.requests.pop(0))
        events = select.EPOLLIN if caller.flush() else select.EPOLLIN | select.EPOLLOUT
        if guest.caller_waits_for != events:
            guest.caller_waits_for = events
            self._events.modify(caller.fileno(), events)

    def _relay(self, guest: _RemoteClient) -> None:
        """Handle an event on the connection to a client's process: it can take more requests, or it has responded."""
        assert guest.caller is not None
        if guest.caller_waits_for != select.EPOLLIN:
            self._forward(guest)
        answer = guest.caller.receive(0)
        if answer is not None:
            guest.wire.send(bytes(answer))
        if answer == b"":
            self._disconnect_from_process(guest)

    def _disconnect_from_process(self, guest: _RemoteClient) -> None:
        self._queued.pop(guest, None)
        guest.process = None
        if guest.caller is not None:
            del self._callers[guest.caller.fileno()]
            guest.caller.close()
            guest.caller = None

    def _close_client(self, guest: _RemoteClient) -> None:
        descriptor = guest.wire.socket.fileno()
        self._unauthenticated.pop(descriptor, None)
        del self._guests[descriptor]
        guest.wire.close()
        self._disconnect_from_process(guest)

    def forget(self, memory: int) -> None:
        """Drop the per-process state of a memory that has been removed, including that of its heartbeats."""
        for identity in list(self._lines):
            if msgspec.msgpack.decode(identity)[1] in (memory, -1 - memory):
                self._lines.pop(identity, None)


class _Client:
    """A reconnecting client of one memory or one process on another node. It has one request in flight at a time."""

    def __init__(self, address: str, part: int | None, process: int) -> None:
        endpoint, self._key, secret = address.split("|")
        self._host, self._port = host_and_port(endpoint)
        self._identity = ENCODE((secret, part, process))
        self._wire: ConnectingWire | None = None
        self._handshake_done = False  # whether the current connection has finished its handshake
        self._waits_for = 0
        self._due = 0.0
        self._tries = 0  # connection attempts since the last successful handshake
        self._frame: bytes | None = None
        self._overtaken = False  # whether the current request was submitted before the previous one had a reply

    @cached_property
    def _events(self) -> select.epoll:
        """The epoll object for the current connection.

        It is created on first use, because a process never uses most of its clients in a large shared-memory graph.
        """
        return select.epoll()

    def fileno(self) -> int:
        """Return a descriptor that is readable when a reply may have arrived."""
        return self._events.fileno()

    def submit(self, frame: bytes) -> None:
        """Send a request, and resend it after every reconnection until its reply arrives."""
        self._overtaken, self._frame = self._frame is not None, frame
        wire = self._wire
        if wire is None:
            self._connect()
        elif self._handshake_done:  # otherwise the request is sent when the handshake finishes
            try:
                wire.send(frame)
            except OSError:
                return self._disconnect()
            if self._waits_for != wire.events:
                self._watch(wire)

    def take(self) -> bytes | None:
        """Return the next reply, or None if none has arrived. Reconnect if necessary."""
        wire = self._wire
        if wire is None or not self._handshake_done:
            self._advance_handshake()
            return self.take() if self._handshake_done else None
        if not (wire.buffered or self._events.poll(0, 1)):  # poll first: a receive without data raises, which is slower
            return None
        try:
            answer = wire.receive()
        except OSError:
            self._disconnect()
            self._connect()
            return None
        if answer is not None and not (self._overtaken and self._is_late(answer)):
            self._frame = None
        if self._waits_for != wire.events:
            self._watch(wire)
        return answer

    def _is_late(self, answer: bytes) -> bool:
        """Return whether a reply is known to belong to an earlier request, so that the current one stays pending."""
        return False

    def _advance_handshake(self) -> None:
        """Advance the connection attempt. Once the handshake has finished, send the waiting request."""
        if self._wire is not None:
            try:
                self._handshake_done = self._wire.receive() is not None
                if self._handshake_done:
                    self._tries = 0
                    if self._frame is not None:
                        self._wire.send(self._frame)
            except OSError:
                self._disconnect()
        if self._wire is None or not self._wire.reached:
            self._connect()
        elif self._waits_for != self._wire.events:
            self._watch(self._wire)

    def _connect(self) -> None:
        """Start a new connection attempt, unless the last one started within `RECONNECT_INTERVAL_S`."""
        if monotonic() < self._due:
            return
        self._disconnect()
        self._due, self._tries = monotonic() + RECONNECT_INTERVAL_S, self._tries + 1
        with contextlib.suppress(OSError):
            wire = self._wire = ConnectingWire(self._host, self._port, self._key, self._identity)
            self._waits_for = wire.events
            self._events.register(wire.socket, self._waits_for)

    def _watch(self, wire: ConnectingWire) -> None:
        self._waits_for = wire.events
        self._events.modify(wire.socket, self._waits_for)

    def _disconnect(self) -> None:
        self._handshake_done = False
        if self._wire is not None:
            self._wire.close()
            self._wire = None

    def close(self) -> None:
        """Close the connection."""
        self._disconnect()
        if "_events" in vars(self):
            self._events.close()

    __del__ = close  # callers need not close the client explicitly


class TcpEnd(_Client):
    """The client end of a `FrameConnection` to a memory on another node.

    Args:
        address: the address of that node's `TcpServer`, followed by ``|`` and the process's secret.
        part: the memory's number, or ``-1 - number`` for its heartbeats.
        life: the process's incarnation. Each incarnation's sequence numbers start above those of the previous one.
    """

    transport = TCP
    lost: str | None = None

    def __init__(self, address: str, part: int, process: int, life: int) -> None:
        super().__init__(address, part, process)
        self._number = life * COUNTS_PER_INCARNATION

    def number(self) -> int:
        """Return the sequence number for the next request."""
        self._number += 1
        return self._number

    def _is_late(self, answer: bytes) -> bool:
        return self._frame is not None and decode_numbered(answer).number < decode_numbered(self._frame).number


class TcpCaller(_Client):
    """A client of a process on another node, with the interface of `LocalSocketClient`.

    If that process has exited, a reconnection reaches whichever process the node's server then provides.
    """

    def __init__(self, address: str, process: int) -> None:
        super().__init__(address, None, process)

    @property
    def unreachable(self) -> bool:
        """Whether a connection attempt has gone unanswered.

        A busy node does not cause this, because its kernel accepts connections even if the server is slow.
        """
        return self._tries > 1

    @property
    def delivered(self) -> bool:
        """Whether the other node's kernel has acknowledged everything written: the node is reachable, even if slow."""
        wire = self._wire
        return wire is not None and wire.reached and not any(fcntl.ioctl(wire.socket, termios.TIOCOUTQ, bytes(4)))

    def send(self, message: Record) -> None:
        """Send a message without waiting for the response."""
        self.submit(ENCODE(message))

    def offer(self, message: Record) -> bool:
        """Send a message and return True, or return False if the previous message has no response yet."""
        if self._frame is not None:
            return False
        self.send(message)
        return True

    def receive(self, seconds: float) -> bytes | None:
        """Return the next response, None after ``seconds`` without one, or empty bytes if the process has exited."""
        deadline = monotonic() + seconds
        while (answer := self.take()) is None and (left := deadline - monotonic()) > 0:
            self._events.poll(min(left, RECONNECT_INTERVAL_S))
        return answer
