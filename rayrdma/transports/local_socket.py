"""The Unix socket on which a process receives messages from other processes of its host.

Clients are not known in advance; each gets a number when it connects. The socket preserves message boundaries
(SOCK_SEQPACKET). No I/O thread sits between the two ends, so a round trip takes a fifth of the time that it takes over
ZeroMQ.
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
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path

import msgspec

from rayrdma.interrupts import InterruptSafe
from rayrdma.model.regions import Record
from rayrdma.transports.blob_files import BlobFiles
from rayrdma.transports.blobs.bundle import lacks_blobs
from rayrdma.transports.message_stream import SplitMessage
from rayrdma.transports.shared_blobs import BLOBS_TAKEN, CAN_SHARE, decode_shared, encode_shared

from .links import Envelope
from .message_stream import MAX_PIECE_BYTES, Message, MessageStream, encode_message
from .ownership import UntrustedPath, check_peer, peer_credentials

MAX_PIECES_PER_TURN = 32
"""How many pieces of a long request a server reads before it turns to its other clients."""
MAX_EPOLL_EVENTS = 32
"""The maximum number of events that one epoll call returns. The next call returns the rest."""
RESPONSE_SEND_TIMEOUT_S, REQUEST_SEND_TIMEOUT_S = 0.1, 2.0
"""Seconds to wait for buffer space for the next piece: the first for a server's long response, the second for a
client's request.
"""
CONNECT_TIMEOUT_MS = 100
"""How long a client waits for space in the backlog of a process that is too busy to accept connections."""

logger = logging.getLogger(__name__)


class LocalSocket:
    """The server socket of one live process, which acts as both its inbox and its outbox.

    Args:
        path: the socket's path. Only trusted users may connect to it (see `ownership`).
        first: the number that the first client gets. Later clients are numbered consecutively.
        blobs: the files through which clients may exchange large values with this process.
    """

    def __init__(self, path: str, first: int, blobs: BlobFiles | None = None) -> None:
        self._blobs = blobs
        self._lent: dict[int, deque[bytes]] = {}  # for each client that shares blobs, those that it has yet to map
        self._tail_encoders: dict[int, Callable[[bytes], bytes]] = {}
        self._listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        Path(path).unlink(missing_ok=True)  # a previous process may have left its socket file behind
        self._listener.bind(path)
        self._listener.listen()
        self._listener.setblocking(False)
        self._events = select.epoll()
        self._events.register(self._listener, select.EPOLLIN)
        self._wakeup_fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._events.register(self._wakeup_fd, select.EPOLLIN)
        self._path, self._next = path, first
        self._refusals: set[str] = set()  # the rejection messages that were already logged
        self._callers: dict[int, MessageStream] = {}
        self._numbers: dict[int, int] = {}  # maps a socket's descriptor to its client's number
        self._ready: deque[tuple[int, int]] = deque()  # (descriptor, events) pairs that are not handled yet
        self._sending = InterruptSafe(threading.Lock())

    def start(self, instance: int) -> None:
        """Do nothing: a process that uses this socket has only one protocol instance."""

    def receive(self) -> Envelope | None:
        """Return the next message in an envelope, or None if there is none. Its payload may be a `SplitMessage`."""
        message = self.take()
        return None if message is None else Envelope(0, message[0], 0, message[1])  # type: ignore[arg-type]

    def take(self) -> tuple[int, Message] | None:
        """Return the sender's number and the next message, or None. Clients are served round-robin."""
        ready = self._ready
        if not ready:
            ready += self._events.poll(0, MAX_EPOLL_EVENTS)
        while ready:
            descriptor, events = ready.popleft()
            number = self._numbers.get(descriptor)
            if number is None:
                self._handle_control_event(descriptor)
                continue
            caller = self._callers[number]
            if events & select.EPOLLOUT:
                self._flush(caller)
            if (message := caller.receive()) is None:
                continue
            if type(message) is SplitMessage or message in (CAN_SHARE, BLOBS_TAKEN):
                message = self._handle_blobs(number, message)
                if message is None:
                    ready.appendleft((descriptor, select.EPOLLIN))  # a request usually follows at once
                    continue
            if message:
                return number, message
            with self._sending:
                self._lent.pop(number, None)
                self._tail_encoders.pop(number, None)
                # Unregister explicitly: closing the socket leaves it in epoll if a forked child still has it open.
                self._events.unregister(descriptor)
                self._callers.pop(number).socket.close()
            del self._numbers[descriptor]
        return None

    def _handle_blobs(self, client: int, message: Message) -> Message | None:
        """Follow the protocol of `shared_blobs`, and return the request in a message, if any."""
        if isinstance(message, SplitMessage):
            return message if self._blobs is None else decode_shared(self._blobs, message)
        if message == CAN_SHARE and self._blobs is not None:
            self._lent[client] = deque()
            self._tail_encoders[client] = partial(encode_shared, self._blobs, self._lent[client].append)
        elif self._lent.get(client):
            self._lent[client].popleft()
        return None

    @property
    def is_quiet(self) -> bool:
        """Whether `take` has handled all events that the last poll has found."""
        return not self._ready

    def _flush(self, caller: MessageStream) -> None:
        with self._sending, contextlib.suppress(OSError):
            if caller.flush():
                self._events.modify(caller.socket, select.EPOLLIN)

    def _handle_control_event(self, descriptor: int) -> None:
        """Handle a wake-up or new connections. Another thread may already have handled the same event."""
        with contextlib.suppress(BlockingIOError):
            if descriptor == self._wakeup_fd:
                os.eventfd_read(self._wakeup_fd)
            while descriptor == self._listener.fileno():
                self._accept(self._listener.accept()[0])

    def _accept(self, caller: socket.socket) -> None:
        try:
            check_peer(caller, self._path)
        except UntrustedPath as error:
            caller.close()
            if str(error) not in self._refusals:
                self._refusals.add(str(error))
                logger.warning("refused a connection: %s", error)
            return
        caller.setblocking(False)
        self._callers[self._next] = MessageStream(caller, MAX_PIECES_PER_TURN)
        self._numbers[caller.fileno()] = self._next
        self._next += 1
        self._events.register(caller, select.EPOLLIN)

    def send(self, to: int, instance: int, depth: int, message: Record) -> None:
        """Send a response to the client ``to``.

        Queue the response if the client is not reading, and drop it if the client is gone.
        """
        with self._sending:
            try:
                if (caller := self._callers.get(to)) is None:
                    return
                data = encode_message(message, self._tail_encoders.get(to, bytes))
                was_drained = not caller.unsent
                # Wait briefly to send a long response in full. Otherwise only a few pieces would go out between two
                # calls from other clients, and the response could take longer than this client's timeout.
                if not (
                    caller.send(data) or (was_drained and _is_long(data) and caller.drain(RESPONSE_SEND_TIMEOUT_S))
                ):
                    self._events.modify(caller.socket, select.EPOLLIN | select.EPOLLOUT)
            except OSError:
                pass  # the client has disconnected

    def pid(self, caller: int) -> int | None:
        """Return a client's PID: 0 if it is in another PID namespace, and None if it has disconnected."""
        if caller not in self._callers:
            return None
        return peer_credentials(self._callers[caller].socket)[0]

    def has_left(self, caller: int) -> bool:
        """Return whether a client has closed its connection, even if some of its messages are still unread."""
        if (stream := self._callers.get(caller)) is None:
            return True
        hang_up = select.poll()
        hang_up.register(stream.socket, select.POLLHUP)
        return bool(hang_up.poll(0))

    def watch(self, memory: int) -> None:
        """Make `wait` also return when a remote memory responds, which makes the descriptor ``memory`` readable."""
        self._events.register(memory, select.EPOLLIN | select.EPOLLET)

    def ring(self) -> None:
        """Wake up `wait`. Any thread may call this."""
        os.eventfd_write(self._wakeup_fd, 1)

    def wait(self, seconds: float, others: Iterable[int] = ()) -> frozenset[int]:
        """Block until a message arrives, `ring` is called, or ``seconds`` have passed. Return the ready descriptors."""
        return frozenset(dict(self._ready.copy())) if self.is_ready(seconds) else frozenset()

    def is_ready(self, seconds: float) -> bool:
        """Wait up to ``seconds`` for a message or a wake-up, and return whether any event is ready."""
        if not self._ready:
            self._ready += self._events.poll(seconds, MAX_EPOLL_EVENTS)
        return bool(self._ready)

    def close(self) -> None:
        """Disconnect all clients and stop listening."""
        for caller in self._callers.values():
            caller.socket.close()
        self._lent.clear()
        self._tail_encoders.clear()
        self._listener.close()
        self._events.close()
        os.close(self._wakeup_fd)


