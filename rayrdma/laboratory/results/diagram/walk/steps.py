"""Splits a run into steps for the page: each step's event, its state changes, and the alternative next events.

The first round of a simulated run is rerun, to inspect its processes between events. Any other run is split into steps
from its trace alone.

The *walk* is the page's step-by-step view. A *party* is a process or a memory, and a *row* is one (name, value) item of
its displayed state. A *play* is a schedule as text, which ``rayrdma play`` runs.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Container, Iterator, Sequence
from contextlib import redirect_stderr, redirect_stdout
from io import StringIO
from itertools import groupby

import msgspec

from rayrdma.laboratory.checks.observation import Observation
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.laboratory.results.diagram.formatting import format_parties, format_trace_value, operation_labels
from rayrdma.laboratory.results.diagram.walk.inspection import forget_inspection, inspect_process
from rayrdma.laboratory.results.diagram.walk.state_table import SECTIONS, Row, StateTable
from rayrdma.laboratory.simulator.engine import Choices
from rayrdma.laboratory.simulator.explore.pending import (
    CHANGED,
    DELIVERY,
    EFFECT,
    NO_PROCESS,
    RESPONSE,
    TIMER,
    describe_pending,
    response_of,
)
from rayrdma.laboratory.simulator.explore.play import play_line
from rayrdma.laboratory.simulator.explore.run_to_play import (
    ConvertedPlay,
    HandledEvent,
    convert_to_play,
    replay_first_round,
)
from rayrdma.laboratory.simulator.stepper import Entry, Stepper
from rayrdma.model.errors import RayrdmaError
from rayrdma.model.operations import CHANGE_PERMISSION, READ_REGION
from rayrdma.model.trace import (
    CameUp,
    Crashed,
    Decided,
    Event,
    Issued,
    Lost,
    Noted,
    Paused,
    Refused,
    Restarted,
    Resumed,
    Sent,
    WentDown,
    encode_trace,
)

from ..quorums import Trace
from ..shapes import Layout
from ..timeline import party_of

MAX_RERUN_PARTIES = 40
"""The most processes and memories for which a run is rerun. `MAX_RERUN_EVENTS` limits its events in the same way.

