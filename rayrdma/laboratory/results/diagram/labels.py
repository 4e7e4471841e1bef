"""Places text labels next to the lanes, using the longest wording that fits the free space.

A *party* is a process or a memory, and its *lane* is its horizontal line in the diagram.
"""

from __future__ import annotations

import math
from bisect import bisect_right, insort
from collections.abc import Iterable, Iterator, Sequence
from operator import attrgetter

from rayrdma.laboratory.results.diagram.formatting import format_parties, format_trace_value, operation_labels, shorten
from rayrdma.model.operations import READ_KINDS
from rayrdma.model.outcomes import NAK
from rayrdma.model.trace import (
    CameUp,
    Crashed,
    Decided,
    Issued,
    LeaderChanged,
    Noted,
    Paused,
    Refused,
    Restarted,
    Sent,
    TookEffect,
    WentDown,
)

from .shapes import LABEL_CHARACTER_PX, Label, Lane
from .timeline import Timeline

STEP_ROWS_PX, EVENT_ROW_PX, READ_ROW_PX = (-29, -14), 22, -19
COMPACT_STEP_ROWS_PX, COMPACT_EVENT_ROW_PX = (-8,), 18
"""The offsets of the rows of labels from their lane's line."""
LABEL_GAP_PX = 8
MAX_SHIFT_PX = 120
"""How far the label of a decision or a fault may move to the right, if another such label is in its place."""
MAJOR_EVENTS = (Decided, Crashed, Restarted, WentDown)
LabelCandidate = tuple[float, Sequence[str], int]
"""A label to place: its x coordinate, its wordings from longest to shortest, and its event's trace position."""


def labels_of(lane: Lane, timeline: Timeline, n: int, violation: int | None = None) -> list[Label]:
    """Return a process's labels: operations and messages above its line, and events such as decisions below it.

    The event at the trace position ``violation`` has the first claim to space, and decisions and faults the second.
    """
    offsets = COMPACT_STEP_ROWS_PX if lane.is_compact else STEP_ROWS_PX
    above = [_Row("step", lane.y + offset, lane.number, timeline.width) for offset in offsets]
    _place(_steps(lane, timeline, n), above)
    below = _Row(
        "event", lane.y + (COMPACT_EVENT_ROW_PX if lane.is_compact else EVENT_ROW_PX), lane.number, timeline.width
    )
    texts = list(_events(lane, timeline))
    major = {at for at, event in timeline.by_party.get(lane.party, ()) if isinstance(event, MAJOR_EVENTS)} - {violation}
    _place([text for text in texts if text[2] == violation], [below])
    _place_major([text for text in texts if text[2] in major], below)
    _place([text for text in texts if text[2] != violation and text[2] not in major], [below])
    return [label for row in (*above, below) for label in row.labels]


def read_labels(lane: Lane, timeline: Timeline) -> list[Label]:
    """Return a label for each read on a memory's lane, showing the value that was read."""
    texts: list[LabelCandidate] = []
    for position, event in timeline.by_party.get(lane.party, ()):
        if isinstance(event, TookEffect) and event.response is not NAK and event.operation in READ_KINDS:
            found = format_trace_value(event.response, 40)
            texts.append((timeline.x[position] + 7, [found, shorten(found, 16)], position))
    row = _Row("step", lane.y + READ_ROW_PX, -1, timeline.width)
    _place(texts, [row])
    return row.labels


def first_fitting(wordings: Sequence[str], width: float) -> str:
    """Return the first wording that fits in ``width`` pixels, or an empty string if none fits."""
    return next((form for form in wordings if len(form) * LABEL_CHARACTER_PX <= width), "")


