"""Selects the part of a trace to draw, and positions each of its events on the time axis.

Time runs from left to right, and each instant has a column. Events that happen to one party (a process or a memory) at
the same instant take consecutive slots in that column, in trace order. A process's reaction to an event shares that
event's slot. Simulated time is measured in *delays* (one-way trips), or in milliseconds if trips take other times. A
*trace position* is an event's index in the trace.

On Ray, processes on one host share a clock, but each host's clock counts from its own boot. The merged event log of all
processes can therefore show a message arriving before it was sent, so the clocks are shifted to respect causality.
"""

from __future__ import annotations

import itertools
import math
import statistics
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any

import msgspec

from rayrdma.laboratory.results.diagram.exchanges import messages_of
from rayrdma.model.cached import cached_property
from rayrdma.model.trace import (
    Crashed,
    Decided,
    Delivered,
    Event,
    Issued,
    Lost,
    Noted,
    Refused,
    Responded,
    Sent,
    TookEffect,
)

from .shapes import LEFT_MARGIN_PX, RIGHT_MARGIN_PX, Tick

MAX_DRAWN_EVENTS = 100_000
"""The maximum number of events drawn. A longer trace is cropped to end near its violation or its decisions."""
EVENTS_AFTER_DECISION = 40
"""The number of events that a cropped diagram shows after the last decision, if the trace has that many."""
PREFERRED_WIDTH_PX, MIN_DELAY_WIDTH_PX, MAX_DELAY_WIDTH_PX = 900, 44, 110
"""The preferred width of a diagram, and the minimum and maximum width of one delay, in pixels.

A short run is scaled to the preferred width, so that it fits a 1,280-pixel window. A long run is wider.
"""
MIN_USUAL_GAP_WIDTH_PX = 26
"""The minimum width of the median gap between instants, if the axis is in milliseconds. It has many more instants."""
SLOT_WIDTH_PX = 15
MAX_GAP_DELAYS = 4
"""The longest gap between events that is drawn to scale, in delays. A longer gap is shortened."""
MAX_DECIMALS = 6
"""The decimals of a millisecond that a simulated time can have."""
MIN_MESSAGE_LATENCY_S = 1e-7
"""The minimum latency assumed for a message when aligning clocks, in seconds."""


@dataclass(frozen=True)
class Timeline:
    """The horizontal positions of the drawn events.

    Attributes:
        drawn: the (trace position, event) pairs that are drawn.
        x: maps each drawn trace position to its x coordinate.
        width: the width of the whole diagram, in pixels.
        live: True for a run on Ray, whose times are in seconds rather than delays.
        began: the clock time that the axis of a run on Ray shows as 0.
        is_timed: True for a simulation whose times are shown in milliseconds, with gaps on a logarithmic scale.
    """

    drawn: Sequence[tuple[int, Event]]
    x: dict[int, float]
    ticks: list[Tick]
    width: float
    live: bool
    began: float
    is_timed: bool = False

    @property
    def unit(self) -> str:
        """The unit of the time axis."""
        return "µs since the first event of the run" if self.live else "ms" if self.is_timed else "delays"

    @cached_property
    def by_party(self) -> dict[str, list[tuple[int, Event]]]:
        """The items of ``drawn``, by the party on whose lane they are drawn."""
        found: dict[str, list[tuple[int, Event]]] = {}
        for item in self.drawn:
            found.setdefault(party_of(item[1]), []).append(item)
        return found

    def format_time(self, time: float, decimals: int = MAX_DECIMALS) -> str:
        """Format a time in the unit of the axis."""
        if self.live:
            return f"{(time - self.began) * 1e6:,.0f}"
        return f"{time:,.{decimals}f}".rstrip("0").rstrip(".") if self.is_timed else f"{time:.0f}"


def end_of_focus(events: Sequence[Event], focus: int | None = None) -> int:
    """Return the trace position shortly after ``focus``, which defaults to the last decision, or else to the end."""
    if focus is None:
        decided = (at for at in range(len(events) - 1, -1, -1) if isinstance(events[at], Decided))
        focus = next(decided, len(events))
    return min(len(events), focus + 1 + EVENTS_AFTER_DECISION)


def window(total: int, focus_end: int, max_events: int) -> range:
    """Return the trace positions to draw: all, or else ``max_events`` of them that reach at least to ``focus_end``."""
    last = max(min(total, max_events), focus_end)
    return range(max(0, last - max_events), last)