Beyond these limits the page would be too large: each step has an option for each pair of processes, and a play lists
every event from the start.
"""
MAX_RERUN_EVENTS = 5_000
FAULTS = (Crashed, Restarted, WentDown, CameUp, Paused, Resumed)


class Step(msgspec.Struct, omit_defaults=True):
    """One event together with its party's reaction. The first step stands for everything before the diagram starts.

    Attributes:
        end: the position in the drawn trace just after this step.
        place: the (x, y) coordinates of the event in the diagram, or None if it is not drawn.
        told: the sentences that describe the step.
        changes: the index and new value of each row that the step changed. A value of None removes the row.
        lines: the number of lines of the play that lead to this step, or None if no play does.
    """

    end: int
    place: tuple[float, float] | None
    told: list[str]
    changes: list[tuple[int, str | None]]
    lines: int | None = None


class Landmark(msgspec.Struct):
    """An event that the page links to: a fault, a decision, or one that a violation is about.

    Attributes:
        place: the (x, y) coordinates of the event in the diagram.
        told: the sentence that describes the event.
        group: the heading under which the page lists it.
    """

    step: int
    place: tuple[float, float]
    told: str
    group: str


class Offer(msgspec.Struct):
    """An event that could come next instead of the recorded one.

    Attributes:
        line: the event as a line of a play.
        detail: information that the line omits, such as a message's content.
        under_way: True if the event is already pending in the simulator.
        needs: the parties that must be alive for the event to have an effect.
        ends: the member of ``needs`` that the event removes, for example by crashing it. Empty if none.
        spans: the inclusive ranges of steps at which the event is offered.
    """

    line: str
    detail: str
    under_way: bool
    needs: tuple[str, ...]
    ends: str
    spans: list[list[int]]


class Walk(msgspec.Struct):
    """All the data that the page's script needs to step through a run.

    Attributes:
        rows: the key of every state row that exists at any step.
        first: the position of the first drawn event in the drawn trace.
        lanes: for each drawn event, the index of its party in ``parties``.
        trips: for each drawn event that is an arrival, how many positions earlier its trip began; otherwise 0.
        landmarks: the landmarks by their positions.
        headers, lines: the header lines and event lines of the run as a play.
        offers: the alternative next events, in the order in which they are due.
        why: the sentence shown at steps that no play leads to, explaining why they offer no alternatives.
        violation: the position of the landmark with which a violation first shows, or None.
    """

    parties: list[str]
    rows: list[Row]
    steps: list[Step]
    first: int
    lanes: list[int]
    trips: list[int]
    landmarks: dict[int, Landmark]
    why: str = ""
    headers: Sequence[str] = ()
    lines: Sequence[str] = ()
    offers: Sequence[Offer] = ()
    sections: Sequence[str] = SECTIONS
    violation: int | None = None


def walk_of(
    observation: Observation,
    all_events: Sequence[Event],
    drawn: Trace,
    layout: Layout,
    cited: Container[int],
    rounds: int,
    made_by: tuple[Scenario, Choices] | None,
) -> Walk:
    """Return the steps of the drawn part of a run.

    Args:
        all_events: the complete trace.
        drawn: the trace without the events that the diagram filters out, such as idle polls.
        cited: the positions in ``drawn`` of the events that a violation is about.
        made_by: the scenario and scheduling choices with which to rerun the round, or None if they are unknown.
    """
    steps = _Steps(observation, all_events, drawn, layout, cited)
    if observation.live:
        why = "this run was on Ray, which does not record the events in flight"
    elif made_by is None:
        why = "the scenario and schedule of this run are unknown"
    elif rounds > 1:
        why = "a play can describe only the first round, and this is a later one"
    elif observation.n + observation.memories > MAX_RERUN_PARTIES:
        why = f"this run has more than {MAX_RERUN_PARTIES} processes and memories"
    elif steps.rerun_end > MAX_RERUN_EVENTS:
        why = f"this run has more than {MAX_RERUN_EVENTS:,} events"
    else:
        # Discard what the protocol prints during the rerun, because the original run has already printed it.
        with redirect_stdout(StringIO()), redirect_stderr(StringIO()):
            why = steps.by_simulator(*made_by)
        if not why:
            return steps.walk
        steps = _Steps(observation, all_events, drawn, layout, cited)
    steps.by_trace()
    steps.walk.why = f"Only the trace is shown, and no other events are offered: {why}."
    return steps.walk


class _Steps:
    """A builder that fills in a `Walk`, either from the trace alone or by rerunning the simulator.

    Attributes:
        last: the position in the unfiltered trace at which the walk ends.
        rerun_end: the position up to which a rerun is needed. If the walk is too long to rerun, that is the end of the
            violation or the decisions, and the later steps come from the trace.
    """

    def __init__(
        self, observation: Observation, all_events: Sequence[Event], drawn: Trace, layout: Layout, cited: Container[int]
    ) -> None:
        self._all_events, self._drawn, self._layout, self._cited = all_events, drawn.events, layout, cited
        self._n, self._is_live = observation.n, observation.live
        self._y = {lane.party: lane.y for lane in layout.lanes}
        kept = set(map(id, drawn.events))
        self._positions = [position for position, event in enumerate(all_events) if id(event) in kept]
        self._first = self._unfiltered(layout.first) if layout.first else 0
        self.last = self._unfiltered(layout.last)
        self.rerun_end = self.last if self.last <= MAX_RERUN_EVENTS else self._unfiltered(layout.focus_end)
        self._state_table = StateTable(observation)
        self._rows: dict[Row, int] = {}
        positions, sources = range(layout.first, layout.last), drawn.sources()
        numbers = {party: number for number, party in enumerate(self._y)}
        lanes = [numbers[party_of(drawn.events[at])] for at in positions]
        trips = [at - sources.get(at, at) for at in positions]
        violation = None if layout.violation is None else layout.violation.at
        self.walk = Walk(list(self._y), [], [], layout.first, lanes, trips, {}, violation=violation)

    def _unfiltered(self, position: int) -> int:
        return self._positions[position] if position < len(self._positions) else len(self._all_events)

    def by_trace(self) -> None:
        """Build the steps from the trace alone."""
        for event in self._all_events[: self._first]:
            self._state_table.apply_event(event)
        self._add(self._first, self._first, [])
        self._continue_by_trace(self._first)

    def _continue_by_trace(self, first: int) -> None:
        """Add the steps from the position ``first`` on. Each is one event plus the same process's immediate actions."""
        all_events = self._all_events
        for last in range(first + 1, self.last + 1):
            follows = last < self.last and _is_action(all_events[last], all_events[last - 1], self._is_live)
            if not (follows and party_of(all_events[last]) == party_of(all_events[first])):
                sentences = self._apply_events(first, last)
                if sentences:
                    self._add(first, last, sentences)
                first = last

    def by_simulator(self, scenario: Scenario, choices: Choices) -> str:
        """Build the steps by rerunning the simulator. Return the reason for a failure, or an empty string on success.

        A step is a simulator event that is drawn or that changes a row.
        """
        happenings: list[HandledEvent] = []
        after: list[int] = []  # for each step, the number of simulator events completed so far

        def see(stepper: Stepper, happening: HandledEvent) -> bool:
            if happening.first >= self.rerun_end < len(self._all_events) or len(happenings) > MAX_RERUN_EVENTS:
                return False
            happenings.append(happening)
            if self._apply_happening(stepper, happening):
                after.append(len(happenings))
            return True

        try:
            trace = replay_first_round(scenario, choices, see)
        except RayrdmaError:
            trace = ()
        if len(happenings) > MAX_RERUN_EVENTS:
            return f"this run has more than {MAX_RERUN_EVENTS:,} events"
        end = max(self.rerun_end, happenings[-1].last if happenings else 0)
        if not after or encode_trace(list(trace[:end])) != encode_trace(list(self._all_events[:end])):
            return "a rerun produced a different trace"
        self._offer(convert_to_play(scenario, choices, happenings, trace, set(after)), after)
        if end < self.last:
            for process in range(self._n):
                forget_inspection(process, self._state_table)
            self._continue_by_trace(end)
            self.walk.why = (
                self.walk.why or f"Only the trace is shown here: this run has more than {MAX_RERUN_EVENTS:,} events."
            )
        return ""

    def _apply_happening(self, stepper: Stepper, happening: HandledEvent) -> bool:
        """Apply the effects of a simulator event, and return whether the event became a step."""
        entry, first, last = happening.entry, happening.first, happening.last
        sentences = self._apply_events(first, last)
        if last < self._first:
            return False
        begins = not self.walk.steps
        kind, whose = ("", NO_PROCESS) if entry is None else describe_pending(entry)[:2]
        # After a crash, inspect every process: the description of a wait includes how many parties are alive.
        crash = any(isinstance(event, Crashed) for event in self._all_events[first:last])
        if begins or crash or whose == NO_PROCESS:
            for process in stepper.processes:
                inspect_process(stepper, process.id, self._state_table)
        elif kind != EFFECT:
            inspect_process(stepper, whose, self._state_table)
        if (
            entry is not None
            and kind in (TIMER, CHANGED)
            and (sentences or (first == last and self._state_table.changed()))
        ):
            sentences = [play_line(entry), *sentences]  # the trace has no event for a wake-up, so describe it here
        if begins or sentences:
            self._add(first, last, sentences)
        return begins or bool(sentences)

    def _apply_events(self, first: int, last: int) -> list[str]:
        """Apply the events from ``first`` up to ``last``. Return their descriptions, or [] if none is drawn."""
        sentences = [self._state_table.apply_event(event) for event in self._all_events[first:last]]
        drawn = range(bisect_left(self._positions, first), bisect_left(self._positions, last))
        for at in drawn:
            event = self._drawn[at]
            group = "faults" if isinstance(event, FAULTS) else "decisions" if isinstance(event, Decided) else ""
            if (group or at in self._cited) and at in self._layout.x:
                # A landmark is drawn, so these events become the next step.
                told = sentences[self._positions[at] - first]
                self.walk.landmarks[at] = Landmark(len(self.walk.steps), self._place(at), told, group or "violation")
        return list(_merge_broadcasts(self._all_events[first:last], sentences, self._n)) if drawn else []

    def _place(self, position: int) -> tuple[float, float]:
        return round(self._layout.x[position], 1), self._y[party_of(self._drawn[position])]

    def _add(self, first: int, last: int, sentences: list[str]) -> None:
        start, end = bisect_left(self._positions, first), bisect_left(self._positions, last)
        # The first step of a cropped diagram may begin before the part that is drawn.
        start = max(start, self._layout.first)
        place = self._place(start) if start < min(end, self._layout.last) else None
        changes = [(self._number(row), value) for row, value in self._state_table.changes() if row[0] in self._y]
        self.walk.steps.append(Step(end, place, sentences, changes))

    def _number(self, row: Row) -> int:
        if row not in self._rows:
            self._rows[row] = len(self.walk.rows)
            self.walk.rows.append(row)
        return self._rows[row]

    def _offer(self, converted: ConvertedPlay, after: Sequence[int]) -> None:
        walk, counts = self.walk, [0]
        for lines in converted.lines:
            counts.append(counts[-1] + len(lines))
        offers: dict[tuple[tuple[int, ...], str], Offer] = {}
        for number, (step, happenings) in enumerate(zip(walk.steps, after, strict=True)):
            if happenings not in converted.options:
                break
            step.lines = counts[happenings]
            for option in converted.options[happenings]:
                if (offer := offers.get((option.due, option.line))) is None:
                    offer = Offer(option.line, _detail(option.entry), bool(option.due), option.needs, option.ends, [])
                    offers[option.due, option.line] = offer
                if offer.spans and offer.spans[-1][1] == number - 1:
                    offer.spans[-1][1] = number
                else:
                    offer.spans.append([number, number])
        walk.headers, walk.lines = converted.headers, [line for lines in converted.lines for line in lines]
        walk.offers = [offers[key] for key in sorted(offers)]
        walk.why = f"No other events are offered here: {converted.why}." if converted.why else ""


