"""The links of live processes under partitions: whatever crosses one is held back by the one who receives or asks.

So it is the same on every transport and every cluster, and nobody has to be root.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from heapq import heappop, heappush
from itertools import count
from typing import Any

from rayrdma.faults.network import Network
from rayrdma.faults.plan import Fault
from rayrdma.transports.connection import PENDING, Call, Connection, Pending
from rayrdma.transports.links import Envelope, Inbox


class LiveNetwork(Network):
    """Partitions by the clock of this machine; they count from the first round."""

    def __init__(self, faults: Iterable[Fault]) -> None:
        super().__init__(faults)
        self._began: float | None = None

    def begin(self) -> None:
        """The first round begins, if none has."""
        if self._began is None:
            self._began = time.monotonic()

    @property
    def passed(self) -> float:
        """Seconds since the first round began."""
        return 0.0 if self._began is None else time.monotonic() - self._began

    def due(self, one: str, other: str) -> float:
        """When it arrives, by the monotonic clock, what leaves now; 0: at once."""
        late = 0.0 if self._began is None else self.late(one, other, self.passed)
        return time.monotonic() + late if late else 0.0


class CutConnection:
    """A connection that partitions cut; an operation then waits for their end, and so does an answer."""

    def __init__(self, connection: Connection, network: LiveNetwork, process: int, memory: int) -> None:
        self._connection, self._network = connection, network
        self._process, self._memory = f"p{process}", f"m{memory}"
        self._operation: Call | None = None  # that has not left
        self._answer: Any | Pending = PENDING  # that has not come
        self._due = 0.0
        self.transport = connection.transport

    @property
    def lost(self) -> str | None:
        """Why nothing will ever be answered any more, if that is known."""
        return self._connection.lost

    @property
    def refused(self) -> int:
        """How many operations a device refused so far."""
        return self._connection.refused

    @property
    def queue_pairs(self) -> int:
        """How many it has on a device."""
        return self._connection.queue_pairs

    def start(self, instance: int) -> None:
        """Operations belong to ``instance`` from now on."""
        self._operation, self._answer = None, PENDING
        self._connection.start(instance)

    def post(self, operation: Call) -> Any | Pending:
        """Issue an operation."""
        if due := self._network.due(self._process, self._memory):
            self._operation, self._due = operation, due
            return PENDING
        return self._take(self._connection.post(operation))

    def poll(self) -> Any | Pending:
        """The response, if it has come."""
        if self._operation is None and self._answer is PENDING:
            return self._take(self._connection.poll())
        if time.monotonic() < self._due:
            return PENDING
        if self._operation is not None:
            operation, self._operation = self._operation, None
            return self._take(self._connection.post(operation))
        answer, self._answer = self._answer, PENDING
        return answer

    def _take(self, answer: Any | Pending) -> Any | Pending:
        if answer is PENDING or not (due := self._network.due(self._memory, self._process)):
            return answer
        self._answer, self._due = answer, due
        return PENDING

    def close(self) -> None:
        """Give back what the connection holds."""
        self._connection.close()


class CutInbox(Inbox):
    """An inbox to which some messages come later."""

    def __init__(self, endpoint: str, n: int, key: str, network: LiveNetwork, process: int) -> None:
        super().__init__(endpoint, n, key)
        self._network, self._me = network, f"p{process}"
        self._held: list[tuple[float, int, Envelope]] = []
        self._number = count()

    def start(self, instance: int) -> None:
        """From now on receive the messages of ``instance``."""
        super().start(instance)
        self._held.clear()

    def receive(self) -> Envelope | None:
        """The next message of this instance that has come."""
        while (envelope := super().receive()) is not None:
            due = self._network.due(f"p{envelope.sender}", self._me)
            if not due:
                return envelope
            heappush(self._held, (due, next(self._number), envelope))
        if self._held and self._held[0][0] <= time.monotonic():
            return heappop(self._held)[2]
        return None
