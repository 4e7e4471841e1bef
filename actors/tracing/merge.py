"""Merges the records of a round's processes and memories into one trace, in which causes precede their effects.

Clocks only break ties. On one node they never contradict causality, so the trace is then the run as it happened.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections import defaultdict, deque
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from heapq import heappop, heappush
from operator import attrgetter
from typing import Any

from msgspec.structs import replace

from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.model.graph import reachable_memories
from rayrdma.model.memory import Memory
from rayrdma.model.trace import (
    Crashed,
    Delivered,
    Event,
    Issued,
    Lost,
    Responded,
    Sent,
    TookEffect,
    is_same,
    remove_same,
)

Channel = tuple[type[Event], int, int]
Token = tuple[Channel, Any]
"""What one event provides and another consumes: a channel, such as the link between two processes, and its content."""


def merge_trace(
    scenario: Scenario,
    logs: Mapping[int, Sequence[Event]],
    orders: Mapping[int, Sequence[int]],
    dead_memories: Mapping[int, float],
    returned: Container[int] = (),
) -> list[Event]:
    """Return the trace of a round.

    Args:
        logs: the events of each process, in its own order.
        orders: for each memory, the process of each operation that took effect there.
        dead_memories: the earliest time of each memory's crash.
        returned: the running processes that had returned. Their hosts discard what the simulator would still deliver.
    """
    streams = [Stream(deque(log), keeps_intervals=True) for log in logs.values()]
    streams += [Stream(deque(effects), keeps_intervals=False) for effects in _effects(scenario, logs, orders)]
    merger = _Merger(streams)
    return _with_crashes([*merger.events(), *merger.deliver_rest(returned)], dead_memories)


def _effects(
    scenario: Scenario, logs: Mapping[int, Sequence[Event]], orders: Mapping[int, Sequence[int]]
) -> Iterator[list[TookEffect]]:
    """Yield the sequences of effects whose order is fixed."""
    issued: dict[tuple[int, int], deque[Issued]] = defaultdict(deque)
    responses: dict[tuple[int, int], Responded] = {}
    for process, log in logs.items():
        for event in log:
            if type(event) is Issued:
                issued[process, event.memory].append(event)
            elif type(event) is Responded:
                responses[process, event.number] = event
    regions = scenario.regions()

    def effects_of(memory: int, operations: Iterable[Issued]) -> list[TookEffect]:
        model = Memory(regions if scenario.graph is None else scenario.graph.regions(memory, regions))
        return _in_time_order([_effect(each, responses.get((each.process, each.number)), model) for each in operations])

    for memory, order in orders.items():
        # A process has one operation in flight per memory, so its operations arrive in the order of their issue.
        yield effects_of(memory, [issued[process, memory].popleft() for process in order])
    for (process, memory), operations in issued.items():
        # A memory rejects a stranger without a connection, and so without numbering the operation.
        if operations and memory not in reachable_memories(scenario.graph, process, scenario.memories):
            yield effects_of(memory, operations)


def _effect(issued: Issued, responded: Responded | None, model: Memory) -> TookEffect:
    """Return an operation's effect. If its process has not seen the response, the model of the memory supplies it."""
    operation = issued.operation, issued.region, issued.register, issued.argument
    modelled = model.apply(issued.process, *operation)
    time = issued.time if responded is None else (issued.time + responded.time) / 2
    response = modelled if responded is None else responded.response
    return TookEffect(time, issued.process, issued.memory, issued.number, *operation, response)


def _in_time_order(effects: list[TookEffect]) -> list[TookEffect]:
    """Move each estimated time back to that of the next effect, which it would otherwise delay."""
    latest = math.inf
    for position in reversed(range(len(effects))):
        if effects[position].time > latest:
            effects[position] = replace(effects[position], time=latest)
        latest = effects[position].time
    return effects


@dataclass(eq=False)
class Stream:
    """Events with a fixed order.

    Attributes:
        keeps_intervals: whether the times come from one clock, so that delaying an event shifts all later ones.
        offset: what has to be added to that clock's times.
        is_at_loss: whether the next event is a link's loss of the message that the previous one has sent.
    """

    events: deque[Event]
    keeps_intervals: bool
    offset: float = 0.0
    is_at_loss: bool = False

    @property
    def due(self) -> float:
        """The time of the next event."""
        return self.events[0].time + self.offset


