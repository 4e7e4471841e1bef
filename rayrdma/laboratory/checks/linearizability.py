"""A linearizability checker (Herlihy and Wing, 1990) that supports operations with unknown outcomes.

A history is linearizable if its operations can be assigned instants such that executing them in that order, according
to the specification, gives the recorded responses. A successful operation needs an instant between its invocation and
its response. An operation with an unknown outcome gets any instant after its invocation, or none. Linearizability is a
local property, so each key is checked separately.

`distinct` checks registers that are never given the same value twice. `search` checks all other histories.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Generator, Sequence
from typing import Any

import msgspec

from rayrdma.model.violation import Violation

from . import distinct, search
from .history import FAIL, OK, UNKNOWN, History, HistoryOperation, Name, format_history_value
from .specifications import SPECIFICATIONS, Specification

MAX_SHOWN_ITEMS = 8
"""The maximum number of concurrent operations, states or keys that a report lists."""

STEPS_PER_KEY_TURN = 100
"""The number of search steps spent on one key before moving on to the next."""


class Counterexample(msgspec.Struct, frozen=True):
    """The first operation on a key whose response makes that key's history non-linearizable.

    Attributes:
        states: the states that the key could have had while the operation was in flight, oldest first.
        concurrent: the operations in flight at the same time, including every earlier one with an unknown outcome.
    """

    operation: HistoryOperation
    states: list[Any]
    concurrent: list[HistoryOperation]

    def __str__(self) -> str:
        states = [format_history_value(state) for state in self.states]
        lines = [
            f"key {format_history_value(self.operation.key)}: "
            f"{_describe_operation(self.operation)} cannot be linearized",
            f"  states that were possible: {', '.join(states[:MAX_SHOWN_ITEMS])}{_and_more_suffix(len(states))}",
            f"  concurrent operations:{'' if self.concurrent else ' none'}",
            *(f"    {_describe_operation(other)}" for other in self.concurrent[:MAX_SHOWN_ITEMS]),
            *([f"   {_and_more_suffix(len(self.concurrent))}"] if len(self.concurrent) > MAX_SHOWN_ITEMS else []),
        ]
        return "\n".join(lines)

    def as_violation(self, check: str) -> Violation:
        """Return this text as a violation of ``check``, in which each operation's line cites its events."""
        concurrent = (other.events for other in self.concurrent[:MAX_SHOWN_ITEMS])
        return Violation(check, str(self), (self.operation.events, (), (), *concurrent))


KeySearch = Generator[None, None, Counterexample | None]


class HistoryVerdict(msgspec.Struct, frozen=True):
    """The result of a linearizability check.

    Attributes:
        linearizable: whether the history is linearizable, or None if the budget ran out first.
        operations: the total number of operations.
        unknown: the number of operations with an unknown outcome.
        failed: the number of failed operations.
        counterexamples: one for each key found to be non-linearizable. The search stops soon after the first.
        undecided: the keys whose check had not finished when the search stopped.
    """

    linearizable: bool | None
    operations: int
    unknown: int
    failed: int
    clients: int
    keys: int
    counterexamples: list[Counterexample]
    undecided: list[Name]

    @property
    def exit_code(self) -> int:
        """The process exit code: 0 if linearizable, 1 if not, 2 if unknown or if there was no response to check."""
        return 2 if self._is_vacuous else {True: 0, False: 1, None: 2}[self.linearizable]

    @property
    def _is_vacuous(self) -> bool:
        return self.operations == self.unknown + self.failed

    def __str__(self) -> str:
        counts = f"{self.operations:,} operations, {self.unknown:,} unknown and {self.failed:,} failed"
        verdict = {True: "linearizable", False: "not linearizable", None: "unknown"}[self.linearizable]
        lines = [f"{verdict}: {counts}, clients {self.clients:,}, keys {self.keys:,}"]
        if self._is_vacuous:
            lines.append("no operation has succeeded, so nothing was checked; record the responses as ok events")
        if self.counterexamples:
            lines.append(str(self.counterexamples[0]))
        if len(self.counterexamples) > 1:
            lines.append(f"other keys that are not linearizable: {len(self.counterexamples) - 1:,}")
        if self.undecided:
            keys = ", ".join(map(format_history_value, self.undecided[:MAX_SHOWN_ITEMS]))
            lines.append(
                f"the search ended before these keys were decided: {keys}{_and_more_suffix(len(self.undecided))}"
            )
        return "\n".join(lines)


def check_linearizability(history: History, seconds: float = float("inf"), steps: int = sys.maxsize) -> HistoryVerdict:
    """Check each key's history against the specification, taking turns among the keys until one fails.

    Args:
        seconds: the time budget.
        steps: the step budget. A step advances to the next response, or tries one way to linearize it.
    """
    deadline = time.monotonic() + seconds
    operations = history.operations
    keys: dict[Name, list[HistoryOperation]] = {}
    for operation in operations:
        keys.setdefault(operation.key, []).append(operation)
    searches = {key: _search_key(history.specification, own) for key, own in keys.items()}
    counterexamples: list[Counterexample] = []
    while searches and not counterexamples and steps > 0 and time.monotonic() < deadline:
        for key, key_search in list(searches.items()):
            taken = 0
            try:
                while taken < min(STEPS_PER_KEY_TURN, steps):
                    taken += 1
                    next(key_search)
            except StopIteration as ended:
                del searches[key]
                if ended.value is not None:
                    counterexamples.append(ended.value)
            steps -= taken
            if steps <= 0 or time.monotonic() >= deadline:
                break
    return HistoryVerdict(
        linearizable=False if counterexamples else None if searches else True,
        operations=len(operations),
        unknown=sum(operation.outcome is UNKNOWN for operation in operations),
        failed=sum(operation.outcome is FAIL for operation in operations),
        clients=len({operation.client for operation in operations}),
        keys=len(keys),
        counterexamples=counterexamples,
        undecided=list(searches),
    )


def _search_key(specification: Specification, operations: Sequence[HistoryOperation]) -> KeySearch:
    """Search one key's history for a counterexample, yielding after each step."""
    present = [operation for operation in operations if operation.outcome is not FAIL]
    # A user-defined specification may give the same operation names other semantics.
    built_in = type(specification) in map(type, SPECIFICATIONS)
    steps = distinct.steps(specification.initial, present) if built_in else None
    if steps is None:
        found = yield from search.counterexample(specification, present)
    else:
        found = distinct.counterexample(specification.initial, steps)
    if found is None:
        return None
    line, states = found
    due = next(operation for operation in present if operation.responded == line)
    others = (other for other in present if other is not due)
    concurrent = [other for other in others if other.invoked < line and other.ends > due.invoked]
    return Counterexample(due, states, concurrent)


def _describe_operation(operation: HistoryOperation) -> str:
    times = [f"{event.time:.12g}" for event in operation.events]
    if operation.outcome is not OK:
        return f"{operation} (from {f'time {times[0]}' if times else f'line {operation.invoked}'} on)"
    if len(times) == 2:
        return f"{operation} (time {times[0]} to {times[1]})"
    return f"{operation} (lines {operation.invoked} to {operation.responded})"


def _and_more_suffix(count: int) -> str:
    return f" and {count - MAX_SHOWN_ITEMS} more" if count > MAX_SHOWN_ITEMS else ""
