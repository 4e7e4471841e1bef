"""A proxy that executes a process's request frames on a local connection to a memory.

A process needs the proxy if it cannot access the memory directly: it is on another node than a shared-memory segment,
it uses Ray's calls, or it has no RDMA device while other processes use verbs. In the last case, the CPU of the
memory's host must not touch the registers while devices do, because an RDMA atomic is atomic only with respect to other
operations of the same device. The proxied operations therefore go through a device too, over queue pairs that have the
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
from rayrdma.model.regions import ENCODE, MALFORMED_DATA_ERRORS, Region

from .connection import PENDING, Connection
from .direct import Direct
from .wire_format import ACKED, REFUSED, VALUE, FrameRequest, decode_numbered, decode_request

_MAX_SPIN_POLLS = 100
_POLL_INTERVAL_S = 0.0002


def as_bytes(regions: Sequence[Region]) -> list[Region]:
    """Return copies of the regions whose values stay encoded as raw bytes."""
    return [replace(region, of=msgspec.Raw) for region in regions]


class FrameHandler(Protocol):
    """The server side of a frame-based transport, which executes requests on a memory."""

    def apply(self, process: int, frame: bytes) -> bytes | None:
        """Execute a request of ``process``. Return the reply frame, or None if the memory has crashed."""


class OperationSequence:
    """The sequence of one process's operations on one memory. Each executes at most once, even if it is resent."""

    def __init__(self, memory: FrameHandler, process: int) -> None:
        self._memory, self._process = memory, process
        self._last = 0
        self._reply: bytes | None = None

    def apply(self, frame: bytes) -> bytes | None:
        """Execute a new request and return its reply.

        For a duplicate of the latest request, return the cached reply. For an older request, return None.
        """
        number = decode_numbered(frame).number
        if number > self._last:
            self._last, self._reply = number, self._memory.apply(self._process, frame)
        return self._reply if number == self._last else None


class MemoryService:
    """An executor of one process's request frames on one memory.

    Args:
        connection: a local connection to the memory, with that process's permissions.
        regions: the memory's regions, converted by `as_bytes`.
        waits: whether to poll for a response that is still pending. Shared memory responds at once or never, so it
            needs no polling.
    """

    def __init__(self, connection: Connection, regions: Sequence[Region], waits: bool = False) -> None:
        self._connection = connection
        self._registers = {region.name: region.registers for region in regions}
        self._instance = -1
        self._waits = waits

    def apply(self, process: int, frame: bytes) -> bytes | None:
        """Execute a request. Return the reply, or None if the memory has crashed. A malformed request gets a NAK."""
        try:
            request = decode_request(frame)
        except MALFORMED_DATA_ERRORS:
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
            # Never reveal whether a permission change was applied, even if its protocol instance is over.
            response = None
        if response is ACK:
            return ENCODE((request.number, ACKED, None))
        if response is NAK:
            return ENCODE((request.number, REFUSED, None))
        return ENCODE((request.number, VALUE, _plain(response)))

    def close(self) -> None:
        """Stop waiting for pending responses, so that a call of `apply` in another thread returns."""
        self._waits = False

    def carry_out(self, request: FrameRequest) -> Any:
        """Execute a decoded request. Return the memory's response, or ``PENDING`` if there will never be one.

        A request for registers outside the region gets NAK. Other malformed requests raise LookupError, TypeError or
        ValueError.
        """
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
            if polls < _MAX_SPIN_POLLS:
                os.sched_yield()
            else:
                time.sleep(_POLL_INTERVAL_S)
            answer = self._connection.poll()
        return answer


def _raw(data: object) -> msgspec.Raw:
    """Wrap an encoded value for a region that was converted by `as_bytes`. Raise TypeError if it is not bytes."""
    if not isinstance(data, bytes):
        raise TypeError("a register value must be encoded as bytes")
    return msgspec.Raw(data)


def _plain(value: Any) -> Any:
    """Convert a raw value, or a tuple of them, to the plain bytes that `FrameCodec` expects in a reply."""
    if isinstance(value, tuple):
        return tuple(map(_plain, value))
    return bytes(value) if isinstance(value, msgspec.Raw) else value
