"""The simulated network: which nodes can reach each other, and the framework's socket functions."""

from __future__ import annotations

import errno
import fcntl
import os
import select
import socket
import struct
import sys
import termios
from collections.abc import Iterable
from functools import cache, partial
from itertools import count

from rayrdma.testing.world import event_loop
from rayrdma.testing.world.kernel import Kernel, Node, Process, WaitQueue
from rayrdma.testing.world.linker import Linker, NotSimulated
from rayrdma.testing.world.polling import Epoll, EventCounter, Poll, event_counter
from rayrdma.testing.world.sockets import DEFAULT_BACKLOG, Socket, UnixNamespace, UnixSocket
from rayrdma.testing.world.tcp_sockets import TcpNamespace, TcpSocket
from rayrdma.transports import packets, sealed

UNIX_BUFFER_BYTES = (212_992, 212_992, 4_608)
"""The seed chooses one of these as the size of a Unix socket's buffer: Linux's default, or its minimum."""
KEY_BYTES = 32


class Network:
    """The connections between and within the nodes of a simulation.

    Attributes:
        changed: wakes when the result of `reachable` may have changed.
    """

    def __init__(self, kernel: Kernel) -> None:
        self._kernel, self.changed = kernel, WaitQueue()
        self._sides: dict[Node, int] = {}  # the nodes that are cut off, each with the number of its partition
        self._partitions = count(1)
        self._unix = UnixNamespace(kernel.random.choice(UNIX_BUFFER_BYTES))
        self._tcp = TcpNamespace(kernel, self.reachable)

    def reachable(self, first: Node, second: Node) -> bool:
        """Return whether both nodes are up, and no partition separates them."""
        return first.up and second.up and self._sides.get(first) == self._sides.get(second)

    def partition(self, nodes: Iterable[Node]) -> None:
        """Cut these nodes off from all others. They still reach each other."""
        side = dict.fromkeys(nodes, next(self._partitions))
        self._sides |= side
        self._kernel.trace(f"partition {sorted(node.index for node in side)}")
        self.notify_change()

    def heal(self) -> None:
        """End every partition."""
        self._sides.clear()
        self._kernel.trace("heal")
        self.notify_change()

    def notify_change(self) -> None:
        """Report that reachability has changed. Call this after setting `Node.up`."""
        self.changed.wake_all()
        for connection in self._tcp.connected:
            connection.check_peer()

    def reset_connections(self, node: Node) -> None:
        """Reset both ends of each TCP connection to or from a node. Data in flight is lost."""
        self._kernel.trace(f"reset the connections of {node}")
        for connection in [each for each in self._tcp.connected if each.touches(node)]:
            connection.fail(errno.ECONNRESET)

    def listen(self, process: Process, port: int) -> None:
        """Open a port that accepts connections and closes them, for as long as `process` is alive."""
        self._open_listener(process, ("", port), DEFAULT_BACKLOG).discards = True

    def install(self, linker: Linker) -> None:
        """Replace the framework's sockets and polling, and the event loop of asyncio."""
        kernel, keys = self._kernel, self._tcp.random
        linker.replace(socket, "socket", self._socket)
        linker.replace(socket, "create_server", self._create_server)
        linker.replace(socket, "create_connection", self._create_connection)
        linker.replace(socket, "gethostname", lambda: f"node-{kernel.process.node.index}")
        linker.substitute(packets.send_packet, lambda end, packet: end.send(packet))
        linker.substitute(packets.receive_packet, _receive_packet)
        linker.replace(fcntl, "ioctl", _ioctl)
        linker.replace(select, "poll", partial(Poll, kernel))
        linker.replace(select, "epoll", partial(Epoll, kernel))
        linker.replace(os, "eventfd", lambda value, flags: EventCounter(kernel, value).number)
        linker.replace(os, "eventfd_read", lambda number: event_counter(kernel, number).take())
        linker.replace(os, "eventfd_write", lambda number, value: event_counter(kernel, number).add(value))
        # A server's key is part of its address, which is stored. Ephemeral keys change only the ciphertext.
        linker.substitute(sealed.new_key, lambda: keys.randbytes(KEY_BYTES).hex())
        _skip_cryptography(linker)
        event_loop.install(kernel, linker)

    def _socket(self, family: int = socket.AF_INET, kind: int = socket.SOCK_STREAM) -> Socket:
        if (family, kind) == (socket.AF_UNIX, socket.SOCK_SEQPACKET):
            return UnixSocket(self._kernel, self._kernel.process, self._unix).open()
        if (family, kind) == (socket.AF_INET, socket.SOCK_STREAM):
            return TcpSocket(self._kernel, self._kernel.process, self._tcp).open()
        raise NotSimulated(f"sockets of {family!r} and {kind!r} are not simulated; add them in rayrdma.testing.world")

    def _create_server(
        self, address: tuple[str, int], *, family: int = socket.AF_INET, backlog: int = DEFAULT_BACKLOG
    ) -> TcpSocket:
        return self._open_listener(self._kernel.process, address, backlog)

    def _open_listener(self, process: Process, address: tuple[str, int], backlog: int) -> TcpSocket:
        listener = TcpSocket(self._kernel, process, self._tcp)
        listener.bind(address)
        listener.listen(backlog)
        return listener.open()

    def _create_connection(self, address: tuple[str, int], timeout: float | None = None) -> TcpSocket:
        connection = TcpSocket(self._kernel, self._kernel.process, self._tcp).open()
        try:
            connection.connect_ex(address)
            connection.wait_until_connected(timeout)
        except BaseException:
            connection.close()
            raise
        return connection


class _PlainSeal:
    """A `Seal` that leaves messages readable. The simulated network never changes or reorders a connection's data."""

    _TAG = bytes(sealed.TAG_BYTES)

    def __init__(self, mine: object, theirs: bytes, turn: int) -> None:
        pass

    def encrypt(self, message: bytes) -> bytes:
        return self._TAG + message

    def decrypt(self, data: bytes) -> bytes:
        return data[sealed.TAG_BYTES :]


def _skip_cryptography(linker: Linker) -> None:
    """Encrypt only the handshakes, with one ephemeral key, so that each exchange of keys is computed only once.

    A client with the wrong key for a server is still rejected.
    """
    linker.substitute(sealed.Seal, _PlainSeal)
    real_key, real_box = vars(sealed)["PrivateKey"], vars(sealed)["Box"]  # only `sealed` imports the library
    private_key = cache(real_key)
    private_key.generate = partial(private_key, bytes(KEY_BYTES))  # type: ignore[attr-defined]
    linker.substitute(real_key, private_key)
    linker.substitute(real_box, cache(real_box))


def _receive_packet(end: UnixSocket) -> bytes | None:
    try:
        return end.recv(sys.maxsize)
    except BlockingIOError:
        return None


def _ioctl(connection: TcpSocket, request: int, buffer: bytes) -> bytes:
    if request != termios.TIOCOUTQ:
        raise NotSimulated(f"ioctl {request:#x} is not simulated; add it in rayrdma.testing.world")
    return struct.pack("i", connection.unacknowledged_bytes)
