"""Computes the coordinates of everything in a run's diagram. Rendering is a separate step.

A *party* is a process or a memory, and its *lane* is its horizontal line in the diagram. A *stroke* is the arrows and
marks of one operation or message. A *trace position* is the index of an event in the trace.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace

from rayrdma.laboratory.checks.observation import Observation
from rayrdma.laboratory.results.diagram.exchanges import (
    Exchange,
    Message,
    describe_exchange,
    describe_message,
    describe_party_event,
)
from rayrdma.laboratory.results.diagram.formatting import shorten
from rayrdma.laboratory.results.diagram.permissions import (
    PermissionChange,
    has_dynamic_permission,
    memories_of,
    permission_changes,
    writer_labels,
)
from rayrdma.model.operations import CHANGE_PERMISSION, READ_KINDS
from rayrdma.model.outcomes import NAK
from rayrdma.model.trace import (
    CameUp,
    Crashed,
    Decided,
    Event,
    LeaderChanged,
    Noted,
    Paused,
    Refused,
    Restarted,
    Resumed,
    WentDown,
)

from .labels import first_fitting, labels_of, read_labels
from .quorums import DecisionQuorum, Trace
from .shapes import (
    BAND_HEIGHT_PX,
    BYZANTINE,
    COLLAPSED_LANE_PX,
    COMPACT_LANE_PX,
    COMPACT_LINE_OFFSET_PX,
    LEFT_MARGIN_PX,
    MEMORY_LANE_PX,
    MEMORY_LINE_OFFSET_PX,
    PROCESS_LANE_PX,
    PROCESS_LINE_OFFSET_PX,
    TOP_MARGIN_PX,
    Arrow,
    Band,
    Lane,
    Layout,
    Mark,
    Shade,
    Stroke,
)
from .timeline import (
    MAX_DRAWN_EVENTS,
    SLOT_WIDTH_PX,
    Timeline,
    build_timeline,
    end_of_focus,
    parties_of,
    party_of,
    window,
)

MAX_PARTIES_ALWAYS_SHOWN = 16
"""Up to this many parties (processes and memories) all get a lane. In a larger run, only active ones do."""
MAX_ROOMY_PROCESSES = 6
"""The lanes of more processes than this are compact, so that ten of them and their memories fit a window."""
OPEN_ARROW_GAP_PX, OPEN_ARROW_WIDTH_PX = 15, 40
"""Pixel limits for an arrow that never arrives: its vertical gap to the target lane, and its maximum width."""

MARKS: dict[type[Event], str] = {
    Crashed: "crash",
    Restarted: "crash",
    WentDown: "crash",
    Decided: "decision",
    LeaderChanged: "leader",
    Noted: "note",
    Refused: "refusal",
}
"""Maps each event type that is drawn on a party's lane to its symbol."""

Legs = tuple[list[Arrow], list[Mark]]


def lay_out(
    observation: Observation,
    trace: Trace,
    deciding: Sequence[DecisionQuorum],
    focus: int | None = None,
    violation: int | None = None,
    max_events: int = MAX_DRAWN_EVENTS,
) -> Layout:
    """Return the layout of a run.

    The event at the trace position ``violation`` is marked. A run of more than ``max_events`` is cropped to end shortly
    after that event, or else after the position ``focus``, or else after its last decision.
    """
    has_latency = observation.links is not None and observation.links.latency != 1
    total, focus_end = len(trace.events), end_of_focus(trace.events, focus if violation is None else violation)
    positions = window(total, focus_end, max_events)
    first, last = positions.start, positions.stop
    timeline = build_timeline(trace.events, positions, trace.live, has_latency)
    layout = Layout(timeline.width, 0, timeline.unit, first, last, focus_end, total, timeline.ticks, timeline.x)
    crashes = _crashes(observation, trace, timeline, last)
    layout.lanes, layout.height = _lanes(observation, timeline, crashes, trace.has_effects)
    changed = permission_changes(observation, trace.events[:last]) if trace.has_effects else []
    if trace.has_effects:
        layout.bands = _bands(observation, changed, timeline, layout.lanes)
    layout.strokes = _Strokes(trace, timeline, layout.lanes, changed).all(deciding)
    layout.marks = _marks(timeline, layout.lanes)
    layout.shades = _shades(trace.events[:last], timeline, layout.lanes)
    if violation is not None:
        y = next(lane.y for lane in layout.lanes if lane.party == party_of(trace.events[violation]))
        layout.violation = Mark("violation", timeline.x[violation], y, -1, at=violation)
    for lane in layout.lanes:
        if lane.what == "process":
            layout.labels += labels_of(lane, timeline, observation.n, violation)
        else:
            layout.labels += read_labels(lane, timeline)
    return layout


