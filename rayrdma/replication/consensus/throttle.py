"""Delays the calls that the state machine wants to receive more slowly, while other clients continue."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Generic, TypeVar

from rayrdma.model.process import Process

T = TypeVar("T")
MAX_SLEEP_MS = 5.0
"""The longest interval between two checks of a delayed request, whose delay may end early."""


class Throttle(Generic[T]):
    """The delayed requests of one server. Each client's requests keep their order, and the clients take turns.

    Args:
        delay_ms: returns how much longer a request has to wait; 0 if it may be handled now.
        handle: handles a client's request after its delay.
    Attributes:
        queues: the delayed requests, by client. `run` must be running while there are any.
    """

    def __init__(self, process: Process, delay_ms: Callable[[T], float], handle: Callable[[int, T], None]) -> None:
        self._process, self._delay_ms, self._handle = process, delay_ms, handle
        self.queues: dict[int, deque[T]] = {}

    def delays(self, client: int, request: T) -> bool:
        """Queue a request if it has to wait, and return whether it has."""
        if client not in self.queues and not self._delay_ms(request):
            return False
        self.queues.setdefault(client, deque()).append(request)
        return True

    async def run(self) -> None:
        """Handle the queued requests as they become due, and return when none is left."""
        while self.queues:
            client = next((each for each, queue in self.queues.items() if not self._delay_ms(queue[0])), None)
            if client is None:
                await self._process.sleep(min(MAX_SLEEP_MS, *(self._delay_ms(q[0]) for q in self.queues.values())))
                continue
            request = (queue := self.queues.pop(client)).popleft()
            if queue:
                self.queues[client] = queue
            self._handle(client, request)
