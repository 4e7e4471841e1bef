"""For a process that can not reach a memory by itself: its frames become operations on a connection here.

It is on another machine than a memory in shared memory, or goes over a Ray channel, or has no device while others reach
the memory over verbs. The memory's own processor must not touch the registers while devices do: an atomic operation is
atomic only towards others of the same device. So these frames, too, go through a device, over queue pairs that have the
process's permissions.
"""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from dataclasses import replace
from operator import index
from typing import Any, Protocol

import msgspec

from rayrdma.model.operations import CHANGE_PERMISSION, COMPARE_AND_SWAP, READ_RANGE, WRITE, WRITE_RANGE
from rayrdma.model.outcomes import ACK, NAK
from rayrdma.model.permissions import Permission
from rayrdma.model.regions import ENCODE, UNREADABLE, Region

from .connection import PENDING, Connection
from .direct import Direct
from .frames import ACKED, REFUSED, VALUE, FrameRequest, decode_request

_SPIN = 100
_NAP = 0.0002


def as_bytes(regions: Sequence[Region]) -> list[Region]:
    """The same regions, of whose values nothing is decoded."""
    return [replace(region, of=msgspec.Raw) for region in regions]


class Serves(Protocol):
    """What stands behind whoever carries frames."""

    def apply(self, process: int, frame: bytes) -> bytes | None:
        """Carry out an operation of ``process``; the reply, None after a crash."""


class MemoryService:
    """One memory, for the frames of one process.

    Args:
        connection: the process's, over these regions.
        regions: of the memory, `as_bytes`.
        waits: whether an answer may come later; shared memory gives it at once, or never.
    """

    def __init__(self, connection: Connection, regions: Sequence[Region], waits: bool = False) -> None:
        self._connection = connection
        self._registers = {region.name: region.registers for region in regions}
        self._instance = -1
        self._waits = waits

    def apply(self, process: int, frame: bytes) -> bytes | None:
        """Carry an operation out; the reply, None if the memory has crashed. Nonsense is refused."""
        try:
            request = decode_request(frame)
        except UNREADABLE:
            return ENCODE((0, REFUSED, None))  # no request has the number 0
        if request.instance != self._instance:
            self._instance = request.instance
            self._connection.start(request.instance)
        try:
            response = self.carry_out(request)
        except (LookupError, TypeError, ValueError):
            response = NAK
        if response is PENDING:
            return None
        if request.kind == CHANGE_PERMISSION:
            response = None  # it tells nothing, not even that the instance is over
        if response is ACK:
            return ENCODE((request.number, ACKED, None))
        if response is NAK:
            return ENCODE((request.number, REFUSED, None))
        return ENCODE((request.number, VALUE, _plain(response)))

    def close(self) -> None:
        """Wait for no answer any more."""
        self._waits = False

    def carry_out(self, request: FrameRequest) -> Any:
        """The memory's answer; ``PENDING`` if there will be none. Nonsense is refused, or raises an error."""
        argument, count = request.argument, 1
        if request.kind == WRITE:
            argument = _raw(argument)
        elif request.kind == WRITE_RANGE:
            argument = tuple(map(_raw, argument))
            count = len(argument)
        elif request.kind == READ_RANGE:
            argument = count = index(argument)
        elif request.kind == COMPARE_AND_SWAP:
            expected, new = argument
            argument = (None if expected is None else _raw(expected), _raw(new))
        elif request.kind == CHANGE_PERMISSION:
            argument = Permission(*argument)
        if not 0 <= request.register < request.register + count <= self._registers[request.region]:
            return NAK
        answer = self._connection.post(Direct(request.kind, argument, request.region, request.register))
        polls = 0
        while answer is PENDING and self._connection.lost is None and self._waits:
            polls += 1
            if polls < _SPIN:
                os.sched_yield()
            else:
                time.sleep(_NAP)
            answer = self._connection.poll()
        return answer


def _raw(data: object) -> msgspec.Raw:
    """An encoded value, as regions `as_bytes` take it."""
    if not isinstance(data, bytes):
        raise TypeError("a value is encoded")
    return msgspec.Raw(data)


def _plain(value: Any) -> Any:
    """Values as bytes, as `FrameCodec` expects them."""
    if isinstance(value, tuple):
        return tuple(map(_plain, value))
    return bytes(value) if isinstance(value, msgspec.Raw) else value