def _crashes(observation: Observation, trace: Trace, timeline: Timeline, last: int) -> dict[str, float]:
    """Return the x coordinate of each party's crash before the position ``last``, which is 0 if it is not drawn."""
    crashes = {
        party_of(event): timeline.x.get(position, 0.0)
        for position, event in enumerate(trace.events[:last])
        if isinstance(event, Crashed)
    }
    # A process that crashed in an earlier round has no event in this one.
    silent = {f"p{id}" for id in observation.crashed if trace.has_effects}.difference(map(party_of, trace.events))
    return dict.fromkeys(silent, 0.0) | crashes


def _lanes(
    observation: Observation, timeline: Timeline, crashes: Mapping[str, float], has_effects: bool
) -> tuple[list[Lane], float]:
    """Return the lanes and the diagram's total height. The lane of a party with no events is collapsed."""
    parties = [*(f"p{id}" for id in range(observation.n)), *(f"m{number}" for number in range(observation.memories))]
    if len(parties) > MAX_PARTIES_ALWAYS_SHOWN:
        active = {party for _, event in timeline.drawn for party in parties_of(event)}
        parties = [party for party in parties if party in active]
    is_compact = sum(party[0] == "p" for party in parties) > MAX_ROOMY_PROCESSES
    left, right, y = LEFT_MARGIN_PX / 2, timeline.width - LEFT_MARGIN_PX / 2, float(TOP_MARGIN_PX)
    lanes: list[Lane] = []
    for party in parties:
        what, has_events = "process" if party[0] == "p" else "memory", party in timeline.by_party
        remarks = _remarks(observation, party, has_events, has_effects)
        if has_effects and not (has_events or remarks):
            height, line = COLLAPSED_LANE_PX, COLLAPSED_LANE_PX // 2
        elif what == "memory":
            height, line = MEMORY_LANE_PX + len(remarks) * BAND_HEIGHT_PX, MEMORY_LINE_OFFSET_PX
        elif is_compact:
            height, line = COMPACT_LANE_PX + len(remarks) * BAND_HEIGHT_PX, COMPACT_LINE_OFFSET_PX
        else:
            height, line = PROCESS_LANE_PX, PROCESS_LINE_OFFSET_PX
        if is_compact and what == "memory" and lanes[-1].what == "process":
            y += BAND_HEIGHT_PX  # the labels of reads would touch those of the last process
        end = max(left, crashes.get(party, right))
        lanes.append(Lane(party, what, int(party[1:]), y + line, left, end, party in crashes, remarks, is_compact))
        y += height
    return lanes, y + 12


def _remarks(observation: Observation, party: str, has_events: bool, has_effects: bool) -> tuple[str, ...]:
    """Return the lines below a party's name. Those of a memory name its bands."""
    if party[0] == "m":
        regions = filter(has_dynamic_permission, observation.regions if has_events and has_effects else ())
        return tuple(shorten(region.name, 15) for region in regions)
    number, names = int(party[1:]), observation.graph.names if observation.graph is not None else ()
    is_client = number >= observation.n - observation.protocol.clients
    remarks: tuple[str, ...] = (shorten(names[number], 15),) if number < len(names) else ()
    remarks += ("client",) * is_client + (BYZANTINE,) * (number in observation.byzantine)
    return remarks + ("left no trace",) * (not has_effects and not has_events)


