"""When the legs of a simulated run arrive, if they do not all take one delay.

A *leg* is one trip: a message, a request to a memory, or the memory's response.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, cast

from rayrdma.laboratory.link_model import LinkModel
from rayrdma.model.operations import READ_KINDS, Operation
from rayrdma.model.regions import Record
from rayrdma.model.trace import Lost

from .process import Engine
from .schedule import LOST, Constant, Schedule
from .world import DELIVERY

Sent = tuple[int, int, Record, int]


class ScheduledLegs:
    """Legs whose delays the schedule chooses. The methods that return a number return the `base` of the arrival.

    They repeat the common cases of `Engine.elapsed` and `Engine.span`, whose calls would slow a search down.
    """

    def __init__(self, kernel: Engine, schedule: Schedule) -> None:
        self._kernel, self._start, self._unit = kernel, kernel.base, kernel.span(1)
        self._delay, self._response_delay = schedule.delay, schedule.answer
        self.on_arrival: Callable[[Sent], None] = kernel.on_delivery

    def send(self, sent: Sent, size: int) -> None:
        """Schedule the arrival of a message, unless it is lost."""
        kernel = self._kernel
        if (delay := self._delay(sent[0], -1 - sent[1], (kernel.base - self._start) / self._unit)) != LOST:
            due = kernel.base + (delay * self._unit if type(delay) is int else kernel.span(delay))
            kernel.push((due + DELIVERY, kernel.sequence, kernel.on_delivery, sent))

    def request(self, operation: Operation, has_head_start: bool) -> int:
        """Return when an operation takes effect. With a head start, its usual trip has already happened."""
        kernel = self._kernel
        delay = self._delay(operation.process.id, operation.memory, (kernel.base - self._start) / self._unit)
        delay -= has_head_start
        return kernel.base + (delay * self._unit if type(delay) is int else kernel.span(delay))

    def response(self, operation: Operation, response: Any) -> int:
        """Return when the response to an operation arrives."""
        kernel = self._kernel
        delay = self._response_delay(operation.process.id, operation.memory, (kernel.base - self._start) / self._unit)
        return kernel.base + (delay * self._unit if type(delay) is int else kernel.span(delay))


class LinkedLegs(ScheduledLegs):
    """Legs that take the time of their links. Whatever the schedule chooses beyond one delay comes on top.

    Attributes:
        longest_trip: the longest time of a leg that waits in no queue, without its transfer.
    """

    def __init__(self, kernel: Engine, schedule: Schedule, model: LinkModel) -> None:
        super().__init__(kernel, schedule)
        self._model = model
        self._resolution = float(kernel.resolution)  # a product of two floats is faster
        self._is_constant = type(schedule) is Constant  # saves a call for each leg
        self.longest_trip = model.largest_latency + 2 * cast("float", model.links.cpu)
        if model.links.cpu:
            self.on_arrival = self._arrival

    def send(self, sent: Sent, size: int) -> None:
        kernel = self._kernel
        sender, to, message, _ = sent
        if self._is_constant:
            arrival = self._model.send(sender, to, size, kernel.base / self._unit, 0.0)
        elif (delay := self._delay(sender, -1 - to, kernel.elapsed())) != LOST:
            arrival = self._model.send(sender, to, size, kernel.base / self._unit, delay - 1)
        else:
            arrival = None
        if arrival is not None:
            key = 4 * round(arrival * self._resolution) + DELIVERY
            kernel.push((key, kernel.sequence, self.on_arrival, sent))
        elif kernel.trace is not None:
            kernel.trace.append(Lost(kernel.now, sender, to, message))

    def _arrival(self, sent: Sent) -> None:
        """Queue a message for its receiver's CPU."""
        kernel = self._kernel
        if kernel.processes[sent[1]].is_down:
            kernel.on_delivery(sent)
        elif (handled := self._model.receive(sent[1], kernel.base / self._unit)) is not None:
            kernel.sequence += 1
            kernel.push((4 * round(handled * self._resolution) + DELIVERY, kernel.sequence, kernel.on_delivery, sent))
        elif kernel.trace is not None:
            kernel.trace.append(Lost(kernel.now, *sent[:3]))

    def request(self, operation: Operation, has_head_start: bool) -> int:
        scheduled = self._kernel.base if self._is_constant else super().request(operation, True)
        if has_head_start:
            return scheduled
        size = 0 if operation.kind in READ_KINDS else self._model.payload_size(operation.argument)
        arrival = self._model.request(operation.process.id, operation.memory, size, self._kernel.base / self._unit)
        return self._kernel.span(arrival) + scheduled - self._kernel.base

    def response(self, operation: Operation, response: Any) -> int:
        trip = self._model.response(operation.process.id, operation.memory, self._model.payload_size(response), 0.0)
        scheduled = self._kernel.base if self._is_constant else super().response(operation, response) - self._unit
        return scheduled + self._kernel.span(trip)