def _is_long(message: Message) -> bool:
    return not isinstance(message, bytes) or len(message) > MAX_PIECE_BYTES


class LocalSocketClient:
    """A client of the `LocalSocket` of one process.

    Args:
        wait: whether to wait up to `CONNECT_TIMEOUT_MS` if the process's backlog is full.
        blobs: as in `LocalSocket`.

    Raises:
        BlockingIOError: the backlog is full.
        UntrustedPath: the socket belongs to an untrusted user.
        OSError: no process listens on the socket.
    """

    # Always False on one host; the attribute exists to match the client of a process on another node.
    unreachable = False

    def __init__(self, path: str, wait: bool = True, blobs: BlobFiles | None = None) -> None:
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        try:
            self._socket.setblocking(wait)
            # Set the timeout in the kernel. With Python's own timeout, the connect would fail at once if the backlog is
            # full.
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
        self._offered: Record | None = None  # the message that `offer` has queued but not fully sent
        self._blobs = blobs
        self._encode_tail: Callable[[bytes], bytes] = bytes
        if blobs is not None:
            self._encode_tail = partial(encode_shared, blobs, lambda tail: None)  # a request is kept for retries anyway
            self.enqueue(CAN_SHARE)

    def fileno(self) -> int:
        """Return a descriptor that is readable when a response has arrived."""
        return self._socket.fileno()

    def send(self, message: Record | msgspec.Raw) -> None:
        """Send a message. It is silently lost if the process has exited or stops reading for too long."""
        try:
            if not (
                self._line.send(encode_message(message, self._encode_tail)) or self._line.drain(REQUEST_SEND_TIMEOUT_S)
            ):
                self._line.abort()
        except OSError:
            pass

    def enqueue(self, data: bytes) -> None:
        """Send an encoded message without waiting. `flush` sends the part that does not fit in the kernel's buffer."""
        with contextlib.suppress(OSError):  # the process has exited, which `receive` reports
            self._line.send(data)

    def flush(self) -> bool:
        """Send enqueued data without waiting, and return whether none is left."""
        try:
            return self._line.flush()
        except OSError:  # the process has exited, which `receive` reports
            return True

    def offer(self, message: Record) -> bool:
        """Send a message without blocking.

        If this returns False, offer the same message again when the socket is writable.
        """
        try:
            if not self._line.flush():
                return False
            if message is not self._offered and not self._line.send(encode_message(message, self._encode_tail)):
                self._offered = message
                return False
        except OSError:
            pass  # the process has exited, which `receive` reports
        self._offered = None
        return True

    def receive(self, seconds: float) -> Message | None:
        """Return the next response, None after waiting ``seconds``, or empty bytes if the connection is closed."""
        if seconds and not self._answer.poll(seconds * 1000):
            return None
        message = self._line.receive()
        if type(message) is SplitMessage and self._blobs is not None and lacks_blobs(message.tail):
            message = decode_shared(self._blobs, message) or b""
            self.enqueue(BLOBS_TAKEN)
        return message

    def close(self) -> None:
        """Close the connection."""
        self._socket.close()

    __del__ = close  # callers need not close the client explicitly