def build_timeline(events: Sequence[Event], positions: range, live: bool, has_latency: bool = False) -> Timeline:
    """Return the `Timeline` of the events at ``positions``. ``has_latency`` says that a trip is not one delay."""
    drawn = [(position, events[position]) for position in positions]
    slots = _slots(drawn)
    deepest: dict[float, int] = {}
    for position, event in drawn:
        deepest[event.time] = max(deepest.get(event.time, 0), slots[position])
    times = sorted(deepest)
    is_timed = not live and (has_latency or any(event.time % 1 for event in events))
    gaps = [later - earlier for earlier, later in itertools.pairwise(times)]
    decimals = MAX_DECIMALS
    if is_timed and gaps:
        # One run can have microseconds of CPU time and minutes of timeouts, so no linear scale shows both.
        usual = statistics.median_low(gaps)
        gaps = [0.4 + 0.6 * math.log2(1 + gap / usual) for gap in gaps]
        decimals = min(MAX_DECIMALS, max(1, 1 - math.floor(math.log10(usual))))
    if live:
        widths = [14 + 9 * math.log2(1 + gap * 1e6) for gap in gaps]
    else:
        room = PREFERRED_WIDTH_PX - sum(deepest.values()) * SLOT_WIDTH_PX
        widths = _widths(gaps, room, MIN_USUAL_GAP_WIDTH_PX if is_timed else MIN_DELAY_WIDTH_PX)
    columns: dict[float, float] = {}
    timeline = Timeline(drawn, {}, [], 0, live, events[0].time if events else 0.0, is_timed)
    right = float(LEFT_MARGIN_PX)
    for time, gap, width in zip(times, (0.0, *gaps), (0.0, *widths), strict=False):
        columns[time] = right + width
        right = columns[time] + deepest[time] * SLOT_WIDTH_PX
        cut = not live and gap > MAX_GAP_DELAYS
        timeline.ticks.append(Tick(columns[time], right, timeline.format_time(time, decimals), cut))
    x = {position: columns[event.time] + slots[position] * SLOT_WIDTH_PX for position, event in drawn}
    return Timeline(drawn, x, timeline.ticks, right + RIGHT_MARGIN_PX, live, timeline.began, is_timed)


def party_of(event: Event) -> str:
    """Return the name of the lane on which an event is drawn, such as ``p0`` or ``m2``."""
    match event:
        case TookEffect():
            return f"m{event.memory}"
        case Crashed():
            return f"{event.what[0]}{event.number}"
    return f"p{event.process}"  # type: ignore[attr-defined]


def parties_of(event: Event) -> Iterable[str]:
    """Yield every process and memory involved in an event."""
    yield party_of(event)
    match event:
        case TookEffect():
            yield f"p{event.process}"
        case Issued() | Responded():
            yield f"m{event.memory}"
        case Sent() | Lost():
            yield f"p{event.to}"
        case Delivered():
            yield f"p{event.sender}"


def _slots(drawn: Sequence[tuple[int, Event]]) -> dict[int, int]:
    taken: dict[tuple[str, float], int] = {}
    slots: dict[int, int] = {}
    for position, event in drawn:
        lane = party_of(event), event.time
        before = taken.get(lane, -1)
        # A party's own action shares the slot of the event that triggered it.
        is_action = isinstance(event, Issued | Sent | Lost | Decided | Noted | Refused)
        slots[position] = taken[lane] = max(before, 0) if is_action else before + 1
    return slots


def _widths(gaps: Sequence[float], room: float, min_pixels: float) -> list[float]:
    """Return the pixels of a simulation's gaps, which fill ``room`` if a gap of 1 then has a readable width."""
    shortened = [min(gap, MAX_GAP_DELAYS) for gap in gaps]
    pixels = min(MAX_DELAY_WIDTH_PX, max(min_pixels, room / max(1.0, sum(shortened))))
    return [gap * pixels for gap in shortened]


def align_clocks(log: Sequence[Any]) -> tuple[list[Event], dict[int, float]]:
    """Return the log with corrected times, and the seconds by which each corrected clock was moved forward.

    Each clock is moved by the smallest amount at which no message arrives before it was sent. Clocks that need no
    correction are left unchanged.
    """
    ahead: dict[int, float] = defaultdict(float)
    ways = _min_latencies(log)
    # Relax the constraints as in Bellman-Ford: a longest causal path visits each process at most once.
    for _ in range(len({sender for sender, _ in ways}) + 1):
        for (sender, to), slack in ways.items():
            ahead[to] = max(ahead[to], ahead[sender] - slack)
    corrected = {process: seconds for process, seconds in ahead.items() if seconds > 0}
    events = [
        msgspec.structs.replace(event, time=event.time + corrected[event.process])
        if getattr(event, "process", None) in corrected
        else event
        for event in log
    ]
    return events, corrected


def _min_latencies(log: Sequence[Event]) -> dict[tuple[int, int], float]:
    """Return, for each (sender, receiver) pair, the smallest apparent message latency minus `MIN_MESSAGE_LATENCY_S`."""
    slack: dict[tuple[int, int], float] = defaultdict(lambda: math.inf)
    for message in messages_of(log):
        if message.sent is not None and message.delivered is not None and message.sender != message.to:
            latency = log[message.delivered].time - log[message.sent].time - MIN_MESSAGE_LATENCY_S
            slack[message.sender, message.to] = min(latency, slack[message.sender, message.to])
    return slack
