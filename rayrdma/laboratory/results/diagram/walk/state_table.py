"""Tracks the state of each process and memory after each trace event, as (name, value) rows grouped in sections."""

from __future__ import annotations

from collections.abc import Mapping

from rayrdma.laboratory.checks.observation import Observation
from rayrdma.laboratory.results.diagram.exchanges import describe_party_event
from rayrdma.laboratory.results.diagram.formatting import (
    format_parties,
    format_target,
    format_trace_value,
    operation_labels,
    shorten,
)
from rayrdma.laboratory.results.diagram.permissions import memories_of, writer_labels
from rayrdma.model.operations import CHANGE_PERMISSION, OPERATION_NAMES, READ_KINDS, WRITE_RANGE
from rayrdma.model.permissions import Permission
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
    Paused,
    Refused,
    Responded,
    Restarted,
    Resumed,
    Sent,
    TookEffect,
    WentDown,
)

SECTIONS = ("", "awaiting response", "last received", "noted", "fields", "tasks", "permissions", "registers")
STATE, AWAITING, RECEIVED, NOTED, FIELDS, TASKS, PERMISSIONS, REGISTERS = range(len(SECTIONS))
MAX_VALUE_CHARACTERS = 200
"""The maximum length of a displayed value, in characters."""

Row = tuple[str, int, str]
"""The key of a row: its party (a process or memory, such as "p0"), the index of its section, and its name."""


class StateTable:
    """The displayed state of every process and memory, updated one event at a time.

    A run without a trace does not record the contents of its memories, so they have no register or permission rows.
    """

    def __init__(self, observation: Observation) -> None:
        self._n = observation.n
        self._memories = memories_of(observation) if observation.trace is not None else []
        self._rows: dict[tuple[str, int], dict[str, str]] = {}
        # The previous value of each row that was set since the last call of `changes`.
        self._before: dict[Row, str | None] = {}
        self._issued: dict[tuple[int, int], Issued] = {}
        for process in sorted(observation.byzantine):
            self.put(f"p{process}", STATE, "is", "Byzantine")
        for number, memory in enumerate(self._memories):
            for name, region in memory.regions.items():
                if not region.covers:
                    self.put(f"m{number}", PERMISSIONS, name, self._permission(region.permission))

    def put(self, party: str, section: int, name: str, value: str | None) -> None:
        """Set a row's value, or remove the row if ``value`` is None."""
        rows = self._rows.setdefault((party, section), {})
        self._before.setdefault((party, section, name), rows.get(name))
        if value is None:
            rows.pop(name, None)
        else:
            rows[name] = shorten(value, MAX_VALUE_CHARACTERS)

    def replace(self, party: str, section: int, rows: Mapping[str, str]) -> None:
        """Replace all rows of one section of a party."""
        for name in {**self._rows.get((party, section), {}), **rows}:
            self.put(party, section, name, rows.get(name))

    def changed(self) -> bool:
        """Return whether any row has changed since the last call of `changes`."""
        return any(self._rows[row[:2]].get(row[2]) != before for row, before in self._before.items())

    def changes(self) -> list[tuple[Row, str | None]]:
        """Return the rows that changed since the last call, with their new values. None marks a removed row."""
        touched, self._before = self._before, {}
        return [(row, now) for row, before in touched.items() if (now := self._rows[row[:2]].get(row[2])) != before]

    def apply_event(self, event: Event) -> str:
        """Apply an event to the rows, and return a sentence that describes it."""
        party = f"p{getattr(event, 'process', '')}"
        match event:
            case Issued():
                self._issued[event.process, event.number] = event
                self.put(party, AWAITING, f"m{event.memory}", _describe_request(event))
                return f"{party} asks m{event.memory}: {_describe_request(event)}"
            case TookEffect():
                self._apply(event)
                return f"m{event.memory} gets from {party}: {_describe_response(event, event)}"
            case Responded():
                response = _describe_response(self._issued.pop((event.process, event.number), None), event)
                self.put(party, AWAITING, f"m{event.memory}", None)
                self.put(party, RECEIVED, f"m{event.memory}", response)
                return f"{party} hears from m{event.memory}: {response}"
            case Sent():
                return f"{party} sends to p{event.to}: {format_trace_value(event.message, MAX_VALUE_CHARACTERS)}"
            case Delivered():
                message = format_trace_value(event.message, MAX_VALUE_CHARACTERS)
                self.put(party, RECEIVED, f"p{event.sender}", message)
                return f"{party} hears from p{event.sender}: {message}"
            case Lost():
                message = format_trace_value(event.message, MAX_VALUE_CHARACTERS)
                return f"the message from {party} to p{event.to} is lost: {message}"
            case WentDown() | CameUp():
                self.put(party, STATE, "is down", "yes" if isinstance(event, WentDown) else None)
            case Paused() | Resumed():
                self.put(party, STATE, "paused", "yes" if isinstance(event, Paused) else None)
                return f"{party} {'pauses' if isinstance(event, Paused) else 'resumes'}"
            case Crashed():
                self.put(f"{event.what[0]}{event.number}", STATE, "has crashed", "yes")
            case Restarted():
                self.put(party, STATE, "decided", None)
                for section in (RECEIVED, NOTED):
                    self.replace(party, section, {})
            case LeaderChanged():
                self.put(party, STATE, "leader", f"p{event.leader}")
            case Decided():
                self.put(
                    party, STATE, "decided", f"slot {event.slot}: " * bool(event.slot) + format_trace_value(event.value)
                )
            case Noted():
                self.put(party, NOTED, shorten(str(event.what), 40), format_trace_value(event.value))
            case Refused():
                self.put(party, NOTED, f"refused p{event.liar}", event.why)
        return shorten(describe_party_event(event), 2 * MAX_VALUE_CHARACTERS)

    def _apply(self, event: TookEffect) -> None:
        """Apply an operation to the model memory, and update the rows of the affected registers or permission."""
        if event.operation in READ_KINDS:
            return
        party, memory = f"m{event.memory}", self._memories[event.memory]
        memory.apply(event.process, event.operation, event.region, event.register, event.argument)
        region = memory.regions[event.region]
        if region.covers:
            return
        if event.operation is CHANGE_PERMISSION:
            self.put(party, PERMISSIONS, event.region, self._permission(region.permission))
            return
        count = len(event.argument) if event.operation is WRITE_RANGE else 1
        for register in range(event.register, event.register + count):
            value = region.registers[register]
            self.put(
                party, REGISTERS, f"{event.region}[{register}]", None if value is None else format_trace_value(value)
            )

    def _permission(self, permission: Permission) -> str:
        writers = writer_labels(permission, self._n)[0]
        if len(permission.readers) == self._n:
            return writers
        return f"{writers}; {format_parties(f'p{id}' for id in sorted(permission.readers)) or 'nobody'} may read"


def _describe_request(event: Issued) -> str:
    return operation_labels(event.operation, event.region, event.register, event.argument)[0]


def _describe_response(request: Issued | TookEffect | None, response: TookEffect | Responded) -> str:
    if request is None:
        return format_trace_value(response.response, MAX_VALUE_CHARACTERS)
    what = f"{OPERATION_NAMES[request.operation]} {format_target(request.operation, request.region, request.register)}"
    return (
        what
        if request.operation is CHANGE_PERMISSION
        else f"{what} → {format_trace_value(response.response, MAX_VALUE_CHARACTERS)}"
    )
