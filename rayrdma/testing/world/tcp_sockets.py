"""Simulated TCP: delays, split reads, flow control, resets, and timeouts when the other node is silent."""

from __future__ import annotations

import errno
import socket
from collections import deque
from collections.abc import Callable
from itertools import count
from random import Random
from select import POLLERR, POLLHUP, POLLIN, POLLOUT

from rayrdma.system.linux_constants import TCP_USER_TIMEOUT
from rayrdma.testing.world.kernel import Kernel, Node, Process, Timer
from rayrdma.testing.world.sockets import Socket
from rayrdma.testing.world.volatile_disk import os_error

LATENCIES_S = (20e-6, 100e-6, 500e-6)
"""The seed chooses one of these as the mean delay of a packet."""
MAX_EXTRA_LATENCY_S = 0.03
"""The longest additional delay. A packet gets one with the probability `Kernel.stalls`."""
SPLIT_PROBABILITIES = (0.0, 0.02, 0.2)
"""The seed chooses one of these as the probability that a write arrives in two parts."""
BUFFER_BYTES = 1 << 20
"""The size of each socket's send buffer, and of its receive buffer."""
RETRANSMISSION_S, SYN_RETRANSMISSION_S = 0.2, 1.0
"""How long TCP waits before it first repeats lost data, or a lost connection request. The delay then doubles."""
DEFAULT_TIMEOUT_S = 120.0
"""How long a socket without TCP_USER_TIMEOUT tolerates a silent peer."""
FIRST_EPHEMERAL_PORT = 32768
LOCAL_HOSTS = ("", "0.0.0.0", "127.0.0.1", "localhost")
FIN = b""
"""The segment that ends a stream."""


class TcpNamespace:
    """The TCP sockets of all nodes, and the network's seeded behaviour.

    Attributes:
        listeners: the listening sockets, by node and port.
        connected: the ends of connections that may still send or receive.
    """

    def __init__(self, kernel: Kernel, reachable: Callable[[Node, Node], bool]) -> None:
        self._kernel, self.reachable = kernel, reachable
        self.random = Random(kernel.random.getrandbits(64))
        self._latency_s = self.random.choice(LATENCIES_S)
        self.split_probability = self.random.choice(SPLIT_PROBABILITIES)
        self.listeners: dict[tuple[Node, int], TcpSocket] = {}
        self.connected: dict[TcpSocket, None] = {}
        self.ephemeral_ports = count(FIRST_EPHEMERAL_PORT)

    def latency_s(self) -> float:
        """Draw the delay of one packet."""
        draw = self.random.random
        extra_s = MAX_EXTRA_LATENCY_S * draw() ** 4 if draw() < self._kernel.stalls else 0.0
        return self._latency_s * (0.5 + draw()) + extra_s

    def resolve(self, host: str, local: Node) -> Node | None:
        """Return the node that a host name or an address means on the node `local`, or None if there is none."""
        if host in LOCAL_HOSTS:
            return local
        return next((node for node in reversed(self._kernel.nodes) if node.address == host), None)


