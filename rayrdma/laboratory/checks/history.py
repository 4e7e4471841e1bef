"""Histories of client operations, and the file format that stores them.

A history records which operations clients invoked, in which order, and with which outcome. A history file is UTF-8 text
with one JSON object per line. The first line is the header:

    {"format": "rayrdma-history", "version": 1, "object": "register"}

``object`` names the data type that the clients operate on:

    register                    read, write
    compare-and-swap-register   read, write, compare_and_swap, compare_and_set
    text                        read, write, append

The other lines are invocations and their outcomes, in the order in which they happened:

    {"event": "invoke", "client": "a", "key": "x", "operation": "write", "argument": 1}
    {"event": "invoke", "client": "b", "key": "x", "operation": "read", "argument": null}
    {"event": "ok", "client": "b", "response": 1}
    {"event": "unknown", "client": "a"}
    {"event": "end", "events": 4}

Clients and keys are strings or integers. Each key has its own instance of the data type, which starts as null, or as ""
for ``text``. Values are null, true, false, numbers, strings, and lists of values nested up to 100 deep. They compare as
in Python, so 1 equals true.

``read`` takes null and returns the whole value. ``write`` and ``append`` return null. ``compare_and_swap`` and
``compare_and_set`` take ``[expected, new]``. The former returns the old value. The latter returns true if it succeeded
and false if it was refused, which is all that many systems report:

    {"event": "invoke", "client": "b", "key": "x", "operation": "compare_and_set", "argument": [1, 2]}
    {"event": "ok", "client": "b", "response": false}

An outcome refers to its client's last invocation. ``ok`` carries the response. ``fail`` means that the operation did
not take effect and never will. ``unknown`` means that it may take effect at any time after its invocation, or never. An
invocation without an outcome also counts as unknown. A client has one operation in flight at a time, and may invoke the
next one after any of the three outcomes.

The last line gives the number of events, so that a truncated file is detected. All fields are required, and no others
are allowed.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import msgspec

from rayrdma.model.errors import UsageError
from rayrdma.model.regions import MALFORMED_DATA_ERRORS
from rayrdma.model.trace import Event
from rayrdma.text_files import read_text

from .specifications import SPECIFICATIONS, Specification

FORMAT = "rayrdma-history"
VERSION = 1
MAX_VALUE_DEPTH = 100
MAX_SHOWN_CHARACTERS = 60
"""The maximum number of characters of a value that a message shows."""

Name = str | int


class HistoryOutcome(enum.Enum):
    """The outcome of an operation."""

    OK = "ok"
    FAIL = "fail"
    UNKNOWN = "unknown"


OK, FAIL, UNKNOWN = HistoryOutcome


class HistoryOperation(msgspec.Struct, frozen=True):
    """One operation of a client on a key.

    Attributes:
        invoked: the line number of the invocation in a history file, whose first event is on line 2.
        responded: the line number of the outcome, or None if no outcome was recorded.
        response: the operation's result. Only meaningful if the outcome is OK.
        events: the events of a run at which it was invoked and completed, if the history was given them.
    """

    client: Name
    key: Name
    operation: str
    argument: Any
    invoked: int
    outcome: HistoryOutcome = UNKNOWN
    response: Any = None
    responded: int | None = None
    events: tuple[Event, ...] = ()

    def __str__(self) -> str:
        argument = "" if self.argument is None else f" {format_history_value(self.argument)}"
        outcome = f"-> {format_history_value(self.response)}" if self.outcome is OK else f"({self.outcome.value})"
        return f"{self.client} {self.operation}{argument} {outcome}"

    @property
    def ends(self) -> float:
        """The line after which the operation can no longer take effect, or infinity if its outcome is unknown."""
        return self.responded if self.responded is not None and self.outcome is not UNKNOWN else float("inf")


class History:
    """A history of client operations, recorded one event at a time.

    Args:
        specification: the sequential data type that each key is expected to behave like.

    Attributes:
        operations: the recorded operations, in the order of their invocations.
    """

    def __init__(self, specification: Specification) -> None:
        self.specification = specification
        self.operations: list[HistoryOperation] = []
        self._line = 1
        self._in_flight: dict[Name, int] = {}

    def invoke(self, client: Name, key: Name, operation: str, argument: Any = None, *, at: Event | None = None) -> None:
        """Record that a client invokes an operation.

        If ``at`` is the event of a run with which it does so, a counterexample cites that event and not a line number.

        Raises:
            UsageError: the client already has an operation in flight, or the specification does not allow this
                operation or argument.
        """
        if client in self._in_flight:
            other = self.operations[self._in_flight[client]]
            raise UsageError(
                f"client {client!r} invokes {operation}, but its {other.operation} of line {other.invoked} is still "
                f"in flight; record its outcome first (ok, fail or unknown)"
            )
        known = self.specification.operations
        if operation not in known:
            raise UsageError(f"a {self.specification.name} has no operation {operation!r}; it has {', '.join(known)}")
        try:
            argument = hashable(msgspec.convert(argument, known[operation]))
        except msgspec.ValidationError as error:
            raise UsageError(
                f"{operation} does not take the argument {format_history_value(argument)}: {error}"
            ) from error
        self._line += 1
        self._in_flight[client] = len(self.operations)
        events = () if at is None else (at,)
        self.operations.append(HistoryOperation(client, key, operation, argument, self._line, events=events))

    def ok(self, client: Name, response: Any = None, *, at: Event | None = None) -> None:
        """Record that the client's operation in flight completed with this response. ``at`` is as for `invoke`."""
        self._respond(client, OK, hashable(response), at)

    def fail(self, client: Name) -> None:
        """Record that the client's operation in flight did not take effect and never will."""
        self._respond(client, FAIL)

    def unknown(self, client: Name) -> None:
        """Record that the client stopped waiting for its operation, which may take effect later or never."""
        self._respond(client, UNKNOWN)

    def _respond(self, client: Name, outcome: HistoryOutcome, response: Any = None, at: Event | None = None) -> None:
        if client not in self._in_flight:
            raise UsageError(f"client {client!r} has no operation in flight to mark {outcome.value}; invoke one first")
        self._line += 1
        number = self._in_flight.pop(client)
        invoked = self.operations[number]
        events = invoked.events if at is None else (*invoked.events, at)
        self.operations[number] = msgspec.structs.replace(
            invoked, outcome=outcome, response=response, responded=self._line, events=events
        )


