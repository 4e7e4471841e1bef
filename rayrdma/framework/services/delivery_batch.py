"""Runs the deliveries to one log side by side, so that their commands share round trips and writes to storage.

A batch works in rounds. Each round admits waiting deliveries, and then sends all `Collect` commands together, the
`Receive` commands of each method together, and all `Forget` commands together. Every command has its own result, so a
delivery that fails does not affect the others. The logs see the same commands as if each route were served alone.

Threads and locks: a batch belongs to the worker of its lane, and takes no lock.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Any

from ray.exceptions import GetTimeoutError

from rayrdma.framework.core.state_machine.outbox_records import Collect, FallDue, Forget, Receive
from rayrdma.framework.replica.message_calls import Undelivered
from rayrdma.framework.services.delivery import Delivery
from rayrdma.framework.services.destinations import Request, send_together
from rayrdma.system.steady_clock import monotonic

MAX_BATCH_ROUTES = 128
"""The maximum number of deliveries in a batch, and so of the commands for which a log's other callers may wait."""
RECEIVE_TARGET_S = 0.02
"""If a log executes a request's messages within this time, the next request may have twice as many; otherwise half.

The target is short because the log's other callers wait meanwhile.
"""


class DeliveryBatch:
    """The deliveries that the worker of one lane is running.

    Args:
        admit: removes at most the given number of deliveries from the lane, and returns them.
        on_ended: takes the deliveries that have ended in a round, successfully or not.
    """

    def __init__(self, admit: Callable[[int], list[Delivery]], on_ended: Callable[[Sequence[Delivery]], None]) -> None:
        self._admit, self._on_ended = admit, on_ended
        self._running: list[Delivery] = []
        self._message_limits: dict[str, int] = {}  # the number of messages in the next request, by method
        # The shortest duration of a request without user code, which may include a write to a bucket. `Collect`
        # stands for the senders' log, and `Forget` for the receivers'.
        self._overhead_s: dict[type, float] = {}

    def run(self) -> None:
        """Run rounds until no delivery is running and none is admitted."""
        try:
            while self._start_more():
                self._send_bookkeeping(Collect)
                self._send_messages()
                self._send_bookkeeping(Forget)
                ended = [each for each in self._running if each.request is None]
                self._running = [each for each in self._running if each.request is not None]
                self._on_ended(ended)
        except (Exception, SystemExit) as error:
            for delivery in self._running:
                delivery.fail(error)
            self._on_ended(self._running)

    def _start_more(self) -> bool:
        """Start as many waiting deliveries as fit, and return whether the batch has any."""
        admitted = self._admit(MAX_BATCH_ROUTES - len(self._running))
        self._running += admitted
        for delivery in admitted:
            delivery.advance()
        return bool(self._running)

    def _pending(self, kind: type) -> list[tuple[Delivery, Request]]:
        """Return the deliveries whose next command has this type, with their requests."""
        return [(each, each.request) for each in self._running if each.request and type(each.request.command) is kind]

    def _send(self, requests: Sequence[Request], overhead_of: type | None = None) -> tuple[list[Any], float]:
        """Send requests together, and return their outcomes and the duration in seconds."""
        started_at = monotonic()
        outcomes = send_together(requests, has_backlog=len(self._running) > 1)
        took_s = monotonic() - started_at
        if overhead_of is not None and not isinstance(outcomes[0], Exception):
            self._overhead_s[overhead_of] = min(took_s, self._overhead_s.get(overhead_of, math.inf))
        return outcomes, took_s

    def _send_bookkeeping(self, kind: type) -> None:
        """Send the pending commands of a type that runs no user code."""
        if pending := self._pending(kind):
            outcomes, _ = self._send([request for _, request in pending], overhead_of=kind)
            for (delivery, _), outcome in zip(pending, outcomes, strict=True):
                delivery.advance(outcome)

    def _send_messages(self) -> None:
        """Send one request for each method that has messages pending. Messages beyond its limit wait for a round."""
        pending, counts = self._pending(Receive), dict[str, int]()
        groups: dict[str, list[tuple[Delivery, Request]]] = {}
        for delivery, request in pending:
            assert isinstance(request.command, Receive)
            count = counts.get(request.method, 0) + len(request.command.messages)
            if request.method not in counts or count <= self._message_limits.get(request.method, 1):
                counts[request.method] = count
                groups.setdefault(request.method, []).append((delivery, request))
        for method, group in groups.items():
            if (timeout := self._send_group(method, group, counts[method])) is not None:
                # The log is down. Release the unsent messages, so that they can be cancelled, and retry with backoff.
                for delivery, _ in self._pending(Receive):
                    delivery.advance(Undelivered(str(timeout)))
                return self._send_bookkeeping(Collect)
        served = {delivery for group in groups.values() for delivery, _ in group}
        self._running.sort(key=served.__contains__)  # the deliveries that had to wait go first in the next round

    def _send_group(self, method: str, group: list[tuple[Delivery, Request]], count: int) -> GetTimeoutError | None:
        """Send ``count`` messages for one method, and adapt that method's limit. Return the error if that times out."""
        outcomes, took_s = self._send([request for _, request in group])
        timeout = outcomes[-1] if isinstance(outcomes[-1], GetTimeoutError) else None
        if not (self._is_quick(took_s) or timeout or Forget in self._overhead_s) and len(self._running) > 1:
            # Either the method is slow or the receivers' storage is. Time a harmless command to find out which.
            self._send([Request(group[0][1].destination, FallDue())], overhead_of=Forget)
        was_quick, limit = self._is_quick(took_s), self._message_limits.get(method, 1)
        self._message_limits[method] = max(2 * count, limit) if was_quick else max(1, count // 2)
        for (delivery, _), outcome in zip(group, outcomes, strict=True):
            delivery.advance(outcome, was_quick)
        return timeout

    def _is_quick(self, took_s: float) -> bool:
        return took_s < max(RECEIVE_TARGET_S, 2 * max(self._overhead_s.values(), default=0.0))
