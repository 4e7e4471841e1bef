"""Operations as frames, for every transport that carries messages: how they look, and the connection that makes them.

A request is (number, instance, kind, region, register, argument), a reply (number, answer, value). Values are
bytes here: a memory never decodes what processes write. Who is calling is fixed by what carries the frames.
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
FRAME_OVERHEAD = 512


class FrameRequest(msgspec.Struct, frozen=True, array_like=True):
    """An operation under way."""

    number: int
    instance: Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]
    kind: Kind
    region: str
    register: int
    argument: Any


class FrameReply(msgspec.Struct, frozen=True, array_like=True):
    """The response to request ``number``."""

    number: int
    answer: int
    value: Any


class Numbered(msgspec.Struct, frozen=True, array_like=True):
    """A request or a reply, of which nothing else is read."""

    number: int


decode_numbered = msgspec.msgpack.Decoder(Numbered).decode
decode_request = msgspec.msgpack.Decoder(FrameRequest).decode
decode_reply = msgspec.msgpack.Decoder(FrameReply).decode


def frame_bytes(regions: Sequence[Region]) -> int:
    """The most bytes that a frame of these regions takes."""
    return FRAME_OVERHEAD + max((region.registers * (region.register_bytes + 16) for region in regions), default=0)


class FrameEnd(Protocol):
    """What carries the frames of one process to one memory, and the replies back.

    Attributes:
        transport: its name.
        lost: why nothing will ever be answered any more, if that is known.
    """

    transport: str
    lost: str | None

    def number(self) -> int:
        """For the next frame."""

    def submit(self, frame: bytes) -> None:
        """Send a frame, after the answer to the one that is under way."""

    def take(self) -> bytes | None:
        """A reply, if one is there."""

    def close(self) -> None:
        """Let go of the memory."""


class FrameCodec:
    """One operation at a time as frames, for connections."""

    def __init__(self, regions: Sequence[Region], instance: int) -> None:
        self._regions = {region.name: region for region in regions}
        self._instance = instance
        self._operation: Call | None = None
        self._tried: bytes | None = None

    def start(self, instance: int) -> None:
        """Operations belong to ``instance`` from now on."""
        self._instance = instance
        self._operation = None

    def request(self, number: int, operation: Call) -> bytes:
        """The frame for an operation."""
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
        """What a reply that is no ack means to the operation."""
        operation = self._operation
        assert operation is not None
        if reply.answer == REFUSED:
            return NAK
        region = self._regions[operation.region]
        if operation.kind == READ_RANGE:
            return tuple(map(region.value_of, reply.value))
        if operation.kind == READ_REGION:
            covered = [self._regions[name] for name in region.covers] or [region]
            owners = [part for part in covered for _ in range(part.registers)]
            return tuple(part.value_of(data) for part, data in zip(owners, reply.value, strict=True))
        return region.value_of(reply.value)

    def retry(self, number: int, reply: FrameReply) -> bytes | None:
        """A memory compares bytes: if it holds an equal value of other bytes, the swap is asked again with those."""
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
    """One process towards one memory, in one instance after the other; a `rayrdma.transports.connection.Connection`."""

    refused = queue_pairs = 0

    def __init__(self, end: FrameEnd, regions: Sequence[Region], instance: int = 0) -> None:
        self._end = end
        self._codec = FrameCodec(regions, instance)
        self._number = 0  # of the operation under way, if there is one
        self.transport = end.transport

    def start(self, instance: int) -> None:
        """Operations belong to ``instance`` from now on; the answer to an older one is not waited for."""
        if self._number:  # but if it has come, it is not in the way of the next one
            self._end.take()
        self._codec.start(instance)
        self._number = 0

    @property
    def lost(self) -> str | None:
        """Why nothing will ever be answered any more, if that is known."""
        return self._end.lost

    def post(self, operation: Call) -> Pending:
        """Send an operation on its way."""
        self._number = self._end.number()
        self._end.submit(self._codec.request(self._number, operation))
        return PENDING

    def poll(self) -> Any | Pending:
        """The response to the operation under way, or ``PENDING``."""
        while (frame := self._end.take()) is not None:
            reply = decode_reply(frame)
            if reply.number == self._number:  # else it is to an operation of an earlier instance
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
        """Close the channels, for both ends."""
        self._end.close()