def _bands(
    observation: Observation, changed: Sequence[PermissionChange], timeline: Timeline, lanes: Sequence[Lane]
) -> list[Band]:
    memories = memories_of(observation)
    bands = []
    for lane in lanes:
        if lane.what == "process" or not lane.remarks:
            continue
        for row, region in enumerate(filter(has_dynamic_permission, observation.regions)):
            permission, left, at = memories[lane.number].regions[region.name].permission, lane.left, 0
            own = [each for each in changed if (each.memory, each.region) == (lane.number, region.name)]
            for change in [each for each in own if each.before != each.after] + [None]:
                x = lane.right if change is None else timeline.x.get(change.position, lane.left)
                if x > left:
                    label = first_fitting(writer_labels(permission, observation.n), x - left - 6)
                    writers = tuple(sorted(permission.writers))
                    y = lane.y + 10 + row * BAND_HEIGHT_PX
                    bands.append(Band(lane.number, region.name, left, x, y, writers, label, at))
                if change is not None:
                    permission, left, at = change.after, x, change.position
    return bands


class _Strokes:
    """A builder for the arrows of operations and messages."""

    def __init__(
        self, trace: Trace, timeline: Timeline, lanes: Sequence[Lane], changed: Sequence[PermissionChange]
    ) -> None:
        self._trace = trace
        self._timeline = timeline
        self._y = {lane.party: lane.y for lane in lanes}
        self._changed = {change.position: change for change in changed}

    def all(self, deciding: Sequence[DecisionQuorum]) -> list[Stroke]:
        """Return a stroke for each visible operation and message, marking those that belong to a decision's quorum."""
        counted = {
            id(reply): (each.decided.process, each.position)
            for each in deciding
            for reply in (*each.exchanges, *each.messages)
        }
        strokes = []
        for exchange in self._trace.exchanges:
            arrows, marks = self._operation_arrows(exchange)
            if arrows:
                change = self._changed.get(exchange.effect if exchange.effect is not None else -1)
                tip = describe_exchange(exchange, self._when, change)
                by = counted.get(id(exchange), (None, 0))
                strokes.append(Stroke(exchange.process, f"m{exchange.memory}", tip, arrows, marks, *by))
        for message in self._trace.messages:
            arrows, marks = self._message_arrows(message)
            if arrows or marks:
                tip = describe_message(message, self._when)
                by = counted.get(id(message), (None, 0))
                strokes.append(Stroke(message.sender, f"p{message.to}", tip, arrows, marks, *by))
        return strokes

    def _operation_arrows(self, exchange: Exchange) -> Legs:
        """Return an operation's request and response arrows, and the mark where it takes effect.

        If a run on Ray has not recorded when the operation took effect, the mark is placed halfway.
        """
        start, effect, end = map(self._x, (exchange.issued, exchange.effect, exchange.responded))
        if start is effect is end is None:
            return [], []
        if self._trace.live and exchange.effect is None and start is not None and end is not None:
            effect = (start + end) / 2
        process, memory = self._y[f"p{exchange.process}"], self._y[f"m{exchange.memory}"]
        at = exchange.responded if exchange.effect is None else exchange.effect
        request = self._leg("request", start, process, effect, memory)
        response = self._leg("response", effect, memory, end, process, exchange.response is NAK)
        arrows = self._during(request, exchange.issued, at) + self._during(response, at, exchange.responded)
        if effect is None:
            return arrows, []
        return arrows, [Mark(self._kind(exchange), effect, memory, exchange.process, at=at or 0)]

    def _kind(self, exchange: Exchange) -> str:
        if exchange.response is NAK:
            return "nak"
        if exchange.effect is None:
            return "unseen"
        if exchange.operation is CHANGE_PERMISSION:
            change = self._changed[exchange.effect]
            return "permission" if change.before != change.after else "no-change"
        return "read" if exchange.operation in READ_KINDS else "write"

    def _message_arrows(self, message: Message) -> Legs:
        if message.lost is not None:
            return self._lost_message_arrows(message, message.lost)
        start, end = self._x(message.sent), self._x(message.delivered)
        if start is end is None:
            return [], []
        y1, y2 = self._y[f"p{message.sender}"], self._y[f"p{message.to}"]
        if message.sender == message.to:
            return [], [Mark("self", end, y1, message.sender, at=message.delivered or 0)] if end is not None else []
        return self._during(self._leg("message", start, y1, end, y2), message.sent, message.delivered), []

    def _lost_message_arrows(self, message: Message, lost: int) -> Legs:
        """Return an arrow that ends in a cross: at a receiver that is down, or else short of the receiver."""
        start, end = self._x(message.sent), self._x(lost)
        if start is end is None:
            return [], []
        y1, y2 = self._y[f"p{message.sender}"], self._y[f"p{message.to}"]
        is_on_link = end is None or message.sent == lost - 1 or end == start
        arrows = self._during(self._leg("message", start, y1, None if is_on_link else end, y2), message.sent, lost)
        for arrow in arrows:
            arrow.open = True
        return arrows, [
            Mark("loss", arrow.x2, arrow.y2, message.sender, at=lost) for arrow in arrows if end is not None
        ]

    def _during(self, arrows: list[Arrow], start: int | None, end: int | None) -> list[Arrow]:
        """Set the trace positions between which the arrows are in flight, and return the arrows."""
        for arrow in arrows:
            arrow.at, arrow.arrives = start or 0, len(self._trace.events) if end is None else end
        return arrows

    def _leg(
        self, kind: str, start: float | None, y1: float, end: float | None, y2: float, nak: bool = False
    ) -> list[Arrow]:
        """Return a list of at most one arrow.

        An arrow that never arrives stops short of its target. One that starts before the visible range is shortened.
        """
        if end is not None:
            return [
                Arrow(kind, end - SLOT_WIDTH_PX if start is None else start, y1, end, y2, begun=start is None, nak=nak)
            ]
        if start is None:
            return []
        x, y = (
            min(start + OPEN_ARROW_WIDTH_PX, self._timeline.width - 12),
            y2 - math.copysign(OPEN_ARROW_GAP_PX, y2 - y1),
        )
        return [Arrow(kind, start, y1, x, y, open=True, nak=nak)]

    def _x(self, position: int | None) -> float | None:
        return None if position is None else self._timeline.x.get(position)

    def _when(self, position: int) -> str:
        unit = " µs" if self._trace.live else " ms" if self._timeline.is_timed else ""
        return self._timeline.format_time(self._trace.events[position].time) + unit