class _Row:
    """A row of labels that do not overlap, from left to right."""

    def __init__(self, kind: str, y: float, process: int, width: float) -> None:
        self._kind, self._y, self._process, self._width = kind, y, process, width
        self.labels: list[Label] = []

    def gap(self, x: float) -> tuple[float, float]:
        """Return the free interval that begins at ``x``, or after the label that covers ``x``. It may be empty."""
        index = bisect_right(self.labels, x, key=attrgetter("x"))
        left = max(x, self.labels[index - 1].right + LABEL_GAP_PX) if index else x
        return left, self.labels[index].x - LABEL_GAP_PX if index < len(self.labels) else self._width - 4

    def add(self, x: float, text: str, at: int) -> None:
        """Add a label, unless its text is empty."""
        if text:
            insort(self.labels, Label(self._kind, x, self._y, text, self._process, at), key=attrgetter("x"))


def _place(candidates: Iterable[LabelCandidate], rows: Sequence[_Row]) -> None:
    """Add labels to the rows. Omit a text that does not fit before the next one; its tooltip shows it."""
    texts = sorted(candidates)
    for number, (x, wordings, at) in enumerate(texts):
        if free := [row for row in rows if row.gap(x)[0] == x]:
            following = number + len(free)  # the index of the next label that will need this row
            limit = min(free[0].gap(x)[1], texts[following][0] if following < len(texts) else math.inf)
            free[0].add(x, first_fitting(wordings, limit - x), at)


def _place_major(texts: Sequence[LabelCandidate], row: _Row) -> None:
    """Add labels that do not give way to the next one. They take their shortest wording, and the next one moves."""
    for number, (x, wordings, at) in enumerate(texts, 1):
        left, right = row.gap(x)
        following = texts[number][0] - LABEL_GAP_PX if number < len(texts) else right
        if left - x <= MAX_SHIFT_PX:
            text = first_fitting(wordings, min(right, following) - left) or first_fitting(wordings[-1:], right - left)
            row.add(left, text, at)


def _steps(lane: Lane, timeline: Timeline, n: int) -> Iterator[LabelCandidate]:
    """Yield the label of each operation and message of a process, once even if it goes to several parties."""
    operations: dict[tuple[float, str], tuple[list[str], int]] = {}
    messages: dict[tuple[float, str, str], tuple[list[str], int]] = {}
    for position, event in timeline.by_party.get(lane.party, ()):
        if isinstance(event, Issued):
            wordings = operation_labels(event.operation, event.region, event.register, event.argument)
            operations.setdefault((timeline.x[position], wordings[0]), (wordings, position))
        elif isinstance(event, Sent):
            key = timeline.x[position], format_trace_value(event.message, 40), type(event.message).__name__
            messages.setdefault(key, ([], position))[0].append(f"p{event.to}")
    for (x, _), (wordings, at) in operations.items():
        yield x + 2, wordings, at
    for (x, message, kind), (to, at) in messages.items():
        whom = "all" if len(to) >= max(2, n - 1) else format_parties(to)
        yield x + 2, [f"{message} → {whom}", message, kind], at


def _events(lane: Lane, timeline: Timeline) -> Iterator[LabelCandidate]:
    own = timeline.by_party.get(lane.party, ())
    restarts = {event.time for _, event in own if isinstance(event, Restarted)}
    for position, event in own:
        x = timeline.x[position] + 9
        match event:
            case Decided() if event.slot:
                what = f"slot {event.slot} decided"
                yield (
                    x,
                    [f"{what}: {format_trace_value(event.value, 40)}", what, f"slot {event.slot}", str(event.slot)],
                    position,
                )
            case Decided():
                yield (
                    x,
                    [f"decides {format_trace_value(event.value, 24)}", format_trace_value(event.value, 12)],
                    position,
                )
            case LeaderChanged():
                yield x, [f"Ω: p{event.leader} leads", f"Ω p{event.leader}"], position
            case Crashed():
                yield x, ["crashes"], position
            case Restarted():
                yield x, ["restarts"], position
            case Noted():
                what = shorten(event.what, 20)
                yield (
                    x,
                    [what] if event.value is None else [f"{what} {format_trace_value(event.value, 24)}", what],
                    position,
                )
            case Refused():
                yield x, [f"refuses p{event.liar}"], position
            case WentDown():
                yield x, ["goes down", "down"], position
            case CameUp() if event.time not in restarts:
                yield x - 6, ["comes up", "up"], position
            case Paused():
                yield x - 6, ["paused"], position
