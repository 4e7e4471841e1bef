"""The tcp transport: memories of another machine, and the sockets of its processes, all behind one port there.

No thread stands between a process and the network. What is under way when a connection ends is sent again over the next
one. A server carries out each operation once, for it knows the number of the last one of each process. Only an
operation whose answer was lost with its server takes effect a second time, while its process still waits for it; others
may have come in between, so it can be refused though it had taken effect. The replicated log allows for that: who was
refused knows nothing of the memory, and reads it anew.
"""

from __future__ import annotations

import contextlib
import fcntl
import hmac
import select
import socket
import termios
import threading
import time
from collections.abc import Callable

import msgspec

from rayrdma.model.cached import cached_property
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.process import LIFE
from rayrdma.model.regions import ENCODE, UNREADABLE, Record

from .endpoints import endpoint_of, family, host_and_port
from .frames import decode_numbered
from .local_socket import LocalSocketClient
from .sealed import AcceptedWire, ConnectingWire, new_key, public
from .service import Serves

TCP = "tcp"
AGAIN = 0.2
"""Seconds that another machine has to answer who connects; then it tries again."""
STRANGERS = 256
"""The maximum number of unauthenticated connections. One more closes the oldest."""
BACKLOG_RETRY_SECONDS = 0.01
"""How often the server retries connecting to a local process whose backlog is full."""
ACCEPT_PAUSE_SECONDS = 0.1
"""How long the server accepts nothing after it has failed to, for example for lack of file descriptors."""
ACCEPT_JOB, SERVE_JOB = "accepting TCP connections", "serving a TCP connection"
RECOVERY_SECONDS = 2.0
"""A job counts as working again after this long without an error. Clients retry much sooner.

One success proves nothing, because the server may keep failing for another client.
"""
EVENTS = 32
"""So many connections are heard of at a time; the others come next."""


class _Line:
    """The operations of one process on one memory, in their order."""

    def __init__(self, memory: Serves, process: int) -> None:
        self._memory, self._process = memory, process
        self._last = 0
        self._reply: bytes | None = None

    def apply(self, frame: bytes) -> bytes | None:
        """The reply, also if the operation was carried out before; None if it is an older one."""
        number = decode_numbered(frame).number
        if number > self._last:
            self._last, self._reply = number, self._memory.apply(self._process, frame)
        return self._reply if number == self._last else None


class _Guest:
    """A remote process that is connected to one memory here, or to a local process.

    Attributes:
        process: the local process that it calls, until that connection has ended.
        caller: the connection to that process; None while the process's backlog is full.
        requests: those that arrived while there was no connection.
    """

    def __init__(self, wire: AcceptedWire) -> None:
        self.wire = wire
        self.waits_for = wire.events
        self.line: _Line | None = None
        self.process: int | None = None
        self.caller: LocalSocketClient | None = None
        self.caller_waits_for = select.EPOLLIN
        self.requests: list[bytes] = []