class _Merger:
    """Takes the earliest event of any stream whose cause has been taken."""

    def __init__(self, streams: Sequence[Stream]) -> None:
        self._streams = streams
        self._ready = sorted((stream.due, number) for number, stream in enumerate(streams) if stream.events)
        self._provided: dict[Channel, list[Any]] = defaultdict(list)
        self._waiting: dict[Channel, int] = {}
        self._now = 0.0

    def events(self) -> Iterator[Event]:
        while self._ready or self._waiting:
            if not self._ready:  # an event has no cause; keep it, so that the checks of the model report it
                yield self._take(self._waiting.pop(next(iter(self._waiting))))
                continue
            _, number = heappop(self._ready)
            if self._consume_cause(number):
                yield self._take(number)

    def deliver_rest(self, receivers: Container[int]) -> Iterator[Delivered]:
        """Yield the delivery of each message to one of the receivers that is still in flight after `events`."""
        for (kind, sender, receiver), messages in self._provided.items():
            if kind is Sent and receiver in receivers:
                yield from (Delivered(self._now, receiver, sender, message) for message in messages)

    def _consume_cause(self, number: int) -> bool:
        """Consume what the next event of a stream needs. If that is missing, make the stream wait and return False."""
        stream = self._streams[number]
        if stream.is_at_loss or (token := _needed_by(stream.events[0])) is None:
            return True
        channel, content = token
        contents = self._provided[channel]
        if not remove_same(contents, content):
            self._waiting[channel] = number
            return False
        if not contents:
            del self._provided[channel]
        return True

    def _take(self, number: int) -> Event:
        stream = self._streams[number]
        self._now = max(self._now, stream.due)
        event = stream.events.popleft()
        if stream.keeps_intervals:
            stream.offset = self._now - event.time
        if stream.events:
            heappush(self._ready, (stream.due, number))
        # Such a message is never offered to its receiver, which could take it for an equal one that was sent later.
        stream.is_at_loss = bool(stream.events) and _is_lost_by_link(event, stream.events[0])
        if not stream.is_at_loss and (token := _provided_by(event)) is not None:
            channel, content = token
            self._provided[channel].append(content)
            if (waiter := self._waiting.pop(channel, None)) is not None:
                heappush(self._ready, (self._now, waiter))
        return event if event.time == self._now else replace(event, time=self._now)


def _is_lost_by_link(event: Event, following: Event) -> bool:
    if type(following) is not Lost or type(event) is not Sent:
        return False
    # A process's log also has the losses of the messages to it, which may be its own.
    return (following.process, following.to) == (event.process, event.to) and is_same(following.message, event.message)


def _provided_by(event: Event) -> Token | None:
    if type(event) is Sent:
        return (Sent, event.process, event.to), event.message
    if type(event) is Issued or type(event) is TookEffect:
        return (type(event), event.process, event.number), None
    return None


def _needed_by(event: Event) -> Token | None:
    if type(event) is Delivered:
        return (Sent, event.sender, event.process), event.message
    if type(event) is Lost:
        return (Sent, event.process, event.to), event.message
    if type(event) is TookEffect:
        return (Issued, event.process, event.number), None
    if type(event) is Responded:
        return (TookEffect, event.process, event.number), None
    return None


def _with_crashes(trace: list[Event], dead_memories: Mapping[int, float]) -> list[Event]:
    """Insert the crash of each memory at its time, or else after its last effect."""
    last_effects = {event.memory: position for position, event in enumerate(trace) if type(event) is TookEffect}
    crashes = []
    for memory, time in dead_memories.items():
        position = max(last_effects.get(memory, -1) + 1, bisect_left(trace, time, key=attrgetter("time")))
        crashes.append((position, max(time, trace[position - 1].time) if position else time, memory))
    for position, time, memory in sorted(crashes, reverse=True):
        trace.insert(position, Crashed(time, "memory", memory))
    return trace
