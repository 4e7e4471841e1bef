"""A process's connection to a memory over verbs."""

from __future__ import annotations

import time
from collections.abc import Generator, Sequence
from typing import Any

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.operations import CHANGE_PERMISSION, READ, READ_RANGE, READ_REGION, WRITE, WRITE_RANGE
from rayrdma.model.outcomes import NAK
from rayrdma.model.regions import Region
from rayrdma.transports.connection import PENDING, Call, Pending

from .committed import CommittedOperations
from .exchange import Steps, VerbsExchange
from .handshake import ChangeAccess, Learn
from .in_place import InPlaceOperations
from .layout import InPlace, Spilled
from .lines import Port, Side
from .spilled import SpilledOperations

Operations = InPlaceOperations | CommittedOperations | SpilledOperations


class VerbsConnection(VerbsExchange):
    """A `rayrdma.transports.connection.Connection` from one process to one memory, reused across instances.

    Args:
        port: the process's completion queue and protection domain on its device.
        endpoint: the address of the memory's agent.
        secret: identifies the process to the agent.
        n: the number of processes that the memory was created for.
        number: the number after which the requests to the agent are numbered; None for a random one.
    """

    transport = "verbs"

    def __init__(
        self,
        port: Port,
        endpoint: str,
        secret: str,
        regions: Sequence[Region],
        process: int,
        n: int,
        instance: int = 0,
        number: int | None = None,
    ) -> None:
        sides = [Side(region, n) for region in regions if not region.covers]
        super().__init__(port, endpoint, secret, sides, instance, number)
        self._process = process
        self._views = {region.name: region for region in regions if region.covers}
        self._operations = {side.region.name: self._operations_for(side) for side in sides}

    def _operations_for(self, side: Side) -> Operations:
        if isinstance(side.layout, Spilled):
            return SpilledOperations(self, side, side.layout)
        if isinstance(side.layout, InPlace):
            return InPlaceOperations(self, side, side.layout)
        return CommittedOperations(self, side, side.layout, self._process)

    def open(self, seconds: float) -> None:
        """Connect the queue pairs for reading and for every region that the process may ever write.

        Raises:
            EnvironmentProblem: the memory's agent rejected the request, or did not respond within ``seconds``.
        """
        deadline = time.monotonic() + seconds
        answer = self.begin(self._open())
        while answer is PENDING and self.lost is None:
            if time.monotonic() > deadline:
                raise EnvironmentProblem(
                    f"the agent of a memory did not answer within {seconds:g} s; is its port open?"
                )
            answer = self.poll()
        if self.lost is not None:
            raise EnvironmentProblem(self.lost)

    def _open(self) -> Steps:
        for line in self._lines:
            if line.region is None or self._sides[line.region].may_ever_write(self._process):
                yield from self.connect(line)

    def operations(self, region: str) -> Operations:
        """Return the object that operates on a region's registers. The region must not be a view of other regions."""
        return self._operations[region]

    def start(self, instance: int) -> None:
        """Switch to another protocol run, numbered ``instance``, and start fetching its RDMA keys.

        The keys come from the agent, the thread that controls access to the memory. If the caller polls until they have
        arrived, later operations need no round trip to the agent.
        """
        self.abandon(instance)
        self.begin(self._prepare())

    def _prepare(self) -> Steps:
        """Fetch the keys, and reconnect the queue pairs that need it. A new operation may interrupt this."""
        yield from self.ask(Learn())
        for line in self._lines:
            if line.broken and line.pair is not None:
                yield from self.connect(line)

    def post(self, operation: Call) -> Any | Pending:
        """Issue an operation. Return its response, or ``PENDING`` while it is in flight."""
        kind, register = operation.kind, operation.register
        operations = self._operations.get(operation.region)
        if operations is None:
            return self.begin(self._read_view(self._views[operation.region], kind))
        region = self._sides[operation.region].region
        region.check_register(register)
        if kind == WRITE:
            return operations.write(register, region.encode(operation.argument))
        if kind == READ:
            return operations.read(register)
        if kind == READ_REGION:
            return self.begin(self._read_range(operations, region, 0, region.registers))
        if kind == READ_RANGE:
            region.check_register(register + operation.argument - 1)
            return self.begin(self._read_range(operations, region, register, operation.argument))
        if kind == WRITE_RANGE:
            region.check_register(register + len(operation.argument) - 1)
            return self.begin(operations.write_range(register, [region.encode(value) for value in operation.argument]))
        if kind == CHANGE_PERMISSION:
            return self.begin(self._change(operation))
        return operations.compare_and_swap(register, *operation.argument)

    def _read_range(self, operations: Operations, region: Region, first: int, count: int) -> Steps:
        values = yield from operations.read_range(first, count)
        return tuple(map(region.value_of, values)) if isinstance(values, list) else values

    def _read_view(self, view: Region, kind: int) -> Steps:
        """Execute an operation on a view, which is a region that covers other regions.

        A view supports only reading all of it, and only by a process that may read every covered region.
        """
        if kind != READ_REGION:
            # Wait for the agent first, so that a crashed memory gives no response, not even a NAK.
            yield from self.ask(Learn())
            return None if kind == CHANGE_PERMISSION else NAK
        values: list[Any] = []
        for name in view.covers:
            region = self._sides[name].region
            found = yield from self._read_range(self._operations[name], region, 0, region.registers)
            if found is NAK:
                return NAK
            values += found
        return tuple(values)

    def _change(self, operation: Call) -> Generator[None, Any, None]:
        new = operation.argument
        if isinstance(operations := self._operations[operation.region], SpilledOperations):
            operations.forget_heap()
        yield from self.ask(ChangeAccess(operation.region, sorted(new.read), sorted(new.write), sorted(new.readwrite)))
        # A new grant may need a new connection. Make it now, so that the writes that follow need no agent.
        side = self._sides[operation.region]
        if side.keys.write and side.line.broken:
            yield from self.connect(side.line)
