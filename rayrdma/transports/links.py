"""Messages between live processes over ZeroMQ, with one inbox per process.

A send hands the message to ZeroMQ's I/O thread and never blocks. If a receiver dies, only the messages to it are lost.
ZeroMQ was chosen by measurement: a Ray actor call has 7 to 10 times the round-trip time, and a Ray channel has a single
slot, so a sender would wait for its receiver. `rayrdma bench` repeats both measurements. Messages for a protocol
instance that this process has not started yet are buffered, and messages for finished instances are dropped.

On a network, the sender is authenticated by its key, and a message that claims another sender is dropped. On one host,
where all processes run as the same user, the sender that a message names is trusted.

The memory that a flood of messages can use is bounded. ZeroMQ queues at most `HIGH_WATER_MARK` unread messages per
peer, each of at most `MESSAGE_BYTES`; a peer that sends a longer one is disconnected. The inbox buffers at most
`MAX_EARLY_MESSAGES` messages per sender for each of the next `MAX_INSTANCES_AHEAD` instances.

An *instance* is one run of a protocol. Instances are numbered, and successive ones reuse the same sockets.
"""

from __future__ import annotations

import contextlib
import select
from collections import Counter, deque
from collections.abc import Iterable, Mapping
from typing import Any

import msgspec
import zmq

from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.model.regions import ENCODE, MALFORMED_DATA_ERRORS, Record

from .endpoints import TCP
from .guard import SENDER, guard
from .sockets import connect, context, listen

CARRIER = "zeromq"
HIGH_WATER_MARK = 10_000
MESSAGE_BYTES = 65_536
MAX_EARLY_MESSAGES = 1_000
MAX_INSTANCES_AHEAD = 16


class Envelope(msgspec.Struct, frozen=True, array_like=True):
    """A message in transit, with its protocol instance, its sender and its causal depth in delays."""

    instance: int
    sender: int
    depth: int
    payload: msgspec.Raw


class Inbox:
    """The receiving socket of one process.

    Attributes:
        address: the address to which other processes send.
    """

    def __init__(self, endpoint: str, n: int, key: str = "") -> None:
        """Listen at ``endpoint`` for messages from the processes 0 to n - 1.

        ``endpoint`` is ``ipc://...``, or ``tcp://host:*`` for any free port. ``key`` is this process's private key.
        """
        self._n = n
        self._guarded = endpoint.startswith(TCP)
        self._socket: Any = context().socket(zmq.PULL)
        self._socket.set(zmq.LINGER, 0)
        self._socket.set(zmq.RCVHWM, HIGH_WATER_MARK)
        self._socket.set(zmq.MAXMSGSIZE, MESSAGE_BYTES)
        if self._guarded:
            guard(self._socket)
        try:
            self.address = listen(self._socket, endpoint, key)
        except zmq.ZMQError as error:
            self._socket.close()
            raise EnvironmentProblem(f"messages cannot be received at {endpoint}: {error}") from error
        self._decode = msgspec.msgpack.Decoder(Envelope).decode
        self._early: dict[int, deque[Envelope]] = {}
        self._kept: Counter[tuple[int, int]] = Counter()
        self.instance = -1
        # Once ZeroMQ has reported that no message is waiting, this descriptor signals new arrivals. Polling it is
        # faster than asking ZeroMQ again.
        self._descriptor = self._socket.get(zmq.FD)
        self._poller = select.poll()
        self._poller.register(self._descriptor, select.POLLIN)
        self._empty = False

    def start(self, instance: int) -> None:
        """Switch to the protocol instance with this number, and drop the messages of earlier instances."""
        self.instance = instance
        for old in [early for early in self._early if early < instance]:
            del self._early[old]
        self._kept = Counter({kept: count for kept, count in self._kept.items() if kept[0] > instance})
        if (first := self._read()) is not None:  # reading now discards the late messages of the previous instance
            self._early.setdefault(instance, deque()).append(first)

    def receive(self) -> Envelope | None:
        """Return the next message of the current instance, or None if there is none."""
        early = self._early.get(self.instance)
        if early:
            return early.popleft()
        return None if self._empty and not self._poller.poll(0) else self._read()

    def _read(self) -> Envelope | None:
        self._empty = False
        while True:
            try:
                # On a network, receive without copying: only a `zmq.Frame` carries the authenticated sender.
                frame = self._socket.recv(zmq.NOBLOCK, copy=not self._guarded)
            except zmq.Again:
                self._empty = True
                return None
            with contextlib.suppress(*MALFORMED_DATA_ERRORS):  # drop anything that does not decode as an envelope
                envelope = self._decode(frame)
                if not 0 <= envelope.sender < self._n:
                    continue
                if self._guarded and frame.get(SENDER) != str(envelope.sender):
                    continue
                if envelope.instance == self.instance:
                    return envelope
                self._keep(envelope)

    def _keep(self, envelope: Envelope) -> None:
        """Buffer a message for one of the next instances. Drop it if it is stale or exceeds the limits."""
        source = envelope.instance, envelope.sender
        if (
            self.instance < envelope.instance <= self.instance + MAX_INSTANCES_AHEAD
            and self._kept[source] < MAX_EARLY_MESSAGES
        ):
            self._kept[source] += 1
            self._early.setdefault(envelope.instance, deque()).append(envelope)

    def wait(self, seconds: float, others: Iterable[int] = ()) -> frozenset[int]:
        """Block until a message may be available, a descriptor in ``others`` is readable, or ``seconds`` have passed.

        Returns:
            The descriptors in ``others`` that are readable.
        """
        if not self._empty:
            self._empty = not self._socket.get(zmq.EVENTS) & zmq.POLLIN
        may_block = self._empty and not self._early.get(self.instance)
        poller = select.poll()
        for descriptor in (self._descriptor, *others):
            poller.register(descriptor, select.POLLIN)
        ready = dict(poller.poll(seconds * 1000 if may_block else 0))
        ready.pop(self._descriptor, None)
        return frozenset(ready)

    def close(self) -> None:
        """Stop listening."""
        self._socket.close()


class Outbox:
    """The sending sockets of one process.

    Args:
        sender: the id of this process.
        addresses: the address of each receiver's `Inbox`, by process id.
        key: this process's private key. Receivers on a network identify the sender by it.
    """

    def __init__(self, sender: int, addresses: Mapping[int, str], key: str = "") -> None:
        self._sender = sender
        self._sockets: dict[int, Any] = {}
        for receiver, address in addresses.items():
            socket: Any = context().socket(zmq.PUSH)
            socket.set(zmq.LINGER, 200)  # lets messages that were sent just before a clean shutdown go out
            socket.set(zmq.SNDHWM, HIGH_WATER_MARK)
            connect(socket, address, key)
            self._sockets[receiver] = socket

    def send(self, to: int, instance: int, depth: int, message: Record) -> None:
        """Queue a message without blocking. Drop it if the queue is full, as when the receiver has long been dead.

        Raises:
            UsageError: the encoded message is longer than `MESSAGE_BYTES`.
        """
        envelope = ENCODE((instance, self._sender, depth, message))
        if len(envelope) > MESSAGE_BYTES:
            raise UsageError(f"a message of {len(envelope)} bytes is too long; the limit is {MESSAGE_BYTES} bytes")
        with contextlib.suppress(zmq.Again):
            self._sockets[to].send(envelope, zmq.NOBLOCK)

    def close(self) -> None:
        """Close the connections to all receivers."""
        for socket in self._sockets.values():
            socket.close()