class FormatVersion(msgspec.Struct, frozen=True):
    """The header fields that identify a history file and its version. They are checked before the rest."""

    format: str
    version: int


class Header(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The first line of a history file."""

    format: str
    version: int
    object: str


class _Event(msgspec.Struct, frozen=True, tag_field="event", forbid_unknown_fields=True):
    pass


class Invoke(_Event, frozen=True, tag="invoke"):
    """An ``invoke`` line: a client invokes an operation."""

    client: Name
    key: Name
    operation: str
    argument: Any


class Ok(_Event, frozen=True, tag="ok"):
    """An ``ok`` line: a client's operation completed."""

    client: Name
    response: Any


class Fail(_Event, frozen=True, tag="fail"):
    """A ``fail`` line: a client's operation did not take effect."""

    client: Name


class Unknown(_Event, frozen=True, tag="unknown"):
    """An ``unknown`` line: a client's operation may or may not take effect."""

    client: Name


class End(_Event, frozen=True, tag="end"):
    """The last line. Its event count distinguishes a complete file from a truncated one."""

    events: int


_encode = msgspec.json.Encoder().encode
_decode = msgspec.json.Decoder(Invoke | Ok | Fail | Unknown | End).decode


def write_history(path: Path, history: History) -> None:
    """Write a history file."""
    path.write_bytes(b"".join(_encode(line) + b"\n" for line in _lines(history)))


def _lines(history: History) -> Iterator[msgspec.Struct]:
    yield Header(FORMAT, VERSION, history.specification.name)
    events: list[tuple[int, msgspec.Struct]] = []
    for each in history.operations:
        events.append((each.invoked, Invoke(each.client, each.key, each.operation, each.argument)))
        if each.responded is not None:
            outcome = (
                Ok(each.client, each.response) if each.outcome is OK else _OUTCOME_EVENTS[each.outcome](each.client)
            )
            events.append((each.responded, outcome))
    yield from (event for _, event in sorted(events, key=lambda event: event[0]))
    yield End(len(events))


_OUTCOME_EVENTS: dict[HistoryOutcome, Callable[[Name], msgspec.Struct]] = {FAIL: Fail, UNKNOWN: Unknown}


def read_history(path: Path, own: Sequence[Specification] = ()) -> History:
    """Read a history file, ignoring blank lines.

    Args:
        own: user-defined specifications that the header may name, in addition to the built-in ones.

    Raises:
        UsageError: the file cannot be read or is not a valid history of this version. The message names the faulty line
            and the problem.
    """
    text = read_text(path, f"give a history file ({_HEADER_HINT})").split("\n")
    (number, head), *lines = [(number, line) for number, line in enumerate(text, 1) if line.strip()] or [(1, "")]
    try:
        history = History(_specification(head, own))
        for before, (number, line) in enumerate(lines):  # noqa: B007 - errors name the line
            event = _event(line)
            if isinstance(event, End):
                _check_end_line(event, before, len(lines) - before - 1)
                return history
            _record(history, event)
    except UsageError as error:
        raise UsageError(f"{path}, line {number}: {error}") from error
    raise UsageError(f"{path}, line {number}: the file is truncated after this line; it must end with {_END_LINE_HINT}")


_HEADER_HINT = f'its first line is {{"format": "{FORMAT}", "version": {VERSION}, "object": "{SPECIFICATIONS[0].name}"}}'
_END_LINE_HINT = '{"event": "end", "events": ...}'


def _specification(line: str, own: Sequence[Specification]) -> Specification:
    try:
        heading = msgspec.json.decode(line, type=FormatVersion)
    except MALFORMED_DATA_ERRORS as error:
        raise UsageError(f"this is not a history file; {_HEADER_HINT}") from error
    if heading.format != FORMAT:
        raise UsageError(f"this is a {heading.format!r} file, not a {FORMAT!r} one; {_HEADER_HINT}")
    if heading.version != VERSION:
        raise UsageError(f"the format's version is {heading.version}, but this rayrdma reads version {VERSION}")
    try:
        header = msgspec.json.decode(line, type=Header)
    except msgspec.MsgspecError as error:
        raise UsageError(f"invalid header: {error}; {_HEADER_HINT}") from error
    known = {each.name: each for each in (*SPECIFICATIONS, *own)}
    if header.object not in known:
        raise UsageError(f"unknown object {header.object!r}; choose one of {', '.join(known)}")
    return known[header.object]


def _event(line: str) -> Invoke | Ok | Fail | Unknown | End:
    try:
        event: Invoke | Ok | Fail | Unknown | End = _decode(line)
        return event
    except MALFORMED_DATA_ERRORS as error:
        raise UsageError(
            f"invalid event: {error}; an event is invoke (with client, key, operation, argument), "
            f"ok (client, response), fail (client), unknown (client) or end (events)"
        ) from error


def _record(history: History, event: Invoke | Ok | Fail | Unknown) -> None:
    if isinstance(event, Invoke):
        history.invoke(event.client, event.key, event.operation, event.argument)
    elif isinstance(event, Ok):
        history.ok(event.client, event.response)
    elif isinstance(event, Fail):
        history.fail(event.client)
    else:
        history.unknown(event.client)


def _check_end_line(event: End, before: int, after: int) -> None:
    if event.events != before:
        raise UsageError(
            f"the end line counts {event.events} events, but {before} precede it; lines were lost or added"
        )
    if after:
        raise UsageError(f"the history ends here, but {after} more lines follow; remove them")


def hashable(value: Any, depth: int = 0) -> Any:
    """Return a hashable form of a value, with lists converted to tuples.

    Raises:
        UsageError: the value contains something else that is unhashable, or is nested too deeply.
    """
    if isinstance(value, list | tuple):
        if depth == MAX_VALUE_DEPTH:
            raise UsageError(f"a value is nested more than {MAX_VALUE_DEPTH} lists deep; flatten it")
        return tuple(hashable(each, depth + 1) for each in value)
    try:
        hash(value)
    except TypeError as error:
        raise UsageError(
            f"{value!r} is not a valid value; use null, true, false, numbers, strings or lists of these"
        ) from error
    return value


def format_history_value(value: Any) -> str:
    """Return a value as JSON text for a message, truncated if it is long."""
    text = _encode(value).decode()
    return text if len(text) <= MAX_SHOWN_CHARACTERS else f"{text[:MAX_SHOWN_CHARACTERS]}..."
