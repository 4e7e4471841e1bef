"""The base class of the simulated sockets, and Unix sockets of the type SOCK_SEQPACKET."""

from __future__ import annotations

import errno
import os
import socket
import struct
from collections import deque
from collections.abc import Iterable
from select import POLLERR, POLLHUP, POLLIN, POLLOUT
from typing import Self

from rayrdma.testing.world.kernel import Kernel, Node, Process
from rayrdma.testing.world.linker import NotSimulated
from rayrdma.testing.world.polling import Pollable, system_call
from rayrdma.testing.world.volatile_disk import os_error

DEFAULT_BACKLOG = 128
PACKET_OVERHEAD_BYTES = 768
"""How much of a Unix socket's buffer a packet takes in addition to its data."""


class Socket(Pollable):
    """``socket.socket``. Only connecting can block; every other operation behaves as on a non-blocking socket.

    Attributes:
        process: the owner. For a connection that has not been accepted yet, it is the owner of the listener.
        backlog: for a listener, the connections that have not been accepted yet.
        received: the packets that have arrived and have not been read, whose size is `received_bytes`.
        error: the errno that the next operation raises, or 0.
    """

    def __init__(self, kernel: Kernel, process: Process) -> None:
        super().__init__(kernel)
        self.process, self.blocking = process, True
        self.options: dict[tuple[int, int], int | bytes] = {}
        self.backlog: deque[Self] = deque()
        self.received: deque[bytes] = deque()
        self.received_bytes = self.error = self._max_backlog = 0

    def open(self) -> Self:
        """Give the socket a descriptor in its process, and return the socket."""
        self.number = self.kernel.open_descriptor(self, self.process)
        return self

    def setblocking(self, blocking: bool) -> None:
        self.blocking = blocking

    def setsockopt(self, level: int, option: int, value: int | bytes) -> None:
        self.options[level, option] = value

    def listen(self, backlog: int = DEFAULT_BACKLOG) -> None:
        self._max_backlog = backlog

    def accept(self) -> tuple[Self, str]:
        self._begin_call()
        if not self.backlog:
            raise self._would_block()
        self.changed.wake_all()  # clients may wait for space in the backlog
        return self.backlog.popleft().open(), ""

    @property
    def backlog_is_full(self) -> bool:
        """Whether this listener can queue no further connection."""
        return len(self.backlog) > self._max_backlog

    def _begin_call(self) -> None:
        system_call(self.kernel)
        if self.closed:
            raise os_error(errno.EBADF)

    def _take_error(self, default: int = 0) -> OSError:
        number, self.error = self.error or default, 0
        return os_error(number)

    def _would_block(self) -> BaseException:
        if self.blocking:
            return NotSimulated("blocking I/O on a socket is not simulated; call setblocking(False) and poll it")
        return BlockingIOError(errno.EAGAIN, "Resource temporarily unavailable")


class UnixNamespace:
    """The Unix sockets of all nodes.

    Attributes:
        buffer_bytes: a sender must wait while this much of its data is unread.
        listeners: the listening sockets, by node and path.
    """

    def __init__(self, buffer_bytes: int) -> None:
        self.buffer_bytes = buffer_bytes
        self.listeners: dict[tuple[Node, str], UnixSocket] = {}


class UnixSocket(Socket):
    """A Unix socket that preserves message boundaries. A packet arrives at once."""

    def __init__(self, kernel: Kernel, process: Process, namespace: UnixNamespace) -> None:
        super().__init__(kernel, process)
        self._namespace, self._path = namespace, ""
        self._peer: UnixSocket | None = None
        self._peer_pid, self._shut_down = 0, False

    def bind(self, path: str) -> None:
        self._path = path

    def listen(self, backlog: int = DEFAULT_BACKLOG) -> None:
        super().listen(backlog)
        self._namespace.listeners[self.process.node, self._path] = self

    def connect(self, path: str) -> None:
        self._begin_call()
        listener = self._namespace.listeners.get((self.process.node, path))
        if listener is not None and not self.kernel.wait_until(
            lambda: not listener.backlog_is_full, listener.changed, self._connect_timeout_s(), "a socket's backlog"
        ):
            raise os_error(errno.EAGAIN)
        if listener is None or listener.closed:
            raise os_error(errno.ECONNREFUSED)
        accepted = UnixSocket(self.kernel, listener.process, self._namespace)
        self._peer, self._peer_pid = accepted, listener.process.pid
        accepted._peer, accepted._peer_pid = self, self.process.pid
        listener.backlog.append(accepted)
        listener.notify(POLLIN)

    def getsockopt(self, level: int, option: int, size: int) -> bytes:
        if (level, option) != (socket.SOL_SOCKET, socket.SO_PEERCRED):
            raise NotSimulated(f"socket option {option} is not simulated; add it in rayrdma.testing.world")
        if self.closed:
            raise os_error(errno.EBADF)
        return struct.pack("iII", self._peer_pid, os.geteuid(), os.getegid())

    def send(self, data: bytes) -> int:
        self._begin_call()
        if (peer := self._peer) is None or self.error:
            raise self._take_error(errno.EPIPE if self._shut_down else errno.ENOTCONN)
        if peer.received_bytes >= self._namespace.buffer_bytes:
            raise self._would_block()
        peer.received.append(bytes(data))
        peer.received_bytes += len(data) + PACKET_OVERHEAD_BYTES
        peer.notify(POLLIN)
        return len(data)

    def sendmsg(self, buffers: Iterable[bytes | memoryview]) -> int:
        return self.send(b"".join(buffers))

    def recv(self, size: int) -> bytes:
        self._begin_call()
        if self.error:  # Linux reports a reset ahead of the packets that arrived before it
            raise self._take_error()
        if not self.received:
            if self._shut_down:
                return b""
            raise self._would_block()
        was_crowded, packet = self._is_crowded(), self.received.popleft()
        self.received_bytes -= len(packet) + PACKET_OVERHEAD_BYTES
        if was_crowded and not self._is_crowded() and self._peer is not None:
            self._peer.notify(POLLOUT)
        return packet[:size]

    def shutdown(self, how: int) -> None:
        self._begin_call()
        self._disconnect()
        self.notify(POLLHUP)

    def events(self) -> int:
        if self._shut_down:
            return POLLIN | POLLOUT | POLLHUP | (POLLERR if self.error else 0)
        if self._peer is None:
            return POLLIN if self.backlog else 0
        return (POLLIN if self.received else 0) | (0 if self._peer._is_crowded() else POLLOUT)

    def _is_crowded(self) -> bool:
        """Return whether so much data is unread that ``poll`` does not report the peer as writable."""
        return 4 * self.received_bytes > self._namespace.buffer_bytes

    def _connect_timeout_s(self) -> float | None:
        timeout = self.options.get((socket.SOL_SOCKET, socket.SO_SNDTIMEO))
        if not self.blocking or not isinstance(timeout, bytes):
            return None if self.blocking else 0.0
        seconds, microseconds = struct.unpack("ll", timeout)
        return float(seconds + microseconds / 1e6)

    def _disconnect(self, error: int = 0) -> None:
        peer, self._peer, self._shut_down = self._peer, None, True
        if peer is not None:
            peer._peer, peer._shut_down, peer.error = None, True, error
            peer.notify(POLLHUP)

    def _release(self) -> None:
        self._disconnect(errno.ECONNRESET if self.received else 0)
        self.received.clear()
        if self._namespace.listeners.get((self.process.node, self._path)) is self:
            del self._namespace.listeners[self.process.node, self._path]
            self.changed.wake_all()
        while self.backlog:
            self.backlog.popleft()._disconnect(errno.ECONNRESET)
