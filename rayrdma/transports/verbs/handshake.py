"""The control channel between a process and a memory's agent: requests over ZeroMQ, separate from RDMA traffic.

Requests connect queue pairs, change permissions, and fetch an instance's keys. Each request carries a secret that the
run gave only to that process, so no process can impersonate another, and outsiders get nothing. ZeroMQ reconnects by
itself after a network failure. A memory that has died never responds.

The *agent* is the thread on the memory's host that grants and revokes access, by issuing RDMA remote keys. An
*instance* is one numbered run of a protocol, and has its own keys.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from secrets import randbits as random_bits
from typing import Annotated, Any

import msgspec
import zmq

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.regions import ENCODE, MALFORMED_DATA_ERRORS
from rayrdma.transports.sockets import connect, listen

VERSION = 2
REQUEST_BYTES = 1 << 20
_CONNECTION_TIMEOUT_MS = 3000
"""A TCP connection that makes no progress for this long is dropped. Reconnection attempts use the same fixed timeout,
instead of TCP's growing backoff.
"""


_Of24Bits = Annotated[int, msgspec.Meta(ge=0, lt=1 << 24)]


class Address(msgspec.Struct, frozen=True, array_like=True):
    """The information that a peer needs to connect to a queue pair. Decoding rejects fields that are out of range.

    Attributes:
        reads: how many READs and swaps the queue pair can have in flight, in each direction. Both ends use the minimum.
        is_global: whether packets to the port need a global route header.
    """

    gid: Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{4}(:[0-9a-f]{4}){7}\Z")]
    lid: Annotated[int, msgspec.Meta(ge=0, lt=1 << 16)]
    number: _Of24Bits
    first_packet: _Of24Bits
    reads: Annotated[int, msgspec.Meta(ge=1, le=255)] = 16
    is_global: bool = False


class Keys(msgspec.Struct, frozen=True, array_like=True):
    """One process's remote keys for one region. A key is 0 if the process lacks that permission.

    ``base`` is the region's address on the memory's side. ``slots`` maps each register whose word points to one of the
    process's two slots to that slot's index. It includes slots that an earlier incarnation of the process committed.
    ``size`` is the region's current size in bytes.

    ``read_grant`` and ``write_grant`` are the numbers of the grants that the keys belong to, or 0. Only they show
    whether a permission has lasted, because a later grant may have the same key.
    """

    base: int
    read: int
    write: int
    slots: dict[int, int] = {}
    size: int = 0
    read_grant: int = 0
    write_grant: int = 0

    @property
    def swap(self) -> int:
        """The key for compare-and-swap, or 0 unless the process may both read and write."""
        return self.write if self.read else 0

    def grant(self, right: str) -> int:
        """Return the number of the grant for "read", "write" or "swap", or 0 without that permission."""
        if not getattr(self, right):
            return 0
        return self.read_grant if right == "read" else self.write_grant


class Learn(msgspec.Struct, frozen=True, tag=True, array_like=True):
    """A request for the sender's keys in its current instance."""


class Connect(msgspec.Struct, frozen=True, tag=True, array_like=True):
    """A request to (re)connect the sender's queue pair for writes to ``region``, or for reads if that is None."""

    region: str | None
    address: Address


class ChangeAccess(msgspec.Struct, frozen=True, tag=True, array_like=True):
    """A request to change a region's permission, if the region's policy allows it."""

    region: str
    read: list[int]
    write: list[int]
    readwrite: list[int]


class Settle(msgspec.Struct, frozen=True, tag=True, array_like=True):
    """A request for the value of a register that stays torn, that is, whose checksums keep failing.

    The agent briefly blocks all writers to read the register.
    """

    region: str
    register: int


class Recall(msgspec.Struct, frozen=True, tag=True, array_like=True):
    """A request for the bytes that a register held at the moment when the sender's ``grant`` ended.

    They show whether a write with an unknown outcome took effect.
    """

    region: str
    register: int
    grant: int


class Grow(msgspec.Struct, frozen=True, tag=True, array_like=True):
    """A writer's request to extend a region to ``size`` bytes. Only a durable memory does so."""

    region: str
    size: int


AgentRequest = Learn | Connect | ChangeAccess | Settle | Recall | Grow


class HandshakeRequest(msgspec.Struct, frozen=True, array_like=True):
    """A request to the agent, with its sequence number and its protocol instance. ``secret`` identifies the sender."""

    version: int
    secret: str
    number: int
    instance: int
    what: AgentRequest


class HandshakeReply(msgspec.Struct, frozen=True, array_like=True):
    """The agent's reply to the request with the same ``number``.

    ``instance`` is the memory's current instance. ``keys`` holds the requester's keys in that instance, for all regions
    or for the one that the request named. If ``problem`` is not empty, it says why the request was rejected.
    ``retired`` lists the queue pairs that must be reconnected before they can use these keys, named as in `Connect`.
    """

    number: int
    instance: int
    keys: dict[str, Keys]
    address: Address | None = None
    value: bytes | None = None
    problem: str = ""
    retired: list[str | None] = []