class TcpSocket(Socket):
    """A TCP socket. A segment is acknowledged at the moment it arrives, even if the receiving process is paused.

    Attributes:
        discards: whether this listener closes each connection at once, instead of queueing it.
        unacknowledged_bytes: how much written data has not reached the peer's kernel (TIOCOUTQ).
    """

    def __init__(self, kernel: Kernel, process: Process, namespace: TcpNamespace) -> None:
        super().__init__(kernel, process)
        self._namespace, self._node, self._port = namespace, process.node, 0
        self.discards, self.unacknowledged_bytes = False, 0
        self._peer: TcpSocket | None = None
        self._unacknowledged: deque[bytes] = deque()
        self._connecting = self._peer_closed = self._broken = False
        self._timer: Timer | None = None  # the next transmission, retransmission or keepalive
        self._stalled_at_ns: int | None = None  # since when the peer has not responded

    def bind(self, address: tuple[str, int]) -> None:
        if self._namespace.resolve(address[0], self._node) is not self._node:
            raise os_error(errno.EADDRNOTAVAIL)
        port = address[1]
        if (self._node, port) in self._namespace.listeners:
            raise os_error(errno.EADDRINUSE)
        while not port or (self._node, port) in self._namespace.listeners:
            port = next(self._namespace.ephemeral_ports)
        self._port, self._namespace.listeners[self._node, port] = port, self

    def getsockname(self) -> tuple[str, int]:
        return self._node.address, self._port

    def connect_ex(self, address: tuple[str, int]) -> int:
        self._begin_call()
        self._connecting, node = True, self._namespace.resolve(address[0], self._node)
        self._schedule(2 * self._namespace.latency_s(), lambda: self._request_connection(node, address[1]))
        return errno.EINPROGRESS

    def wait_until_connected(self, timeout_s: float | None) -> None:
        """Block until the attempt that `connect_ex` began has ended. Raise OSError if it failed."""
        if not self.kernel.wait_until(lambda: not self._connecting, self.changed, timeout_s, "a TCP connection"):
            raise TimeoutError("timed out")
        if self.error:
            raise self._take_error()

    def send(self, data: bytes | bytearray) -> int:
        self._begin_call()
        if self._connecting or self.unacknowledged_bytes >= BUFFER_BYTES:
            raise self._would_block()
        if self._peer is None:
            raise self._take_error(errno.EPIPE)
        if segment := bytes(data[: BUFFER_BYTES - self.unacknowledged_bytes]):
            self._write(segment)
        return len(segment)

    def recv(self, size: int) -> bytes:
        self._begin_call()
        if not self.received:
            if self.error:
                raise self._take_error()
            if self._peer_closed or self._broken:
                return b""
            raise self._would_block()
        data = self.received.popleft()
        while self.received and len(data) < size:
            data += self.received.popleft()
        if len(data) > size:
            self.received.appendleft(data[size:])
            data = data[:size]
        was_full, self.received_bytes = self.received_bytes >= BUFFER_BYTES, self.received_bytes - len(data)
        if was_full and self._peer is not None and self._peer._unacknowledged:
            self._peer._schedule(self._namespace.latency_s(), self._peer._transmit)  # a window update
        return data

    def events(self) -> int:
        if self._broken:
            return POLLIN | POLLOUT | POLLHUP | (POLLERR if self.error else 0)
        readable = POLLIN if self.received or self._peer_closed or self.backlog else 0
        return readable | (POLLOUT if self._peer is not None and self.unacknowledged_bytes < BUFFER_BYTES else 0)

    def touches(self, node: Node) -> bool:
        """Return whether either end of this connection is on `node`."""
        return self._peer is not None and node in (self._node, self._peer._node)

    def check_peer(self) -> None:
        """Schedule a keepalive if this end is idle and has them enabled. A healthy connection needs no timer."""
        idle_s = self.options.get((socket.IPPROTO_TCP, socket.TCP_KEEPIDLE))
        if self._timer is None and self._peer is not None and isinstance(idle_s, int):
            self._schedule(idle_s * self._namespace.random.random(), self._transmit)

    def fail(self, error: int) -> None:
        """End the connection on this side, without notifying the peer. Data that has arrived stays readable."""
        if self._timer is not None:
            self._timer.cancel()
        peer, self._peer, self._timer = self._peer, None, None
        self._connecting, self._broken, self.error = False, True, error
        self._unacknowledged.clear()
        self.unacknowledged_bytes = 0
        self._namespace.connected.pop(self, None)
        self.notify(POLLHUP)
        if peer is not None and not peer._peer_closed:
            peer.check_peer()

    def _schedule(self, delay_s: float, callback: Callable[[], object]) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self.kernel.call_later(delay_s, callback)

    def _retry(self, first_delay_s: float, callback: Callable[[], object]) -> None:
        """Repeat an unacknowledged transmission with exponential backoff, or give up when the timeout has elapsed."""
        if self._stalled_at_ns is None:
            self._stalled_at_ns = self.kernel.now_ns
        stalled_s = (self.kernel.now_ns - self._stalled_at_ns) / 1e9
        timeout_ms = self.options.get((socket.IPPROTO_TCP, TCP_USER_TIMEOUT))
        remaining_s = (timeout_ms / 1000 if isinstance(timeout_ms, int) else DEFAULT_TIMEOUT_S) - stalled_s
        if remaining_s > first_delay_s + stalled_s:
            self._schedule(first_delay_s + stalled_s, callback)
        else:
            self._schedule(remaining_s, lambda: self.fail(errno.ETIMEDOUT))

    def _request_connection(self, node: Node | None, port: int) -> None:
        namespace, self._timer = self._namespace, None
        listener = None if node is None else namespace.listeners.get((node, port))
        if node is None or not namespace.reachable(self._node, node) or (listener and listener.backlog_is_full):
            return self._retry(SYN_RETRANSMISSION_S, lambda: self._request_connection(node, port))
        if listener is None:
            return self.fail(errno.ECONNREFUSED)
        accepted = TcpSocket(self.kernel, listener.process, namespace)
        self._peer, self._connecting, self._stalled_at_ns = accepted, False, None
        namespace.connected[self] = None
        if listener.discards:
            accepted.closed = self._peer_closed = True
        else:
            accepted._peer, namespace.connected[accepted] = self, None
            listener.backlog.append(accepted)
            listener.notify(POLLIN)
        self.notify(POLLOUT)

    def _write(self, segment: bytes) -> None:
        if not self._unacknowledged:  # otherwise the segment follows those that are in flight
            self._schedule(self._namespace.latency_s(), self._transmit)
        self._unacknowledged.append(segment)
        self.unacknowledged_bytes += len(segment)

    def _transmit(self) -> None:
        """Deliver the unacknowledged segments to the peer. With none, this is a keepalive."""
        peer, namespace, self._timer = self._peer, self._namespace, None
        assert peer is not None
        if not self._node.up:
            self.fail(errno.ETIMEDOUT)
        elif not namespace.reachable(self._node, peer._node):
            self._retry(RETRANSMISSION_S, self._transmit)
        elif peer._broken or (peer.closed and (self.unacknowledged_bytes or self.closed)):
            self.fail(errno.ECONNRESET)
        elif self._unacknowledged and peer.received_bytes >= BUFFER_BYTES:
            self._retry(RETRANSMISSION_S, self._transmit)
        else:
            self._stalled_at_ns = None
            if self._unacknowledged:
                self._deliver(peer)

    def _deliver(self, peer: TcpSocket) -> None:
        segments, draw = self._unacknowledged, self._namespace.random.random
        was_full = self.unacknowledged_bytes >= BUFFER_BYTES
        while segments:
            segment = segments.popleft()
            if segment == FIN:
                peer._peer_closed = True
                self.fail(0)
                break
            size = 1 + int(draw() * len(segment)) if draw() < self._namespace.split_probability else len(segment)
            peer.received.append(segment[:size])
            peer.received_bytes += size
            self.unacknowledged_bytes -= size
            if size < len(segment):
                segments.appendleft(segment[size:])
                self._schedule(self._namespace.latency_s(), self._transmit)
                break
        peer.notify(POLLIN)
        if was_full:
            self.notify(POLLOUT)

    def _release(self) -> None:
        if self._port:
            del self._namespace.listeners[self._node, self._port]
        while self.backlog:
            self.backlog.popleft()._reset()
        if self._peer is None or self._peer.closed:
            self.fail(0)
        elif self.received:
            self._reset()
        else:
            self._write(FIN)

    def _reset(self) -> None:
        """End the connection at once. The peer learns of it after one delay, if the two nodes can communicate."""
        peer = self._peer
        self.fail(0)
        if peer is not None and peer._peer is not None:
            peer._schedule(self._namespace.latency_s(), peer._transmit)
