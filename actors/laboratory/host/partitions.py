"""Emulate network partitions in a run on Ray by delaying the traffic that crosses them.

The receiver delays a message, and the issuing process delays a memory operation and its response. Partitions therefore
behave the same on every transport and cluster, and need no root privileges.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from typing import Any

from rayrdma.laboratory.faults.network import Network
from rayrdma.laboratory.faults.plan import Fault
from rayrdma.transports.connection import PENDING, Call, Connection, Pending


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
        """The seconds since the first round started, or -1 before that."""
        return -1.0 if self._began is None else time.monotonic() - self._began

    def arrival_time(self, one: str, other: str) -> float:
        """Return the monotonic time at which traffic sent now from ``one`` reaches ``other``.

        Return 0 if no partition delays that traffic.
        """
        late = 0.0 if self._began is None else self.extra_latency(one, other, self.elapsed_s)
        return time.monotonic() + late if late else 0.0


class PartitionedConnection:
    """A connection to a memory that holds back operations and responses while a partition cuts the memory off.

    It calls ``wake_at`` with the monotonic time at which it must be polled again.
    """

    def __init__(
        self, connection: Connection, network: LiveNetwork, process: int, memory: int, wake_at: Callable[[float], None]
    ) -> None:
        self._wake_at = wake_at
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
            self._wake_at(due)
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
        self._wake_at(due)
        return PENDING

    def close(self) -> None:
        """Close the underlying connection."""
        self._connection.close()