class TcpServer(threading.Thread):
    """One machine's memories and processes, for processes elsewhere.

    One thread serves all connections, heartbeats included, so it must never block on a socket.

    Args:
        endpoint: ``tcp://host:port``; with ``*`` as the port, one that is free.
        secret: gives that of a process; only who knows it is served as that one.
        memory: gives what carries out the operations of a process on a part of a memory.
        socket_path: gives that of a process's `LocalSocket`, if there are any.
        key: the server's private one; it has to be the same again for who knows the address from before.
        report: called on the server's thread with a job and each of its errors, and with None when it works again.
    Attributes:
        address: that others connect to, with the public key.
    Raises:
        EnvironmentProblem: somebody else listens there.
    """

    def __init__(
        self,
        endpoint: str,
        secret: Callable[[int], str],
        memory: Callable[[int, int], Serves],
        socket_path: Callable[[int], str] = str,
        key: str = "",
        report: Callable[[str, Exception | None], None] = lambda job, error: None,
    ) -> None:
        super().__init__(name="tcp", daemon=True)
        self._secret, self._memory, self._socket_path = secret, memory, socket_path
        self._key = key or new_key()
        host, port = host_and_port(endpoint)
        try:
            self._listens = socket.create_server((host, port), family=family(host), backlog=STRANGERS)
        except OSError as error:
            raise EnvironmentProblem(f"memories can not be served at {endpoint}: {error}") from error
        self._listens.setblocking(False)
        self.address = f"{endpoint_of(host, self._listens.getsockname()[1])}|{public(self._key)}"
        self._lines: dict[bytes, _Line] = {}
        self._guests: dict[int, _Guest] = {}  # by the descriptors of their connections
        self._strangers: dict[int, _Guest] = {}  # not authenticated yet
        self._callers: dict[int, _Guest] = {}  # by the descriptors of their callers
        self._queued: dict[_Guest, int] = {}  # those that wait for a place in a backlog, with the process
        self._accept_at: float | None = None  # set while accepting is paused
        self._report = report
        self._failed_at: dict[str, float] = {}  # the latest error of each failing job
        self._events = select.epoll()
        self._events.register(self._listens, select.EPOLLIN)
        self.start()

    def run(self) -> None:
        """Serve, for as long as this process lives."""
        retry_at = 0.0
        while True:
            timeout = RECOVERY_SECONDS / 4 if self._failed_at else -1
            if self._queued or self._accept_at is not None:
                timeout = BACKLOG_RETRY_SECONDS
            for descriptor, _ in self._events.poll(timeout, EVENTS):
                if guest := self._guests.get(descriptor):
                    self._serve(guest, self._take)
                elif guest := self._callers.get(descriptor):
                    self._serve(guest, self._relay)
                elif descriptor == self._listens.fileno():
                    self._let_in()
            if self._queued and time.monotonic() >= retry_at:
                self._connect_queued()
                retry_at = time.monotonic() + BACKLOG_RETRY_SECONDS
            if self._accept_at is not None and time.monotonic() >= self._accept_at:
                self._accept_at = None
                self._events.modify(self._listens, select.EPOLLIN)
            if self._failed_at:
                self._report_recoveries()

    def _let_in(self) -> None:
        try:
            wire = AcceptedWire(self._listens.accept()[0], self._key)
            guest, descriptor = _Guest(wire), wire.socket.fileno()
            self._events.register(descriptor, guest.waits_for)
        except (BlockingIOError, ConnectionError):  # the client has already gone
            return
        except (OSError, MemoryError) as error:  # the listener stays readable, so polling it would spin
            self._report_failure(ACCEPT_JOB, error)
            self._accept_at = time.monotonic() + ACCEPT_PAUSE_SECONDS
            self._events.modify(self._listens, 0)
            return
        self._guests[descriptor] = self._strangers[descriptor] = guest
        if len(self._strangers) > STRANGERS:
            self._forget(next(iter(self._strangers.values())))

    def _report_failure(self, job: str, error: Exception) -> None:
        self._report(job, error)
        self._failed_at[job] = time.monotonic()

    def _report_recoveries(self) -> None:
        for job, failed_at in list(self._failed_at.items()):
            if time.monotonic() - failed_at >= RECOVERY_SECONDS:
                del self._failed_at[job]
                self._report(job, None)

    def _serve(self, guest: _Guest, serve: Callable[[_Guest], None]) -> None:
        """Handle one event of a guest. Any error closes only that guest's connection, and the guest reconnects."""
        try:
            serve(guest)
            if guest.waits_for != guest.wire.events:
                guest.waits_for = guest.wire.events
                self._events.modify(guest.wire.socket, guest.waits_for)
        except (LookupError, ValueError, TypeError, OSError, EnvironmentProblem, *UNREADABLE):
            self._forget(guest)  # expected: it has gone, sent garbage, or wants a memory that is not here
        except Exception as error:
            self._report_failure(SERVE_JOB, error)
            self._forget(guest)

    def _take(self, guest: _Guest) -> None:
        while (message := guest.wire.receive()) is not None:
            if guest.line is not None:
                if (reply := guest.line.apply(message)) is not None:
                    guest.wire.send(reply)
            elif guest.process is not None:
                guest.requests.append(message)
                self._forward(guest)
            elif guest.wire.socket.fileno() in self._strangers:
                self._introduce(guest, message)
            else:
                raise ConnectionError("the process that it called has ended")
            if not guest.wire.come:  # an event tells of what the kernel has
                return

    def _introduce(self, guest: _Guest, identity: bytes) -> None:
        secret, part, process = msgspec.msgpack.decode(identity)
        if not hmac.compare_digest(secret, self._secret(process)):
            raise ValueError("it does not know the secret")
        del self._strangers[guest.wire.socket.fileno()]
        if part is None:
            guest.process = process
            self._connect_guest(guest)
        else:
            guest.line = self._lines.get(identity) or _Line(self._memory(part, process), process)
            self._lines[identity] = guest.line

    def _connect_guest(self, guest: _Guest) -> None:
        """Connect a guest to its process. Queue it if the backlog is full, as it can be during a long method."""
        assert guest.process is not None
        try:
            guest.caller = LocalSocketClient(self._socket_path(guest.process), wait=False)
        except BlockingIOError:
            self._queued[guest] = guest.process
            return
        except OSError:
            self._leave(guest)
            guest.wire.send(b"")
            return
        self._queued.pop(guest, None)
        self._callers[guest.caller.fileno()] = guest
        self._events.register(guest.caller.fileno(), guest.caller_waits_for)
        self._forward(guest)

    def _connect_queued(self) -> None:
        """Connect queued guests in order of arrival, up to the first failure for each process."""
        full = set()
        for guest, process in list(self._queued.items()):
            if process not in full:
                self._serve(guest, self._connect_guest)
                if guest in self._queued:
                    full.add(process)

    def _forward(self, guest: _Guest) -> None:
        """Pass a guest's requests to its process as far as there is room, and watch for room for the rest."""
        caller = guest.caller
        if caller is None:
            return
        while guest.requests:
            caller.enqueue(guest.requests.pop(0))
        events = select.EPOLLIN if caller.flush() else select.EPOLLIN | select.EPOLLOUT
        if guest.caller_waits_for != events:
            guest.caller_waits_for = events
            self._events.modify(caller.fileno(), events)

    def _relay(self, guest: _Guest) -> None:
        """Handle an event on the connection to a guest's process: room for a request, or a response."""
        assert guest.caller is not None
        if guest.caller_waits_for != select.EPOLLIN:
            self._forward(guest)
        answer = guest.caller.receive(0)
        if answer is not None:
            guest.wire.send(answer)
        if answer == b"":
            self._leave(guest)

    def _leave(self, guest: _Guest) -> None:
        self._queued.pop(guest, None)
        guest.process = None
        if guest.caller is not None:
            del self._callers[guest.caller.fileno()]
            guest.caller.close()
            guest.caller = None

    def _forget(self, guest: _Guest) -> None:
        descriptor = guest.wire.socket.fileno()
        self._strangers.pop(descriptor, None)
        del self._guests[descriptor]
        guest.wire.close()
        self._leave(guest)

    def forget(self, memory: int) -> None:
        """Let go of a memory that has ended."""
        for says in list(self._lines):
            if msgspec.msgpack.decode(says)[1] in (memory, -1 - memory):
                self._lines.pop(says, None)


