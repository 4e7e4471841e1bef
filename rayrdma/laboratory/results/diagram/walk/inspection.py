"""Inspects the state of a simulated process that no trace records: its wait, its fields and its tasks' variables.

The state is read as a debugger would read it. Runtime objects, such as the `Process` and its waits, are omitted.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable, Iterator, Mapping
from enum import Enum
from itertools import islice
from pathlib import Path
from random import Random
from types import FrameType, ModuleType
from typing import Any

from rayrdma.laboratory.results.diagram.formatting import format_trace_value
from rayrdma.laboratory.results.diagram.walk.state_table import FIELDS, MAX_VALUE_CHARACTERS, STATE, TASKS, StateTable
from rayrdma.laboratory.simulator.stepper import Stepper
from rayrdma.model.permissions import Permission
from rayrdma.model.process import Process
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Record
from rayrdma.model.source_location import is_protocol_frame
from rayrdma.model.tasks import Completion, First, Nursery, Signal, Task
from rayrdma.model.waits import Watch

RUNTIME_TYPES = (Process, Protocol, Completion, Nursery, Signal, Watch, Random, ModuleType)
PLAIN_TYPES = (type(None), int, float, str, bytes, range, Enum, Permission, Record)
MAX_DEPTH, MAX_ITEMS, MAX_FRAMES = 3, 8, 12
"""Display limits: the nesting depth of a value, the items per collection, and the coroutine frames per process."""


def inspect_process(stepper: Stepper, id: int, table: StateTable) -> None:
    """Update ``table`` with the current state of the process with the given id."""
    party, process = f"p{id}", stepper.processes[id]
    if process.crashed or process.is_down:
        _forget_tasks(party, table)
        return
    if stepper.protocol.elects:
        table.put(party, STATE, "leader", f"p{process.omega}")
    try:
        wait = "nothing: it has returned" if process.current.done else process.current.waiting_for()
        # A Byzantine process runs its behaviour, not the protocol instance, so it has no protocol fields to show.
        fields = {} if process.byzantine else dict(_fields(stepper.protocol_of(id)))
        fields |= {f"stable[{name!r}]": _format_state(value) for name, value in vars(process).get("stable", {}).items()}
        tasks = dict(_tasks(process.current))
    # This runs protocol code at a point where a normal run never would, so that code may fail.
    except Exception as error:
        wait, fields, tasks = f"unknown: inspecting it raised {type(error).__name__}", {}, {}
    table.put(party, STATE, "waits for", wait.removeprefix("needs "))
    table.replace(party, FIELDS, fields)
    table.replace(party, TASKS, tasks)


def forget_inspection(id: int, table: StateTable) -> None:
    """Remove the rows of a process that only `inspect_process` keeps up to date."""
    _forget_tasks(f"p{id}", table)
    table.replace(f"p{id}", FIELDS, {})


def _forget_tasks(party: str, table: StateTable) -> None:
    table.put(party, STATE, "waits for", None)
    table.replace(party, TASKS, {})


def _fields(protocol: Protocol) -> Iterator[tuple[str, str]]:
    """Yield a (name, text) row per protocol field. A nested object, such as an acceptor, gets a row per attribute."""
    for name, value in _attributes(protocol):
        if name in ("settled", "rounds_taken") and not value:  # every protocol inherits these fields, but few use them
            continue
        if isinstance(value, (*PLAIN_TYPES, Iterable)) or not _attributes(value):
            yield name, _format_state(value)
        else:
            yield from ((f"{name}.{inner}", _format_state(part)) for inner, part in _attributes(value))


def _tasks(main: Task[Any]) -> Iterator[tuple[str, str]]:
    """Yield a (name, text) row for each coroutine, with its current source line and its local variables."""
    count: Counter[str] = Counter()
    for frame in islice(_frames(main), MAX_FRAMES):
        name = frame.f_code.co_name
        count[name] += 1
        variables = [
            f"{key}={_format_state(value)}" for key, value in _displayable(frame.f_locals.items()) if key != "self"
        ]
        text = ", ".join((f"{Path(frame.f_code.co_filename).name}:{frame.f_lineno}", *variables))
        yield name if count[name] == 1 else f"{name} ({count[name]})", text


def _frames(awaited: Completion[Any] | None) -> Iterator[FrameType]:
    """Yield the protocol-code frames of a task, and of the tasks that it awaits."""
    if isinstance(awaited, First):
        for member in awaited.members:
            yield from _frames(member)
    elif isinstance(awaited, Task):
        coroutine: Any = awaited.coroutine
        while (frame := getattr(coroutine, "cr_frame", None)) is not None:
            if is_protocol_frame((frame, frame.f_lineno)):
                yield frame
            coroutine = coroutine.cr_await
        yield from _frames(awaited.awaiting)


def _displayable(named: Iterable[tuple[str, Any]]) -> list[tuple[str, Any]]:
    return [(name, value) for name, value in named if not (isinstance(value, RUNTIME_TYPES) or callable(value))]


def _attributes(thing: object) -> list[tuple[str, Any]]:
    slots = (name for kind in type(thing).__mro__ for name in vars(kind).get("__slots__", ()) if name[:2] != "__")
    own = {name: getattr(thing, name) for name in slots if hasattr(thing, name)}
    return _displayable({**own, **getattr(thing, "__dict__", {})}.items())


def _format_state(value: Any, levels: int = MAX_DEPTH) -> str:
    """Format a value deterministically: without memory addresses, and with sets sorted."""
    if isinstance(value, PLAIN_TYPES):
        return format_trace_value(value, MAX_VALUE_CHARACTERS)
    if levels == 0 or isinstance(value, RUNTIME_TYPES) or callable(value):
        return type(value).__name__
    if isinstance(value, Mapping):
        parts = (f"{_format_state(key, levels - 1)}: {_format_state(part, levels - 1)}" for key, part in value.items())
        return f"{{{_join_items(parts, len(value))}}}"
    if isinstance(value, set | frozenset):
        if len(value) > MAX_VALUE_CHARACTERS:  # sorting a large set would be slow
            return f"{{{len(value)} in all}}"
        return f"{{{_join_items(sorted(_format_state(part, levels - 1) for part in value), len(value))}}}"
    if isinstance(value, list | tuple | deque):
        return f"[{_join_items((_format_state(part, levels - 1) for part in value), len(value))}]"
    attributes = _attributes(value)
    if not attributes and " at 0x" not in (own := repr(value)):  # for example, a date or a NumPy scalar
        return own[:MAX_VALUE_CHARACTERS]
    parts = (f"{name}={_format_state(part, levels - 1)}" for name, part in attributes)
    return f"{type(value).__name__}({_join_items(parts, len(attributes))})"


def _join_items(parts: Iterable[str], count: int) -> str:
    """Join formatted items. If some are omitted, start with the total count.

    The count comes first so that it survives truncation, and so that a collection that grows shows as changed.
    """
    text = ""
    for number, part in enumerate(parts):
        if number == MAX_ITEMS or len(text) > MAX_VALUE_CHARACTERS:
            return f"{count} in all: {text}, …"
        text += f", {part}" if number else part
    return text