def _merge_broadcasts(events: Sequence[Event], sentences: Sequence[str], n: int) -> Iterator[str]:
    """Yield the events' sentences, with only one for consecutive sends of the same message."""

    def key(index: int) -> object:
        event = events[index]
        return (event.process, sentences[index].partition(": ")[2]) if isinstance(event, Sent) else index

    for _, group in groupby(range(len(events)), key):
        indexes = list(group)
        to = [f"p{event.to}" for index in indexes if isinstance(event := events[index], Sent)]
        if len(to) > 1:
            whom = "all" if len(to) == len(set(to)) == n else format_parties(to)
            yield sentences[indexes[0]].replace(f" to {to[0]}:", f" to {whom}:", 1)
        else:
            yield sentences[indexes[0]]


def _is_action(event: Event, previous: Event, is_live: bool) -> bool:
    """Return whether an event belongs to the step in progress. A loss does if it comes with its send."""
    if isinstance(event, Lost):
        return isinstance(previous, Sent) and previous.time == event.time
    # A simulated step takes no time, so a later action comes from a timer, and the previous event is not its cause.
    return isinstance(event, Issued | Sent | Decided | Noted | Refused) and (is_live or previous.time == event.time)


def _detail(entry: Entry | None) -> str:
    """Return the details that an event's line in a play omits, such as a message's content."""
    if entry is None:
        return ""
    kind, _, _, about = describe_pending(entry)
    if kind == DELIVERY:
        return format_trace_value(about, 80)
    if kind == EFFECT and about.kind is not READ_REGION:
        return operation_labels(about.kind, about.region, about.register, about.argument)[0]
    if kind == RESPONSE and about.kind is not CHANGE_PERMISSION:
        return format_trace_value(response_of(entry), 80)
    return ""
