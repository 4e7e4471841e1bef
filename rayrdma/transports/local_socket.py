"""The socket at which a process takes messages from others of its host. It learns who they are as they connect.

A UNIX socket that keeps messages apart: no thread stands between the two ends, so an answer takes a fifth of the time
that it takes over ZeroMQ.
"""

from __future__ import annotations

import contextlib
import logging
import os
import select
import socket
import struct
import threading
from collections import deque
from collections.abc import Iterable
from pathlib import Path

import msgspec

from rayrdma.model.regions import ENCODE, Record

from .links import Envelope
from .ownership import UntrustedPath, check_peer, peer_credentials

PIECE = 1 << 16
"""Bytes that the kernel takes at once, whatever its limits are. What is longer goes in several pieces."""
MORE, LAST = b"\1", b"\0"
"""What a piece begins with."""
EVENTS = 32
"""So many connections are heard of at a time; the others come next."""
HELD_UP, BUSY = 0.1, 2.0
"""Seconds that a process waits for room for the next piece of a long answer, and a caller for that of a request."""
CONNECT_TIMEOUT_MS = 100
"""How long a client waits for a place in the backlog of a process that is too busy to accept connections."""

logger = logging.getLogger(__name__)


class MessageStream:
    """One end of the connection between a process and who has connected to it: whole messages of any length.

    Attributes:
        unsent: the pieces that the kernel had no room for. `flush` sends them.
    """

    def __init__(self, end: socket.socket) -> None:
        self.socket = end
        self.unsent: deque[tuple[bytes, memoryview]] = deque()
        self._begun: list[bytes] = []

    def send(self, data: bytes) -> bool:
        """Send a message as far as there is room, and return whether all of it has left.

        Raises:
            OSError: the other end is gone.
        """
        if len(data) <= PIECE and not self.unsent:
            try:
                self.socket.send(LAST + data)
                return True
            except BlockingIOError:
                pass
        whole, starts = memoryview(data), range(0, len(data), PIECE)
        self.unsent += [(LAST if start == starts[-1] else MORE, whole[start : start + PIECE]) for start in starts]
        return self.flush()

    def flush(self) -> bool:
        """Send what waits as far as there is room, and return whether nothing is left. It raises as `send` does."""
        try:
            while self.unsent:
                self.socket.sendmsg(self.unsent[0])
                self.unsent.popleft()
        except BlockingIOError:
            return False
        except BaseException:  # Ctrl-C, too, after which a piece might be sent twice
            self.break_off()
            raise
        return True

    def drain(self, patience: float) -> bool:
        """`flush`, but wait so many seconds for room for each piece."""
        room = select.poll()
        room.register(self.socket, select.POLLOUT)
        while not self.flush():
            if not room.poll(patience * 1000):
                return False
        return True

    def break_off(self) -> None:
        """End the connection, so that nobody takes half a message for a whole one."""
        self.unsent.clear()
        with contextlib.suppress(OSError):
            self.socket.shutdown(socket.SHUT_RDWR)

    def receive(self) -> bytes | None:
        """A message; None: there is a part of it so far; empty: the other end is gone.

        Raises:
            OSError: nothing is there, or never will be.
        """
        piece = self.socket.recv(1 + PIECE)
        if piece[:1] == MORE:
            self._begun.append(piece[1:])
            return None
        if not self._begun:
            return piece[1:]
        self._begun, begun = [], self._begun
        return b"".join((*begun, piece[1:])) if piece else piece


