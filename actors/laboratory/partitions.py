"""Emulate network partitions in a run on Ray by delaying the traffic that crosses them.

The receiver delays a message, and the issuing process delays a memory operation and its response. Partitions therefore
behave the same on every transport and cluster, and need no root privileges.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from heapq import heappop, heappush
from itertools import count
from typing import Any

from rayrdma.laboratory.faults.network import Network
from rayrdma.laboratory.faults.plan import Fault
from rayrdma.transports.connection import PENDING, Call, Connection, Pending
from rayrdma.transports.links import Envelope, Inbox


class LiveNetwork(Network):
    """The planned partitions, timed by this host's clock from the start of the first round."""

    def __init__(self, faults: Iterable[Fault]) -> None:
        super().__init__(faults)
        self._began: float | None = None

    def begin(self) -> None:
        """Start the clock at the first round. Later calls do nothing."""
        if self._began is None:
            self._began = time.monotonic()

    @property
    def elapsed_s(self) -> float:
        """The seconds since the first round started, or 0 before that."""
        return 0.0 if self._began is None else time.monotonic() - self._began

    def arrival_time(self, one: str, other: str) -> float:
        """Return the monotonic time at which traffic sent now from ``one`` reaches ``other``.

        Return 0 if no partition delays that traffic.
        """
        late = 0.0 if self._began is None else self.extra_latency(one, other, self.elapsed_s)
        return time.monotonic() + late if late else 0.0


class PartitionedConnection:
    """A connection to a memory that holds back operations and responses while a partition cuts the memory off."""

    def __init__(self, connection: Connection, network: LiveNetwork, process: int, memory: int) -> None:
        self._connection, self._network = connection, network
        self._process, self._memory = f"p{process}", f"m{memory}"
        self._operation: Call | None = None  # an operation that a partition is holding back
        self._response: Any | Pending = PENDING  # a response that a partition is holding back
        self._due = 0.0
        self.transport = connection.transport

    @property
    def lost(self) -> str | None:
        """The reason why the connection is permanently lost, or None if it is not known to be lost."""
        return self._connection.lost

    @property
    def refused(self) -> int:
        """The number of operations that an RDMA device has rejected so far."""
        return self._connection.refused

    @property
    def queue_pairs(self) -> int:
        """The number of RDMA queue pairs that the connection holds."""
        return self._connection.queue_pairs

    def start(self, instance: int) -> None:
        """Switch to ``instance``, and drop any operation or response that is being held back."""
        self._operation, self._response = None, PENDING
        self._connection.start(instance)

    def post(self, operation: Call) -> Any | Pending:
        """Issue an operation. Return its response, or `PENDING` if the response is not available yet."""
        if due := self._network.arrival_time(self._process, self._memory):
            self._operation, self._due = operation, due
            return PENDING
        return self._delay_response(self._connection.post(operation))

    def poll(self) -> Any | Pending:
        """Return the response to the outstanding operation, or `PENDING` if it is not available yet."""
        if self._operation is None and self._response is PENDING:
            return self._delay_response(self._connection.poll())
        if time.monotonic() < self._due:
            return PENDING
        if self._operation is not None:
            operation, self._operation = self._operation, None
            return self._delay_response(self._connection.post(operation))
        response, self._response = self._response, PENDING
        return response

    def _delay_response(self, answer: Any | Pending) -> Any | Pending:
        if answer is PENDING or not (due := self._network.arrival_time(self._memory, self._process)):
            return answer
        self._response, self._due = answer, due
        return PENDING

    def close(self) -> None:
        """Close the underlying connection."""
        self._connection.close()


class PartitionedInbox(Inbox):
    """An inbox that holds back messages that cross a partition until the partition ends."""

    def __init__(self, endpoint: str, n: int, key: str, network: LiveNetwork, process: int) -> None:
        super().__init__(endpoint, n, key)
        self._network, self._me = network, f"p{process}"
        self._held: list[tuple[float, int, Envelope]] = []
        self._number = count()

    def start(self, instance: int) -> None:
        """Switch to the messages of ``instance``, and drop those that are being held back."""
        super().start(instance)
        self._held.clear()

    def receive(self) -> Envelope | None:
        """Return the next message of the current instance that is not held back, or None if there is none."""
        while (envelope := super().receive()) is not None:
            due = self._network.arrival_time(f"p{envelope.sender}", self._me)
            if not due:
                return envelope
            heappush(self._held, (due, next(self._number), envelope))
        if self._held and self._held[0][0] <= time.monotonic():
            return heappop(self._held)[2]
        return None
