"""A process's connection to a memory on the same host: every operation completes within the call."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from rayrdma.model.operations import CHANGE_PERMISSION, READ, READ_RANGE, READ_REGION, WRITE, WRITE_RANGE
from rayrdma.model.outcomes import NAK
from rayrdma.model.regions import Region
from rayrdma.transports.connection import PENDING, Call, Pending

from .endpoint import Endpoint
from .files import FileEndpoint
from .segment import Segment


class ShmConnection:
    """A `rayrdma.transports.connection.Connection` from one process to one segment, reused across protocol runs.

    A segment is the shared-memory file that holds one memory. The connection is never lost. An operation either
    completes at once, or stays pending forever because the memory has crashed.
    """

    transport = "shm"
    lost: str | None = None
    refused = queue_pairs = 0

    def __init__(self, segment: Segment, regions: Sequence[Region], process: int, instance: int) -> None:
        self._endpoints = {
            region.name: (FileEndpoint if region.short_bytes else Endpoint)(segment, region, process, instance)
            for region in regions
            if not region.covers
        }
        self._views = {region.name: region for region in regions if region.covers}

    def start(self, instance: int) -> None:
        """Tag all further operations with ``instance``, the number of the protocol run that they belong to."""
        for endpoint in self._endpoints.values():
            endpoint.start(instance)

    def post(self, operation: Call) -> Any | Pending:
        """Execute an operation. Return its response, or ``PENDING`` if the memory has crashed."""
        if operation.region in self._views:
            return self._read_view(operation)
        endpoint = self._endpoints[operation.region]
        region = endpoint.region
        kind = operation.kind
        if isinstance(endpoint, FileEndpoint) and kind in (WRITE, WRITE_RANGE):
            values = operation.argument if kind == WRITE_RANGE else (operation.argument,)
            return endpoint.write_values(operation.register, values)
        if kind == WRITE:
            return endpoint.write(operation.register, region.encode(operation.argument))
        if kind == READ:
            return region.value_of(endpoint.read(operation.register))
        if kind in (READ_REGION, READ_RANGE):
            whole = kind == READ_REGION
            answers = endpoint.read_region() if whole else endpoint.read_range(operation.register, operation.argument)
            if not isinstance(answers, list):
                return answers
            return region.values_of(answers)
        if kind == WRITE_RANGE:
            return endpoint.write_range(operation.register, [region.encode(value) for value in operation.argument])
        if kind == CHANGE_PERMISSION:
            return endpoint.change_permission(operation.argument)
        return self._compare_and_swap(endpoint, operation)

    def _read_view(self, operation: Call) -> Any | Pending:
        """Execute an operation on a view, which is a region that covers other regions.

        A view supports only reading all of it, and only by a process that may read every covered region.
        """
        region = self._views[operation.region]
        region.check_register(operation.register)
        values: list[Any] = []
        for name in region.covers:
            endpoint = self._endpoints[name]
            answers = endpoint.read_region()
            # NAK or PENDING. Return it, except that a permission change never reveals a NAK.
            if not isinstance(answers, list):
                if answers is PENDING or operation.kind != CHANGE_PERMISSION:
                    return answers
                continue
            values += (endpoint.region.value_of(answer) for answer in answers)
        if operation.kind == CHANGE_PERMISSION:
            return None
        return tuple(values) if operation.kind == READ_REGION else NAK

    def _compare_and_swap(self, endpoint: Endpoint, operation: Call) -> Any | Pending:
        """Compare-and-swap by value.

        The memory compares bytes, so retry if the register holds an equal value in another encoding.
        """
        region = endpoint.region
        expected, new = operation.argument
        data = region.encode(new)
        tried = None if expected is None else region.encode(expected)
        while True:
            held = endpoint.compare_and_swap(operation.register, tried, data)
            value = region.value_of(held)
            if not isinstance(held, bytes) or held == tried or value != expected:
                return value
            tried = held

    def poll(self) -> Pending:
        """Return ``PENDING``: an operation is in flight only if the memory has crashed, and then it never completes."""
        return PENDING

    def close(self) -> None:
        """Drop this connection's references to the mapping."""
        self._endpoints.clear()