_decode_request = msgspec.msgpack.Decoder(HandshakeRequest).decode
_decode_reply = msgspec.msgpack.Decoder(HandshakeReply).decode
_decode_any = msgspec.msgpack.Decoder(list[Any]).decode


class HandshakeClient:
    """The process's end of the control channel. It has one request in flight at a time.

    Attributes:
        replies: how many replies have arrived, including late ones that were ignored.
    """

    def __init__(self, address: str, secret: str, number: int | None = None) -> None:
        self.replies = 0
        self._secret = secret
        # The agent must not mistake a restarted process's requests for duplicates.
        self._number = random_bits(62) if number is None else number
        self._frame = b""
        self._socket: Any = zmq.Context.instance().socket(zmq.DEALER)
        self._socket.set(zmq.LINGER, 0)
        self._socket.set(zmq.TCP_MAXRT, _CONNECTION_TIMEOUT_MS)
        self._socket.set(zmq.CONNECT_TIMEOUT, _CONNECTION_TIMEOUT_MS)
        connect(self._socket, address)
        self.descriptor: int = self._socket.get(zmq.FD)

    def ask(self, instance: int, what: AgentRequest) -> None:
        """Send a request. A reply to any earlier request is ignored from now on."""
        self._number += 1
        self._frame = ENCODE(HandshakeRequest(VERSION, self._secret, self._number, instance, what))
        self.repeat()

    def repeat(self) -> None:
        """Resend the latest request. The agent executes it only once."""
        with contextlib.suppress(zmq.Again):
            self._socket.send(self._frame, zmq.NOBLOCK)

    @property
    def has_reply(self) -> bool:
        """Whether a reply is waiting. If not, the next one signals ``descriptor``."""
        return bool(self._socket.get(zmq.EVENTS) & zmq.POLLIN)

    def take(self) -> HandshakeReply | None:
        """Return the reply to the latest request, or None if it has not arrived.

        Raises:
            EnvironmentProblem: the agent rejected the request, or its reply cannot be decoded.
        """
        while True:
            try:
                frame = self._socket.recv(zmq.NOBLOCK)
            except zmq.Again:
                return None
            self.replies += 1
            try:
                reply = _decode_reply(frame)
            except MALFORMED_DATA_ERRORS as error:
                raise EnvironmentProblem("the reply is not from a memory of this version of rayrdma") from error
            if reply.problem:
                raise EnvironmentProblem(reply.problem)
            if reply.number == self._number:
                return reply

    def close(self) -> None:
        """Close the socket."""
        self._socket.close()


class HandshakeServer:
    """The memory's end of the control channel. It receives all processes' requests and authenticates each."""

    def __init__(self, endpoint: str, identify: Callable[[str], int | None], key: str = "") -> None:
        """Listen as `listen` does. ``identify`` returns the id of the process that has a secret, or None."""
        self._identify = identify
        self._socket: Any = zmq.Context.instance().socket(zmq.ROUTER)
        self._socket.set(zmq.LINGER, 200)
        self._socket.set(zmq.MAXMSGSIZE, REQUEST_BYTES)
        try:
            self.address = listen(self._socket, endpoint, key)
        except zmq.ZMQError:
            self._socket.close()
            raise
        self._poller = zmq.Poller()
        self._poller.register(self._socket, zmq.POLLIN)

    def next(self, milliseconds: int) -> tuple[bytes, int, HandshakeRequest] | None:
        """Wait for a request, and return (reply address, process id, request).

        Return None after a timeout or an invalid request. An invalid request has already been rejected or dropped.
        """
        if not self._poller.poll(milliseconds):
            return None
        to, frame = self._socket.recv_multipart()[:2]
        with contextlib.suppress(*MALFORMED_DATA_ERRORS):
            (version, *_) = _decode_any(frame) or [None]
            if version != VERSION:
                both = f"this memory speaks version {VERSION} of the handshake, and not {version!r}"
                self.refuse(to, 0, f"{both}; run the same rayrdma on all hosts")
                return None
        try:
            request = _decode_request(frame)
        except MALFORMED_DATA_ERRORS:
            return None
        process = self._identify(request.secret)
        if process is None:
            self.refuse(to, request.number, "this memory belongs to another run, and this process is not part of it")
            return None
        return to, process, request

    def refuse(self, to: bytes, number: int, problem: str) -> None:
        """Send a reply that says why a request was rejected."""
        self.answer(to, HandshakeReply(number, -1, {}, problem=problem))

    def answer(self, to: bytes, reply: HandshakeReply) -> None:
        """Send a reply. It is dropped if the requester has disconnected."""
        self._socket.send_multipart([to, ENCODE(reply)])

    def close(self) -> None:
        """Stop listening."""
        self._socket.close()
