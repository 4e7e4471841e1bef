"""Messages between live processes: ZeroMQ, one inbox a process.

A send is handed to ZeroMQ's own thread and never blocks; the death of a receiver loses its messages only.
Chosen by measurement over Ray actor calls (7 to 10 times the round trip) and Ray channels (one slot, so a
sender would wait for its receiver); `rayrdma bench` measures both again. Messages of an instance that this
process has not started yet are kept for it, those of finished ones are dropped.

On a network the sender of a message is who holds the key; what says that it is from somebody else is dropped. On one
host, where all parties run under one user, the sender is who the message says.

A flood can take so much and no more: of each peer `HIGH_WATER_MARK` messages that nobody has read yet, of at most
`MESSAGE_BYTES` each (who sends a longer one is disconnected), and `EARLY` read ones of each sender's number for each of
the next `AHEAD` instances.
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
from rayrdma.model.regions import ENCODE, UNREADABLE, Record

from .endpoints import TCP
from .guard import SENDER, guard
from .sockets import connect, context, listen

CARRIER = "zeromq"
HIGH_WATER_MARK = 10_000
MESSAGE_BYTES = 65_536
EARLY = 1_000
AHEAD = 16


class Envelope(msgspec.Struct, frozen=True, array_like=True):
    """A message under way."""

    instance: int
    sender: int
    depth: int
    payload: msgspec.Raw


class Inbox:
    """Where one process receives.

    Attributes:
        address: that others send to.
    """

    def __init__(self, endpoint: str, n: int, key: str = "") -> None:
        """Listen at ``endpoint`` (``ipc://...``, or ``tcp://host:*`` for a port of its own) to processes 0 to n - 1.

        ``key`` is the process's private one.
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
            raise EnvironmentProblem(f"messages can not be received at {endpoint}: {error}") from error
        self._decode = msgspec.msgpack.Decoder(Envelope).decode
        self._early: dict[int, deque[Envelope]] = {}
        self._kept: Counter[tuple[int, int]] = Counter()
        self.instance = -1
        # Once ZeroMQ has said that nothing is there, this descriptor tells of what comes. To ask it again takes longer.
        self._descriptor = self._socket.get(zmq.FD)
        self._news = select.poll()
        self._news.register(self._descriptor, select.POLLIN)
        self._empty = False

    def start(self, instance: int) -> None:
        """From now on receive the messages of ``instance``."""
        self.instance = instance
        for old in [early for early in self._early if early < instance]:
            del self._early[old]
        self._kept = Counter({kept: count for kept, count in self._kept.items() if kept[0] > instance})
        if (first := self._read()) is not None:  # what came too late for the last instance is out of the way now
            self._early.setdefault(instance, deque()).append(first)

    def receive(self) -> Envelope | None:
        """The next message of this instance, if one is there."""
        early = self._early.get(self.instance)
        if early:
            return early.popleft()
        return None if self._empty and not self._news.poll(0) else self._read()

    def _read(self) -> Envelope | None:
        self._empty = False
        while True:
            try:
                frame = self._socket.recv(zmq.NOBLOCK, copy=not self._guarded)  # a copy does not tell its sender
            except zmq.Again:
                self._empty = True
                return None
            with contextlib.suppress(*UNREADABLE):  # what is no message of ours is nobody's
                envelope = self._decode(frame)
                if not 0 <= envelope.sender < self._n:
                    continue
                if self._guarded and frame.get(SENDER) != str(envelope.sender):
                    continue
                if envelope.instance == self.instance:
                    return envelope
                self._keep(envelope)

    def _keep(self, envelope: Envelope) -> None:
        """Keep what comes for one of the next instances."""
        mine = envelope.instance, envelope.sender
        if self.instance < envelope.instance <= self.instance + AHEAD and self._kept[mine] < EARLY:
            self._kept[mine] += 1
            self._early.setdefault(envelope.instance, deque()).append(envelope)

    def wait(self, seconds: float, others: Iterable[int] = ()) -> frozenset[int]:
        """Return when a message may be there, or after ``seconds``; or when one of ``others`` is readable: which."""
        if not self._empty:
            self._empty = not self._socket.get(zmq.EVENTS) & zmq.POLLIN
        rests = self._empty and not self._early.get(self.instance)
        poller = select.poll()
        for descriptor in (self._descriptor, *others):
            poller.register(descriptor, select.POLLIN)
        ready = dict(poller.poll(seconds * 1000 if rests else 0))
        ready.pop(self._descriptor, None)
        return frozenset(ready)

    def close(self) -> None:
        """Stop listening."""
        self._socket.close()


class Outbox:
    """Where one process sends. On a network it is believed if ``key`` is the private one of that process."""

    def __init__(self, sender: int, addresses: Mapping[int, str], key: str = "") -> None:
        self._sender = sender
        self._sockets: dict[int, Any] = {}
        for receiver, address in addresses.items():
            socket: Any = context().socket(zmq.PUSH)
            socket.set(zmq.LINGER, 200)  # what was sent just before an orderly end still goes out
            socket.set(zmq.SNDHWM, HIGH_WATER_MARK)
            connect(socket, address, key)
            self._sockets[receiver] = socket

    def send(self, to: int, instance: int, depth: int, message: Record) -> None:
        """Hand over a message. One to a process that has been dead for long is dropped.

        Raises:
            UsageError: it is longer than anybody takes.
        """
        envelope = ENCODE((instance, self._sender, depth, message))
        if len(envelope) > MESSAGE_BYTES:
            raise UsageError(f"a message of {len(envelope)} bytes is too long, {MESSAGE_BYTES} are the most")
        with contextlib.suppress(zmq.Again):
            self._sockets[to].send(envelope, zmq.NOBLOCK)

    def close(self) -> None:
        """Let all connections go."""
        for socket in self._sockets.values():
            socket.close()
