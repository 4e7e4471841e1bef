"""Places text labels next to the lanes, using the longest wording that fits the free space.

A *party* is a process or a memory, and its *lane* is its horizontal line in the diagram.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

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

from .shapes import LABEL_CHARACTER_PX, LABEL_ROW_OFFSETS_PX, PROCESS_LINE_OFFSET_PX, Label, Lane
from .timeline import Timeline, party_of

READ_LABEL_OFFSET_PX = 19
LabelCandidate = tuple[float, Sequence[str], int]
"""A label to place: its x coordinate, its wordings from longest to shortest, and its event's trace position."""


def labels_of(lane: Lane, timeline: Timeline, n: int) -> Iterator[Label]:
    """Yield a process's labels: operations and messages above its line, and events such as decisions below it."""
    above = [lane.y - PROCESS_LINE_OFFSET_PX + row for row in LABEL_ROW_OFFSETS_PX]
    yield from _place("step", sorted(_steps(lane, timeline, n)), lane.number, above, timeline.width)
    yield from _place("event", sorted(_events(lane, timeline)), lane.number, [lane.y + 22], timeline.width)


def read_labels(lane: Lane, timeline: Timeline) -> Iterator[Label]:
    """Yield a label for each read on a memory's lane, showing the value that was read."""
    texts: list[LabelCandidate] = []
    for position, event in timeline.drawn:
        if not isinstance(event, TookEffect) or event.response is NAK:
            continue
        if event.operation in READ_KINDS and party_of(event) == lane.party:
            found = format_trace_value(event.response, 40)
            texts.append((timeline.x[position] + 7, [found, shorten(found, 16)], position))
    yield from _place("step", sorted(texts), -1, [lane.y - READ_LABEL_OFFSET_PX], timeline.width)


def first_fitting(wordings: Sequence[str], width: float) -> str:
    """Return the first wording that fits in ``width`` pixels, or an empty string if none fits."""
    return next((form for form in wordings if len(form) * LABEL_CHARACTER_PX <= width), "")


def _place(
    kind: str, texts: Sequence[LabelCandidate], process: int, rows: Sequence[float], width: float
) -> Iterator[Label]:
    """Yield non-overlapping labels in the given rows. Omit a text that does not fit; its tooltip shows it."""
    ends = [0.0] * len(rows)
    for number, (x, wordings, at) in enumerate(texts):
        free = [row for row in range(len(rows)) if ends[row] <= x]
        if not free:
            continue
        following = number + len(free)  # the index of the next label that will need this row
        limit = texts[following][0] if following < len(texts) else width - 4
        if text := first_fitting(wordings, limit - x):
            label = Label(kind, x, rows[free[0]], text, process, at)
            ends[free[0]] = label.right + 8
            yield label


def _steps(lane: Lane, timeline: Timeline, n: int) -> Iterator[LabelCandidate]:
    """Yield the label of each operation and message of a process, once even if it goes to several parties."""
    operations: dict[tuple[float, str], tuple[list[str], int]] = {}
    messages: dict[tuple[float, str, str], tuple[list[str], int]] = {}
    for position, event in timeline.drawn:
        if isinstance(event, Issued) and f"p{event.process}" == lane.party:
            wordings = operation_labels(event.operation, event.region, event.register, event.argument)
            operations.setdefault((timeline.x[position], wordings[0]), (wordings, position))
        elif isinstance(event, Sent) and f"p{event.process}" == lane.party:
            key = timeline.x[position], format_trace_value(event.message, 40), type(event.message).__name__
            messages.setdefault(key, ([], position))[0].append(f"p{event.to}")
    for (x, _), (wordings, at) in operations.items():
        yield x + 2, wordings, at
    for (x, message, kind), (to, at) in messages.items():
        whom = "all" if len(to) >= max(2, n - 1) else format_parties(to)
        yield x + 2, [f"{message} → {whom}", message, kind], at


def _events(lane: Lane, timeline: Timeline) -> Iterator[LabelCandidate]:
    restarts = {(party_of(event), event.time) for _, event in timeline.drawn if isinstance(event, Restarted)}
    for position, event in timeline.drawn:
        if party_of(event) != lane.party:
            continue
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
                    [f"decides {format_trace_value(event.value, 24)}", format_trace_value(event.value, 8)],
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
            case CameUp() if (lane.party, event.time) not in restarts:
                yield x - 6, ["comes up", "up"], position
            case Paused():
                yield x - 6, ["paused"], position