class _Client:
    """One process here, and one thing on another machine. One message is under way at a time."""

    def __init__(self, address: str, part: int | None, process: int) -> None:
        endpoint, self._key, secret = address.split("|")
        self._host, self._port = host_and_port(endpoint)
        self._says = ENCODE((secret, part, process))
        self._wire: ConnectingWire | None = None
        self._agreed = False  # on the keys of the present connection
        self._waits_for = 0
        self._due = 0.0
        self._tries = 0  # to connect, since both ends last agreed
        self._frame: bytes | None = None
        self._overtaken = False  # whether the message before it had no answer yet

    @cached_property
    def _events(self) -> select.epoll:
        """Of the present connection. Made at its first use: most processes of a graph never use most of theirs."""
        return select.epoll()

    def fileno(self) -> int:
        """Readable when there may be an answer."""
        return self._events.fileno()

    def submit(self, frame: bytes) -> None:
        """Send it, until it is answered."""
        self._overtaken, self._frame = self._frame is not None, frame
        wire = self._wire
        if wire is None:
            self._connect()
        elif self._agreed:  # else it is sent as soon as they have
            try:
                wire.send(frame)
            except OSError:
                return self._lose()
            if self._waits_for != wire.events:
                self._watch(wire)

    def take(self) -> bytes | None:
        """An answer to what was sent last, if one is there."""
        wire = self._wire
        if wire is None or not self._agreed:
            self._agree()
            return self.take() if self._agreed else None
        if not (wire.come or self._events.poll(0, 1)):  # to receive nothing takes longer, for it raises an error
            return None
        try:
            answer = wire.receive()
        except OSError:
            self._lose()
            self._connect()
            return None
        if answer is not None and not (self._overtaken and self._is_late(answer)):
            self._frame = None
        if self._waits_for != wire.events:
            self._watch(wire)
        return answer

    def _is_late(self, answer: bytes) -> bool:
        """Whether this is known to answer an earlier message, so that the last one may have to be sent again."""
        return False

    def _agree(self) -> None:
        """Go on connecting; once both ends have agreed on keys, send what waits."""
        if self._wire is not None:
            try:
                self._agreed = self._wire.receive() is not None
                if self._agreed:
                    self._tries = 0
                    if self._frame is not None:
                        self._wire.send(self._frame)
            except OSError:
                self._lose()
        if self._wire is None or not self._wire.reached:
            self._connect()
        elif self._waits_for != self._wire.events:
            self._watch(self._wire)

    def _connect(self) -> None:
        """Connect, or do so again if the other machine has not answered for a while."""
        if time.monotonic() < self._due:
            return
        self._lose()
        self._due, self._tries = time.monotonic() + AGAIN, self._tries + 1
        with contextlib.suppress(OSError):
            wire = self._wire = ConnectingWire(self._host, self._port, self._key, self._says)
            self._waits_for = wire.events
            self._events.register(wire.socket, self._waits_for)

    def _watch(self, wire: ConnectingWire) -> None:
        self._waits_for = wire.events
        self._events.modify(wire.socket, self._waits_for)

    def _lose(self) -> None:
        self._agreed = False
        if self._wire is not None:
            self._wire.close()
            self._wire = None

    def close(self) -> None:
        """Let the connection go."""
        self._lose()
        if "_events" in vars(self):
            self._events.close()

    __del__ = close  # who calls need not say that it was the last time


