"""Describes a run as lines of text: memory operations and their effects, delivered messages, and decisions."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import Any

from rayrdma.laboratory.results.diagram.exchanges import describe_party_event
from rayrdma.laboratory.results.diagram.formatting import format_trace_value, operation_labels
from rayrdma.laboratory.simulator.explore.case import CaseResult
from rayrdma.model.operations import CHANGE_PERMISSION, READ_KINDS
from rayrdma.model.trace import Crashed, Decided, Delivered, Event, Issued, LeaderChanged, Restarted, TookEffect


def format_case_result(result: CaseResult) -> Iterator[str]:
    """Yield the lines that describe a run: its events, then the blocked processes, then the violations."""
    if result.observation is not None:
        yield from format_trace(result.observation.trace or ())
        for process, wait in result.observation.undecided.items():
            yield f"p{process} waits for ever: {wait}"
    yield from (str(violation) for violation in result.wrong)


def format_trace(trace: Sequence[Event]) -> Iterator[str]:
    """Yield one line per event, prefixed by its time. Consecutive equal events on different memories share a line."""
    end = len(trace)
    # Drop trailing leader changes: they no longer affect the run.
    while end and isinstance(trace[end - 1], LeaderChanged):
        end -= 1
    lines = [line for event in trace[:end] if (line := _line(event)) is not None]
    for (time, before, after), alike in groupby(lines, key=lambda line: (line[0], line[1], line[3])):
        memories = " ".join(sorted(memory for _, _, memory, _ in alike))
        yield f"{time:5g}  {before}{memories}{after}"


def _line(event: Event) -> tuple[float, str, str, str] | None:
    """Return an event's time, the text before the memory's name, that name, and the text after it.

    Return None for an event that is not shown.
    """

    def row(before: str, memory: str = "", after: str = "") -> tuple[float, str, str, str]:
        return event.time, before, memory, after

    match event:
        case Issued():
            return row(f"p{event.process} -> ", f"m{event.memory}", f": {_operation(event)}")
        case TookEffect() if event.operation is CHANGE_PERMISSION:
            return row("", f"m{event.memory}", f": {format_trace_value(event.argument)}")
        case TookEffect():
            did = "finds" if event.operation in READ_KINDS else "gets"
            return row("", f"m{event.memory}", f": p{event.process} {did} {format_trace_value(event.response)}")
        case Delivered():
            return row(f"p{event.process} hears from p{event.sender}: {format_trace_value(event.message)}")
        case Decided() | LeaderChanged() | Crashed() | Restarted():
            return row(describe_party_event(event))
    return None


def _operation(event: Any) -> str:
    return operation_labels(event.operation, event.region, event.register, event.argument)[0]
