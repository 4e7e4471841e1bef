"""Frames between the hosts of a run over ZeroMQ, with one inbox per host.

A *host* is an OS process that runs some of the protocol's processes. A send hands the frame to ZeroMQ's I/O thread and
never blocks. ZeroMQ was chosen by measurement: a Ray actor call has 7 to 10 times the round-trip time. `rayrdma bench`
repeats that measurement. Where ZeroMQ cannot connect, `ray_channel` uses such calls.

On a network, the sender is authenticated by its key, and a frame that claims another sender is dropped. On one node,
where all hosts run as the same user, the sender that a frame names is trusted.

ZeroMQ queues at most `HIGH_WATER_MARK` frames at each end of a link, each of at most `MAX_FRAME_BYTES`. A peer that
sends a longer one is disconnected.
"""

from __future__ import annotations

import select
import time
from collections.abc import Iterable, Mapping
from typing import Any

import msgspec
import zmq

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.regions import ENCODE, MALFORMED_DATA_ERRORS

from .endpoints import TCP
from .guard import SENDER, guard
from .sockets import connect, context, listen

CARRIER = "zeromq"
HIGH_WATER_MARK = 256
MAX_FRAME_BYTES = 1 << 18
LINK_TIMEOUT_S = 60.0
"""How long a host waits for its links to come up."""
GREETING_POLL_INTERVAL_S = 0.01


class Envelope(msgspec.Struct, frozen=True, array_like=True):
    """A message for a process, with its protocol instance, its sender and its causal depth in delays."""

    instance: int
    sender: int
    depth: int
    payload: msgspec.Raw


class Frame(msgspec.Struct, frozen=True, array_like=True):
    """What one host sends to another."""

    host: int
    body: msgspec.Raw


_POLLIN, _POLLOUT = int(zmq.POLLIN), int(zmq.POLLOUT)  # arithmetic on the enum takes microseconds
_decode_frame = msgspec.msgpack.Decoder(Frame).decode


class Inbox:
    """The receiving socket of one host.

    Args:
        endpoint: ``ipc://...``, or ``tcp://host:*`` for any free port.
        key: this host's private key.

    Attributes:
        address: the address to which other hosts send.
    """

    def __init__(self, endpoint: str, key: str = "") -> None:
        self._guarded = endpoint.startswith(TCP)
        self._socket: Any = context().socket(zmq.PULL)
        self._socket.set(zmq.LINGER, 0)
        self._socket.set(zmq.RCVHWM, HIGH_WATER_MARK)
        self._socket.set(zmq.MAXMSGSIZE, MAX_FRAME_BYTES)
        if self._guarded:
            guard(self._socket)
        try:
            self.address = listen(self._socket, endpoint, key)
        except zmq.ZMQError as error:
            self._socket.close()
            raise EnvironmentProblem(f"messages cannot be received at {endpoint}: {error}") from error
        # Once ZeroMQ has reported that no frame is waiting, this descriptor signals new arrivals. Polling it is faster
        # than asking ZeroMQ again.
        self._descriptor = self._socket.get(zmq.FD)
        self._poller = select.poll()
        self._poller.register(self._descriptor, select.POLLIN)
        self._empty = False

    def receive(self) -> Frame | None:
        """Return the next frame, or None if there is none."""
        if self._empty and not self._poller.poll(0):
            return None
        self._empty = False
        while True:
            try:
                # On a network, receive without copying: only a `zmq.Frame` carries the authenticated sender.
                data = self._socket.recv(zmq.NOBLOCK, copy=not self._guarded)
            except zmq.Again:
                self._empty = True
                return None
            try:
                frame = _decode_frame(data)
            except MALFORMED_DATA_ERRORS:
                continue
            if not self._guarded or data.get(SENDER) == str(frame.host):
                return frame

    def wait(self, seconds: float, others: Iterable[int] = ()) -> frozenset[int]:
        """Block until a frame may be available, a descriptor in ``others`` is readable, or ``seconds`` have passed.

        Returns:
            The descriptors in ``others`` that are readable.
        """
        if not self._empty:
            self._empty = not self._socket.get(zmq.EVENTS) & _POLLIN
        poller = select.poll()
        for descriptor in (self._descriptor, *others):
            poller.register(descriptor, select.POLLIN)
        ready = dict(poller.poll(seconds * 1000 if self._empty else 0))
        if ready.pop(self._descriptor, None):
            self._empty = False
        return frozenset(ready)

    def close(self) -> None:
        """Stop listening."""
        self._socket.close()


class Outbox:
    """The sending sockets of one host.

    Args:
        host: the id of this host.
        addresses: the address of each receiver's `Inbox`, by its id.
        key: this host's private key. Receivers on a network identify the sender by it.
        may_lose: whether to replace a silent connection. That recovers sooner from a partition, but loses frames.
    """

    def __init__(self, host: int, addresses: Mapping[int, str], key: str = "", may_lose: bool = False) -> None:
        self._host = host
        self.addresses = addresses
        self._sockets: dict[int, Any] = {}
        for receiver, address in addresses.items():
            socket: Any = context().socket(zmq.PUSH)
            socket.set(zmq.LINGER, 200)  # lets frames that were sent just before a clean shutdown go out
            socket.set(zmq.SNDHWM, HIGH_WATER_MARK)
            connect(socket, address, key, may_lose)
            self._sockets[receiver] = socket

    def offer(self, to: int, body: Any) -> bool:
        """Queue a frame without blocking. Return False if the link's queue is full."""
        try:
            self._sockets[to].send(ENCODE((self._host, body)), zmq.NOBLOCK)
        except zmq.Again:
            return False
        return True

    def is_full(self, to: int) -> bool:
        """Return whether `offer` would fail."""
        return not self._sockets[to].get(zmq.EVENTS) & _POLLOUT

    def close(self) -> None:
        """Close the connections to all receivers."""
        for socket in self._sockets.values():
            socket.close()


def await_links(inbox: Inbox, outbox: Outbox) -> None:
    """Greet every peer, and wait for its greeting. All hosts must return from this before any sends something else.

    Raises:
        EnvironmentProblem: a peer was not heard within `LINK_TIMEOUT_S`.
    """
    unheard = dict(outbox.addresses)
    for peer in unheard:
        outbox.offer(peer, None)
    deadline = time.monotonic() + LINK_TIMEOUT_S
    while unheard:
        if (frame := inbox.receive()) is not None:
            unheard.pop(frame.host, None)
        elif (left := deadline - time.monotonic()) > 0:
            inbox.wait(min(left, GREETING_POLL_INTERVAL_S))  # a greeting over Ray does not end the wait
        else:
            raise link_timeout_error(next(iter(unheard.values())))


def link_timeout_error(address: str) -> EnvironmentProblem:
    """Return the error for a link that has not come up. It omits the keys in the peer's address."""
    return EnvironmentProblem(
        f"the link with the actor at {address.partition('|')[0]} did not come up within {LINK_TIMEOUT_S:g} s; "
        "check that its node has free CPUs; behind a firewall, use --transport ray-channel"
    )