class TcpEnd(_Client):
    """The process's end of a `FrameConnection` to a memory on another machine.

    Args:
        address: of the machine's server, and behind a ``|`` the process's secret.
        part: the memory's number, or ``-1 - number`` for its heartbeats.
        life: of the process; its operations are numbered on from there.
    """

    transport = TCP
    lost: str | None = None

    def __init__(self, address: str, part: int, process: int, life: int) -> None:
        super().__init__(address, part, process)
        self._number = life * LIFE

    def number(self) -> int:
        """For the next frame."""
        self._number += 1
        return self._number

    def _is_late(self, answer: bytes) -> bool:
        return self._frame is not None and decode_numbered(answer).number < decode_numbered(self._frame).number


class TcpCaller(_Client):
    """As `LocalSocketClient`, to a process on another machine; if it has ended, to any other one there."""

    def __init__(self, address: str, process: int) -> None:
        super().__init__(address, None, process)

    @property
    def unreachable(self) -> bool:
        """Whether the other machine has left a try to connect unanswered. Its kernel answers, however busy it is."""
        return self._tries > 1

    @property
    def delivered(self) -> bool:
        """Whether the other node's kernel has acknowledged everything written: the node is reachable, even if slow."""
        wire = self._wire
        return wire is not None and wire.reached and not any(fcntl.ioctl(wire.socket, termios.TIOCOUTQ, bytes(4)))

    def send(self, message: Record) -> None:
        """Hand over a message."""
        self.submit(ENCODE(message))

    def offer(self, message: Record) -> bool:
        """Hand over a message, unless the last one has no answer yet: whether that was done."""
        if self._frame is not None:
            return False
        self.send(message)
        return True

    def receive(self, seconds: float) -> bytes | None:
        """The next answer; None: there is none after so many ``seconds``; empty: there will be none."""
        until = time.monotonic() + seconds
        while (answer := self.take()) is None and (left := until - time.monotonic()) > 0:
            self._events.poll(min(left, AGAIN))
        return answer
