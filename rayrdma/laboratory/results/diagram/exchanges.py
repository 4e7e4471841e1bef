"""Groups trace events into operations (issue, effect, response) and messages (send, delivery), and describes them.

An operation is a process's request to a memory (a server of shared registers). A *trace position* is the index of an
event in the trace.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import zip_longest
from operator import itemgetter
from typing import Any

from rayrdma.laboratory.results.diagram.formatting import format_target, format_trace_value
from rayrdma.laboratory.results.diagram.permissions import PermissionChange
from rayrdma.model.operations import COMPARE_AND_SWAP, OPERATION_NAMES, WRITE, Kind
from rayrdma.model.trace import (
    CameUp,
    Crashed,
    Decided,
    Delivered,
    Event,
    Issued,
    LeaderChanged,
    Lost,
    Noted,
    Refused,
    Responded,
    Restarted,
    Sent,
    TookEffect,
    WentDown,
)

FormatTime = Callable[[int], str]
"""A function that formats the time of the event at a trace position."""


@dataclass(slots=True)
class Exchange:
    """One operation of a process on a memory.

    Attributes:
        issued, effect, responded: the trace positions of the operation's three events. None if the trace lacks the
            event.
        overwritten: the last value that the process had written to this memory when it issued the operation, or None.
            It distinguishes otherwise equal reads of different protocol phases.
        response: the memory's response, or None if the trace does not record it.
        depth: the length of the causal chain that ends with the response, in delays (one-way trips).
    """

    process: int
    memory: int
    number: int
    operation: Kind
    region: str
    register: int
    argument: Any
    issued: int
    overwritten: Any = None
    effect: int | None = None
    responded: int | None = None
    response: Any = None
    depth: int = 0


@dataclass(slots=True)
class Message:
    """One message. ``sent``, ``delivered`` and ``lost`` are trace positions, or None if the trace lacks that event."""

    sender: int
    to: int
    message: Any
    sent: int | None
    delivered: int | None = None
    lost: int | None = None


def exchanges_of(trace: Sequence[Event]) -> list[Exchange]:
    """Return all memory operations in the trace, in the order in which they were issued."""
    found: dict[tuple[int, int], Exchange] = {}
    written: dict[tuple[int, int], Any] = {}  # the last value written, by (process, memory)
    for position, event in enumerate(trace):
        if isinstance(event, Issued):
            found[event.process, event.number] = Exchange(
                event.process,
                event.memory,
                event.number,
                event.operation,
                event.region,
                event.register,
                event.argument,
                position,
                written.get((event.process, event.memory)),
            )
            if event.operation in (WRITE, COMPARE_AND_SWAP):
                written[event.process, event.memory] = event.argument
        elif isinstance(event, TookEffect | Responded) and (event.process, event.number) in found:
            exchange = found[event.process, event.number]
            exchange.response = event.response
            if isinstance(event, TookEffect):
                exchange.effect = position
            else:
                exchange.responded, exchange.depth = position, event.depth
    return list(found.values())


def messages_of(trace: Sequence[Event]) -> list[Message]:
    """Return all messages in the trace, pairing each send with its delivery or loss.

    Messages have no ids, so equal messages between the same two processes are paired in FIFO order. A duplicate
    delivery becomes a `Message` whose ``sent`` is None. A link loses a message when it is sent, so that loss belongs to
    the latest send. A receiver that is down loses it on arrival, in the order of the deliveries.
    """
    ends: dict[tuple[int, int, str], tuple[list[int], list[int]]] = defaultdict(lambda: ([], []))
    found: list[tuple[int, Message]] = []
    down: set[int] = set()
    for position, event in enumerate(trace):
        if isinstance(event, Sent):
            ends[event.process, event.to, repr(event.message)][0].append(position)
        elif isinstance(event, Delivered):
            ends[event.sender, event.process, repr(event.message)][1].append(position)
        elif isinstance(event, Lost):
            sent, arrivals = ends[event.process, event.to, repr(event.message)]
            follows_send = sent[-1:] == [position - 1] and trace[position - 1].time == event.time
            if sent and (follows_send or event.to not in down):
                found.append((sent[-1], Message(event.process, event.to, event.message, sent.pop(), lost=position)))
            else:
                arrivals.append(position)
        elif isinstance(event, WentDown):
            down.add(event.process)
        elif isinstance(event, CameUp):
            down.discard(event.process)
    for (sender, to, _), (sent, arrivals) in ends.items():
        for left, arrived in zip_longest(sent, arrivals):
            first: int = arrived if left is None else left
            end = (None, arrived) if arrived is not None and isinstance(trace[arrived], Lost) else (arrived, None)
            found.append((first, Message(sender, to, trace[first].message, left, *end)))  # type: ignore[attr-defined]
    return [message for _, message in sorted(found, key=itemgetter(0))]


def describe_exchange(exchange: Exchange, when: FormatTime, change: PermissionChange | None) -> str:
    """Return an operation's tooltip: its arguments, the times of its issue, effect and response, and its result."""
    what = (
        f"{OPERATION_NAMES[exchange.operation]} {format_target(exchange.operation, exchange.region, exchange.register)}"
    )
    lines = [f"p{exchange.process} → m{exchange.memory}: {what}"]
    if exchange.argument is not None:
        lines.append(f"value: {format_trace_value(exchange.argument)}")
    moments = [f"issued at {when(exchange.issued)} as its operation {exchange.number}"]
    if exchange.effect is not None:
        moments.append(f"took effect at {when(exchange.effect)}")
    if exchange.responded is not None:
        moments.append(f"answered at {when(exchange.responded)}, {exchange.depth} delays deep")
    else:
        moments.append("no response arrived")
    lines.append("; ".join(moments))
    if change is not None:
        changed = "from then on" if change.before != change.after else "it changed nothing: as before"
        lines.append(f"{changed} {format_trace_value(change.after)}")
    elif exchange.effect is not None or exchange.responded is not None:
        lines.append(f"response: {format_trace_value(exchange.response)}")
    return "\n".join(lines)


def describe_message(message: Message, when: FormatTime) -> str:
    """Return a message's tooltip: its content, and the times at which it was sent, and delivered or lost."""
    sent = "a duplicate, or its send is not recorded" if message.sent is None else f"sent at {when(message.sent)}"
    got = "not delivered" if message.delivered is None else f"delivered at {when(message.delivered)}"
    if message.lost is not None:
        got = f"lost at {when(message.lost)}"
    return f"p{message.sender} → p{message.to}: {format_trace_value(message.message)}\n{sent}; {got}"


def describe_party_event(event: Event) -> str:
    """Describe a fault, decision, leader change, note or refusal. Return an empty string for other events."""
    match event:
        case Crashed():
            return f"{event.what[0]}{event.number} crashes"
        case Restarted():
            return f"p{event.process} restarts with {event.writes} writes"
        case WentDown():
            return f"p{event.process} goes down"
        case CameUp():
            return f"p{event.process} comes up"
        case Decided():
            slot = f" in slot {event.slot}" if event.slot else ""
            return f"p{event.process} decides {format_trace_value(event.value)}{slot}, {event.depth} delays deep"
        case LeaderChanged():
            return f"omega names p{event.leader} to p{event.process}"
        case Noted():
            return f"p{event.process} notes {event.what}: {format_trace_value(event.value)}"
        case Refused():
            return f"p{event.process} does not believe p{event.liar}: {event.why}"
    return ""
