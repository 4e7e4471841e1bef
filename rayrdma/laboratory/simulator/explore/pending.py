"""Decoding of pending events, so that choosers need not know the kernel's handler names and their arguments."""

from __future__ import annotations

from typing import Any

from rayrdma.laboratory.simulator.stepper import Entry

EFFECT, RESPONSE, DELIVERY, TIMER, CHANGED = "effect", "response", "delivery", "timer", "changed"
ELECTED, RESTART = "elected", "restart"
IN_FLIGHT_KINDS = (EFFECT, RESPONSE, DELIVERY, TIMER, CHANGED)
"""The kinds of events that processes cause. All other kinds are faults or events of Omega, the leader oracle.

`EFFECT` is a memory applying an operation, and `CHANGED` wakes a process that watches a memory for changes.
"""
NO_PROCESS = -1
"""The process id of an event that belongs to no process, such as a fault or Omega's stabilisation.

The kind of such an event is the name of its handler, except for `RESTART`.
"""

EventDescription = tuple[str, int, int, Any]
"""The description of an event: (kind, process, other, about). A plain tuple, because a search creates very many.

``process`` issued the operation or receives the event. ``other`` is the memory, the message's sender, or the leader
that Omega names. ``about`` is the operation, the message, the awaited completion, or the fault.
"""
EventRoute = tuple[str, str]
"""The (source, destination) of an event. ``p0`` is a process, and ``m0`` is a memory."""


def describe_pending(entry: Entry) -> EventDescription:
    """Return the description of a pending event."""
    _, _, handler, argument = entry
    match handler.__name__:
        case "_effect":
            return EFFECT, argument.process.id, argument.memory, argument
        case "_part":
            return EFFECT, argument[0].process.id, argument[0].memory, argument[0]
        case "_response":
            operation = argument[0]
            return RESPONSE, operation.process.id, operation.memory, operation
        case "_delivery" | "_deliver_in_order":
            return DELIVERY, argument[1], argument[0], argument[2]
        case "_timer":
            return TIMER, argument[0].id, NO_PROCESS, argument[1]
        case "_changed":
            return CHANGED, argument[0][0].id, NO_PROCESS, argument[0][2]
        case "elect":
            return ELECTED, argument[0], argument[1], None
        case "_restart":
            return RESTART, NO_PROCESS, NO_PROCESS, argument
        case kind:
            return kind, NO_PROCESS, NO_PROCESS, argument


def route_of(entry: Entry) -> EventRoute | None:
    """Return an event's (source, destination), or None if it is local to a process, a fault, or Omega's."""
    kind, process, other, _ = describe_pending(entry)
    if kind == EFFECT:
        return f"p{process}", f"m{other}"
    if kind == RESPONSE:
        return f"m{other}", f"p{process}"
    if kind == DELIVERY:
        return f"p{other}", f"p{process}"
    return None


def due(entry: Entry) -> int:
    """Return the time at which an event is due if no chooser reorders it."""
    return entry[0] >> 2


def response_of(entry: Entry) -> Any:
    """Return the value that a pending response event carries."""
    return entry[3][1]


def payload_type_of(event: EventDescription) -> object:
    """Return a message's type, an operation's (kind, region), or None for any other event."""
    kind, _, _, about = event
    if kind == DELIVERY:
        return type(about)
    return (about.kind, about.region) if kind in (EFFECT, RESPONSE) else None


def stabilises(entry: Entry) -> bool:
    """Return whether this is the event at which Omega becomes accurate."""
    return bool(entry[2].__name__ == "stabilise")
