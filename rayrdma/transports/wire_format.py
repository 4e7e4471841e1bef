"""The wire format of memory operations on message-based transports, and the connection that uses it.

A request frame is (number, instance, kind, region, register, argument), and a reply frame is (number, answer, value).
Values travel as bytes, because a memory never decodes what processes write. Frames do not name the caller: the
transport that carries them establishes who it is.

An *instance* is one run of a protocol. Instances are numbered, and successive ones reuse the same connection.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Any, Protocol

import msgspec

from rayrdma.model.operations import (
    CHANGE_PERMISSION,
    COMPARE_AND_SWAP,
    READ_RANGE,
    READ_REGION,
    WRITE,
    WRITE_RANGE,
    Kind,
)
from rayrdma.model.outcomes import ACK, NAK
from rayrdma.model.regions import ENCODE, Region

from .connection import PENDING, Call, Pending

VALUE, ACKED, REFUSED = 0, 1, 2


class FrameRequest(msgspec.Struct, frozen=True, array_like=True):
    """A request for one memory operation."""

    number: int
    instance: Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]
    kind: Kind
    region: str
    register: int
    argument: Any


class FrameReply(msgspec.Struct, frozen=True, array_like=True):
    """The response to the request with the same ``number``."""

    number: int
    answer: int
    value: Any


class Numbered(msgspec.Struct, frozen=True, array_like=True):
    """A view of a request or a reply that decodes only its sequence number."""

    number: int


decode_numbered = msgspec.msgpack.Decoder(Numbered).decode
decode_request = msgspec.msgpack.Decoder(FrameRequest).decode
decode_reply = msgspec.msgpack.Decoder(FrameReply).decode


class FrameEnd(Protocol):
    """The client end of a transport that carries one process's requests to one memory, and the replies back.

    Attributes:
        transport: the transport's name.
        lost: the reason why the connection is permanently lost, or None if it is not known to be lost.
    """

    transport: str
    lost: str | None

    def number(self) -> int:
        """Return the sequence number for the next request."""

    def submit(self, frame: bytes) -> None:
        """Send a request. If an earlier request is in flight, the new one may wait for its reply."""

    def take(self) -> bytes | None:
        """Return the next reply, or None if none has arrived."""

    def close(self) -> None:
        """Close the connection to the memory."""


class FrameCodec:
    """An encoder of requests and decoder of replies for one connection. It remembers the one operation in flight."""

    def __init__(self, regions: Sequence[Region], instance: int) -> None:
        self._regions = {region.name: region for region in regions}
        self._instance = instance
        self._operation: Call | None = None
        self._tried: bytes | None = None

    def start(self, instance: int) -> None:
        """Tag all further operations with this instance number, and forget the operation in flight."""
        self._instance = instance
        self._operation = None

    def request(self, number: int, operation: Call) -> bytes:
        """Encode an operation as a request frame, and remember it as the operation in flight."""
        self._operation = operation
        region = self._regions[operation.region]
        argument: Any = None
        if operation.kind == WRITE:
            argument = region.encode(operation.argument)
        elif operation.kind == READ_RANGE:
            argument = operation.argument
        elif operation.kind == WRITE_RANGE:
            argument = [region.encode(value) for value in operation.argument]
        elif operation.kind == COMPARE_AND_SWAP:
            expected, new = operation.argument
            self._tried = None if expected is None else region.encode(expected)
            argument = (self._tried, region.encode(new))
        elif operation.kind == CHANGE_PERMISSION:
            permission = operation.argument
            argument = (sorted(permission.read), sorted(permission.write), sorted(permission.readwrite))
        return ENCODE((number, self._instance, operation.kind, operation.region, operation.register, argument))

    def response(self, reply: FrameReply) -> Any:
        """Decode a reply other than an ACK into the response to the operation in flight: NAK, or the values read."""
        operation = self._operation
        assert operation is not None
        if reply.answer == REFUSED:
            return NAK
        region = self._regions[operation.region]
        if operation.kind == READ_RANGE:
            return region.values_of(reply.value)
        if operation.kind == READ_REGION:
            covered = [self._regions[name] for name in region.covers] or [region]
            owners = [part for part in covered for _ in range(part.registers)]
            return tuple(part.value_of(data) for part, data in zip(owners, reply.value, strict=True))
        return region.value_of(reply.value)

    def retry(self, number: int, reply: FrameReply) -> bytes | None:
        """Return a new request if a compare-and-swap failed only because of the encoding; otherwise return None.

        A memory compares bytes. If it holds the expected value in a different encoding, the swap is retried with the
        bytes that it holds.
        """
        operation = self._operation
        assert operation is not None
        if operation.kind != COMPARE_AND_SWAP or reply.answer != VALUE:
            return None
        held = reply.value
        expected, new = operation.argument
        region = self._regions[operation.region]
        if held is None or held == self._tried or region.value_of(held) != expected:
            return None
        self._tried = held
        return ENCODE(
            (number, self._instance, operation.kind, operation.region, operation.register, (held, region.encode(new)))
        )


class FrameConnection:
    """A `rayrdma.transports.connection.Connection` that sends frames. It is reused across protocol instances."""

    refused = queue_pairs = 0

    def __init__(self, end: FrameEnd, regions: Sequence[Region], instance: int = 0) -> None:
        self._end = end
        self._codec = FrameCodec(regions, instance)
        self._number = 0  # the sequence number of the operation in flight; 0 if there is none
        self.transport = end.transport

    def start(self, instance: int) -> None:
        """Tag all further operations with this instance number. Do not wait for an earlier operation's reply."""
        if self._number:  # discard the old reply if it has arrived, so that it does not delay the next operation
            self._end.take()
        self._codec.start(instance)
        self._number = 0

    @property
    def lost(self) -> str | None:
        """The reason why the connection is permanently lost, or None if it is not known to be lost."""
        return self._end.lost

    def post(self, operation: Call) -> Pending:
        """Send an operation and return ``PENDING``. `poll` returns its response later."""
        self._number = self._end.number()
        self._end.submit(self._codec.request(self._number, operation))
        return PENDING

    def poll(self) -> Any | Pending:
        """Return the response to the operation in flight, or ``PENDING`` if there is none yet."""
        while (frame := self._end.take()) is not None:
            reply = decode_reply(frame)
            if reply.number == self._number:  # any other reply belongs to an operation of an earlier instance
                self._number = 0
                return ACK if reply.answer == ACKED else self._response(reply)
        return PENDING

    def _response(self, reply: FrameReply) -> Any | Pending:
        number = self._end.number()
        again = self._codec.retry(number, reply)
        if again is None:
            return self._codec.response(reply)
        self._number = number
        self._end.submit(again)
        return PENDING

    def close(self) -> None:
        """Close the underlying transport."""
        self._end.close()
