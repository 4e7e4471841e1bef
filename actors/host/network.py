"""Emulates the planned partitions and the cost of links in a run on Ray, by holding traffic back.

The receiver's host holds a message, and the issuer's host holds a memory operation and its response. The network
therefore behaves the same on every transport and cluster, and needs no root privileges. The time that the real
transport takes counts towards a link's latency, so traffic arrives at its modelled time or as soon after as it can.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from typing import Any

from rayrdma.laboratory.faults.network import Network
from rayrdma.laboratory.faults.plan import Fault
from rayrdma.laboratory.link_model import LinkModel
from rayrdma.laboratory.links import Links
from rayrdma.model.operations import LOCAL_STEP_KINDS, READ_KINDS
from rayrdma.system.process.live_process import SECONDS_PER_MS
from rayrdma.transports.connection import PENDING, Call, Connection, Pending


class LiveNetwork(Network):
    """The network as one host sees it. Partitions count from the start of the first round, and links from each round's.

    Attributes:
        model: the state of the links in the current round, or None if the run has none.
        round_began: the monotonic time at which the current round began.
    """

    def __init__(self, faults: Iterable[Fault], links: Links | None = None) -> None:
        super().__init__(faults)
        self.links = links
        self.model: LinkModel | None = None
        self.round_began = 0.0
        self._began: float | None = None

    def begin(self, at: float | None = None) -> None:
        """Start the clock of the partitions, now or at a monotonic time. Later calls do nothing."""
        if self._began is None:
            self._began = time.monotonic() if at is None else at

    def reset_links(self, seed: str) -> None:
        """Make the links idle, for a new round."""
        self.round_began = time.monotonic()
        self.model = None if self.links is None else LinkModel(self.links, seed)

    @property
    def elapsed_s(self) -> float:
        """The seconds since the first round started, or -1 before that."""
        return -1.0 if self._began is None else time.monotonic() - self._began

    def to_round_time(self, monotonic: float) -> float:
        """Convert a monotonic time to milliseconds since the start of the round, which all hosts agree on."""
        return (monotonic - self.round_began) / SECONDS_PER_MS

    def to_monotonic(self, round_time: float) -> float:
        """Convert milliseconds since the start of the round to a monotonic time."""
        return self.round_began + round_time * SECONDS_PER_MS

    def partition_delay_s(self, one: str, other: str) -> float:
        """Return the seconds by which the partitions delay traffic that ``one`` sends to ``other`` now."""
        return self.extra_latency(one, other, self.elapsed_s) if self.partitions else 0.0


class DelayedConnection:
    """A connection to a memory that holds operations and responses back until the network has carried them.

    Args:
        wake_at: called with the monotonic time at which the connection must be polled again.
        is_own: whether the process takes local steps on this memory, which cross no link.
    """

    def __init__(
        self,
        connection: Connection,
        network: LiveNetwork,
        process: int,
        memory: int,
        wake_at: Callable[[float], None],
        is_own: bool = False,
    ) -> None:
        self._wake_at = wake_at
        self._connection, self._network = connection, network
        self._process, self._memory = process, memory
        self._names = f"p{process}", f"m{memory}"
        self._is_own = is_own
        self._model: LinkModel | None = None  # None if the operation in flight crosses no modelled link
        self._operation: Call | None = None  # an operation that has not reached the memory
        self._response: Any | Pending = PENDING  # a response that has not reached the process
        self._due = 0.0  # the time at which either arrives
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
        network = self._network
        self._model = None if self._is_own and operation.kind in LOCAL_STEP_KINDS else network.model
        self._operation, self._due = operation, time.monotonic()
        if self._model is not None:
            size = 0 if operation.kind in READ_KINDS else self._model.payload_size(operation.argument)
            now = network.to_round_time(self._due)
            self._due = network.to_monotonic(self._model.request(self._process, self._memory, size, now))
        self._due += network.partition_delay_s(*self._names)
        if self._due <= time.monotonic():
            return self.poll()
        self._wake_at(self._due)
        return PENDING

    def release(self) -> bool:
        """Hand the operation to the memory if it has arrived there. Return whether it is still on its way."""
        if self._operation is not None and self._due <= time.monotonic():
            operation, self._operation = self._operation, None
            self._hold(self._connection.post(operation))
        return self._operation is not None

    def poll(self) -> Any | Pending:
        """Return the response to the outstanding operation, or `PENDING` if it is not available yet."""
        if self._operation is not None:
            self.release()
        elif self._response is PENDING:
            self._hold(self._connection.poll())
        if self._response is PENDING or time.monotonic() < self._due:
            return PENDING
        response, self._response = self._response, PENDING
        return response

    def _hold(self, response: Any | Pending) -> None:
        """Start the way back of what the memory has responded."""
        if response is PENDING:
            return
        network, now = self._network, time.monotonic()
        if self._model is None:
            self._due = now
        else:
            # It leaves at the operation's modelled arrival, so that the real round trip is not added to the model's.
            size, left = self._model.payload_size(response), network.to_round_time(self._due)
            self._due = network.to_monotonic(self._model.response(self._process, self._memory, size, left))
        if delay := network.partition_delay_s(*reversed(self._names)):
            self._due = max(self._due, now) + delay
        self._response = response
        if self._due > now:
            self._wake_at(self._due)

    def close(self) -> None:
        """Close the underlying connection."""
        self._connection.close()