def _marks(timeline: Timeline, lanes: Sequence[Lane]) -> list[Mark]:
    y = {lane.party: lane.y for lane in lanes}
    marks = []
    for position, event in timeline.drawn:
        if kind := MARKS.get(type(event)):
            party = party_of(event)
            process = int(party[1:]) if party[0] == "p" else -1
            marks.append(Mark(kind, timeline.x[position], y[party], process, describe_party_event(event), position))
    return marks


def _shades(events: Sequence[Event], timeline: Timeline, lanes: Sequence[Lane]) -> list[Shade]:
    """Return the pauses and downtimes that reach into the drawn part, with which ``events`` end."""
    of = {lane.number: lane for lane in lanes if lane.what == "process"}
    ended: list[Shade] = []
    lasting: dict[int, Shade] = {}
    for position, event in enumerate(events):
        if isinstance(event, Paused | WentDown) and (lane := of.get(event.process)):
            left, at = (timeline.x[position], position) if position in timeline.x else (lane.left, -1)
            lasting[event.process] = Shade(event.process, left, lane.right, lane.y, at, isinstance(event, WentDown))
        elif isinstance(event, Resumed | CameUp) and (lane := of.get(event.process)):
            # A pause may have begun in an earlier round.
            since_start = Shade(event.process, lane.left, lane.right, lane.y, -1, isinstance(event, CameUp))
            shade = lasting.pop(event.process, since_start)
            if position in timeline.x:
                ended.append(replace(shade, right=timeline.x[position]))
    return [*ended, *lasting.values()]