class LocalSocket:
    """Inbox and outbox of one live process.

    Args:
        path: of the socket; only trusted users may connect to it (see `ownership`).
        first: the number of the first one who connects; the next one has the next, and so on.
    """

    def __init__(self, path: str, first: int) -> None:
        self._listens = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        Path(path).unlink(missing_ok=True)  # of whoever lived here before
        self._listens.bind(path)
        self._listens.listen()
        self._listens.setblocking(False)
        self._events = select.epoll()
        self._events.register(self._listens, select.EPOLLIN)
        self._bell = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._events.register(self._bell, select.EPOLLIN)
        self._path, self._next = path, first
        self._refusals: set[str] = set()  # already logged
        self._callers: dict[int, MessageStream] = {}
        self._numbers: dict[int, int] = {}  # of callers, by the descriptors of their sockets
        self._ready: deque[tuple[int, int]] = deque()  # descriptors, with their events
        self._sending = threading.Lock()

    def start(self, instance: int) -> None:
        """A process that is reached so has one instance only."""

    def receive(self) -> Envelope | None:
        """The next message, if one is there."""
        message = self.take()
        return None if message is None else Envelope(0, message[0], 0, msgspec.Raw(message[1]))

    def take(self) -> tuple[int, bytes] | None:
        """The sender and the bytes of the next message, if one is there. Senders take turns."""
        ready = self._ready
        if not ready:
            ready += self._events.poll(0, EVENTS)
        while ready:
            descriptor, events = ready.popleft()
            number = self._numbers.get(descriptor)
            if number is None:
                self._hear(descriptor)
                continue
            caller = self._callers[number]
            if events & select.EPOLLOUT:
                self._flush(caller)
            try:
                while (message := caller.receive()) is None:
                    pass
            except BlockingIOError:
                continue
            except OSError:
                message = b""
            if message:
                return number, message
            with self._sending:
                self._events.unregister(descriptor)  # a forked process may keep it open
                self._callers.pop(number).socket.close()
            del self._numbers[descriptor]
        return None

    def _flush(self, caller: MessageStream) -> None:
        with self._sending, contextlib.suppress(OSError):
            if caller.flush():
                self._events.modify(caller.socket, select.EPOLLIN)

    def _hear(self, descriptor: int) -> None:
        """Something that is no message. Another thread may have heard of it, too, and taken it."""
        with contextlib.suppress(BlockingIOError):
            if descriptor == self._bell:
                os.eventfd_read(self._bell)
            while descriptor == self._listens.fileno():
                self._let_in(self._listens.accept()[0])

    def _let_in(self, caller: socket.socket) -> None:
        try:
            check_peer(caller, self._path)
        except UntrustedPath as error:
            caller.close()
            if str(error) not in self._refusals:
                self._refusals.add(str(error))
                logger.warning("refused a connection: %s", error)
            return
        caller.setblocking(False)
        self._callers[self._next] = MessageStream(caller)
        self._numbers[caller.fileno()] = self._next
        self._next += 1
        self._events.register(caller, select.EPOLLIN)

    def send(self, to: int, instance: int, depth: int, message: Record) -> None:
        """Answer somebody who has connected. The answer is kept for a caller that is busy."""
        with self._sending:
            try:
                if (caller := self._callers.get(to)) is None:
                    return
                data, listened = ENCODE(message), not caller.unsent
                # A few pieces after each method that others call would take longer than a caller waits.
                if not (caller.send(data) or (listened and len(data) > PIECE and caller.drain(HELD_UP))):
                    self._events.modify(caller.socket, select.EPOLLIN | select.EPOLLOUT)
            except OSError:
                pass  # it has gone

    def pid(self, caller: int) -> int | None:
        """The process that has connected as this number; 0: it is not known here; None: it has gone."""
        if caller not in self._callers:
            return None
        return peer_credentials(self._callers[caller].socket)[0]

    def watch(self, memory: int) -> None:
        """Have `wait` return, too, when a memory on another machine answers: when this descriptor becomes readable."""
        self._events.register(memory, select.EPOLLIN | select.EPOLLET)

    def ring(self) -> None:
        """Have `wait` return, on whatever thread."""
        os.eventfd_write(self._bell, 1)

    def wait(self, seconds: float, others: Iterable[int] = ()) -> frozenset[int]:
        """Return when a message is there, or somebody rings, or after ``seconds``: what has woken this."""
        return frozenset(dict(self._ready.copy())) if self.is_ready(seconds) else frozenset()

    def is_ready(self, seconds: float) -> bool:
        """Wait as `wait` does, and return whether anything has happened."""
        if not self._ready:
            self._ready += self._events.poll(seconds, EVENTS)
        return bool(self._ready)

    def close(self) -> None:
        """Let everybody go."""
        for caller in self._callers.values():
            caller.socket.close()
        self._listens.close()
        self._events.close()
        os.close(self._bell)


class LocalSocketClient:
    """Connects to the `LocalSocket` of one process.

    Args:
        wait: whether to wait up to `CONNECT_TIMEOUT_MS` if the process's backlog is full.
    Raises:
        BlockingIOError: the backlog is full.
        UntrustedPath: another user listens there.
        OSError: no process listens there.
    """

    unreachable = False  # only another machine can be

    def __init__(self, path: str, wait: bool = True) -> None:
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        try:
            self._socket.setblocking(wait)
            # Python's own timeout does not apply to a full backlog: the connect would fail at once.
            timeout = struct.pack("ll", *divmod(1000 * CONNECT_TIMEOUT_MS, 1_000_000))
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, timeout)
            self._socket.connect(path)
            check_peer(self._socket, path)
        except BaseException:
            self._socket.close()
            raise
        self._socket.setblocking(False)
        self._answer = select.poll()
        self._answer.register(self._socket, select.POLLIN)
        self._line = MessageStream(self._socket)
        self._offered: Record | None = None  # which has not left yet, or only in part

    def fileno(self) -> int:
        """Readable when an answer is there."""
        return self._socket.fileno()

    def send(self, message: Record | msgspec.Raw) -> None:
        """Hand over a message. If nobody is there any more, or listens, nobody hears it."""
        try:
            if not (self._line.send(ENCODE(message)) or self._line.drain(BUSY)):
                self._line.break_off()
        except OSError:
            pass

    def enqueue(self, data: bytes) -> None:
        """Send an encoded message without waiting. `flush` sends the part that the kernel has no room for."""
        with contextlib.suppress(OSError):  # the process has ended, which `receive` reports
            self._line.send(data)

    def flush(self) -> bool:
        """Send enqueued data without waiting, and return whether none is left."""
        try:
            return self._line.flush()
        except OSError:  # as in `enqueue`
            return True

    def offer(self, message: Record) -> bool:
        """Hand over a message without waiting: whether all of it has left. Else offer it again when there is room."""
        try:
            if not self._line.flush():
                return False
            if message is not self._offered and not self._line.send(ENCODE(message)):
                self._offered = message
                return False
        except OSError:
            pass  # nobody is there any more, as `receive` will tell
        self._offered = None
        return True

    def receive(self, seconds: float) -> bytes | None:
        """The next answer; None: there is none after so many ``seconds``; empty: there will never be one."""
        if not self._answer.poll(seconds * 1000):
            return None
        try:
            while (answer := self._line.receive()) is None:
                pass
        except BlockingIOError:
            return None
        except OSError:
            return b""
        return answer

    def close(self) -> None:
        """Go."""
        self._socket.close()

    __del__ = close  # who calls need not say that it was the last time
