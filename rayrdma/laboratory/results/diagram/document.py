"""Assembles the HTML page of a run: a summary of the outcome, the space-time diagram and its legend.

A run consists of *rounds*, each of which executes the protocol once.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import zip_longest

from rayrdma.laboratory.checks.observation import Observation
from rayrdma.laboratory.faults.listing import list_faults
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.laboratory.results.diagram.formatting import format_parties, format_trace_value
from rayrdma.laboratory.results.diagram.permissions import has_dynamic_permission
from rayrdma.laboratory.results.diagram.styles import DIAGRAM_CSS
from rayrdma.laboratory.simulator.engine import Choices
from rayrdma.model.errors import UsageError
from rayrdma.model.trace import Event

from .. import html
from ..html import escape_text
from ..quantities import format_party_counts, seconds
from ..result import VIOLATED
from .drawing import PROCESS_COLOUR_COUNT, draw_arrow, draw_diagram, draw_mark
from .layout import lay_out
from .quorums import DecisionQuorum, Trace, disagreement, original_decision
from .shapes import Arrow, Layout, Mark
from .slots import describe_slots, without_idle_reads
from .timeline import MAX_DRAWN_EVENTS, align_clocks
from .walk import markup
from .walk.steps import Walk, walk_of

MAX_SUMMARY_ITEMS = 8
MAX_UNFOLDED_DECISIONS = 4
"""A longer list of decisions starts collapsed, because it would push the diagram out of the window."""


def page(
    observation: Observation,
    verdict: str = "",
    reason: str = "",
    faults: Sequence[str] = (),
    rounds: int = 1,
    made_by: tuple[Scenario, Choices] | None = None,
    violation_at: int | None = None,
    cited: Sequence[Sequence[Event]] = (),
    max_events: int = MAX_DRAWN_EVENTS,
) -> str:
    """Return a self-contained HTML page with the space-time diagram of one round.

    Args:
        observation: the round to draw. If it has no trace, the events that its processes logged are drawn instead.
        verdict: the outcome of the run, such as ``decided`` or ``violated``. If empty, no outcome is shown.
        reason: the explanation of the verdict.
        faults: a description of each injected fault.
        rounds: the number of rounds in the run. ``observation`` is the last of them.
        made_by: the scenario and scheduling choices of the round. They let the simulator rerun it to show process state
            that the trace does not record.
        violation_at: the position of the event with which a violation first shows, in the trace or, if there is none,
            in the log. The page marks that event and opens at it, unless its URL has a fragment, such as ``#step=3``.
        cited: for each line of ``reason``, the events of ``observation`` to whose steps it links.
        max_events: the number of events to which a longer trace is cropped.
    Raises:
        UsageError: there is no event at ``violation_at``.
    """
    recorded = observation.log if observation.trace is None else observation.trace
    if violation_at is not None and not 0 <= violation_at < len(recorded):
        raise UsageError(f"the run has {len(recorded)} events, and none at {violation_at}; pass a position or None")
    violating = [] if violation_at is None else [recorded[violation_at]]
    all_events, corrected, (violating, *cited) = _ordered_events(observation, [violating, *cited])
    marked = [event for line in (violating, *cited) for event in line]
    events, idle_reads = without_idle_reads(all_events, marked) if observation.protocol.clients else (all_events, 0)
    marked_ids = set(map(id, marked))
    positions = {id(event): position for position, event in enumerate(events) if id(event) in marked_ids}
    trace = Trace(events, observation.live, has_effects=observation.trace is not None)
    deciding = trace.decision_quorums()
    # Problems other than consensus may allow different decisions, so point them out only if the run may be wrong.
    differing = disagreement(deciding) if verdict in ("", VIOLATED) else None
    roots = tuple(original_decision(each, deciding) for each in differing) if differing else ()
    both = [party for party in roots[0].parties if party in roots[1].parties] if roots else []
    violation = positions[id(violating[0])] if violating else None
    focus = max((each.position for each in roots), default=None)
    layout = lay_out(observation, trace, deciding, focus, violation, max_events)
    walk = walk_of(observation, all_events, trace, layout, set(positions.values()), rounds, made_by)
    if layout.violation is not None:
        layout.violation.tip = f"The violation first shows here: {walk.landmarks[layout.violation.at].told}"
    links = [_links(walk, (positions[id(event)] for event in line)) for line in cited]
    if violation is not None and not any(links):
        links = [_links(walk, [violation])]
    parts = [
        _head(observation, faults, rounds, _outcome(verdict, reason, links) if verdict else ""),
        _quorums(deciding, roots, both, walk) if deciding or observation.protocol.decides else "",
        *(f"<p>{escape_text(text)}</p>" for text in _caveats(observation, layout, idle_reads, corrected)),
        markup.wrap_diagram(draw_diagram(layout, both), walk),
        _legend(trace.has_effects, layout),
        f'<div id="tip"></div>\n<script>{markup.SCRIPT}</script>',
    ]
    title = f"{observation.protocol.name}{f': {verdict}' if verdict else ''}"
    return html.page(title, parts, DIAGRAM_CSS + markup.WALK_CSS)


def _ordered_events(
    observation: Observation, groups: Sequence[Sequence[Event]]
) -> tuple[Sequence[Event], Mapping[int, float], list[list[Event]]]:
    """Return the events in causal order, the corrections of the clocks, and the counterparts of ``groups`` of events.

    Correcting an event's time replaces the event. One that is not of this run has no counterpart.
    """
    recorded = observation.log if observation.trace is None else observation.trace
    events, corrected = align_clocks(recorded) if observation.trace is None else (recorded, {})
    wanted = {id(event) for group in groups for event in group}
    new = {id(old): event for old, event in zip(recorded, events, strict=True) if id(old) in wanted}
    counterparts = [[new[id(event)] for event in group if id(event) in new] for group in groups]
    if observation.trace is None:
        events = sorted(events, key=lambda event: event.time)
    return events, corrected, counterparts


def _links(walk: Walk, positions: Iterable[int]) -> str:
    """Return links to the steps of the events at these trace positions, if they are drawn."""
    steps = [(at, walk.landmarks[at].step) for at in positions if at in walk.landmarks]
    return ",".join(f' <a href="#step={step}" data-event="{at}">step {step}</a>' for at, step in steps)


def _outcome(verdict: str, reason: str, links: Sequence[str]) -> str:
    lines = escape_text(f"{verdict}: {reason}").split("\n")
    linked = "\n".join(line + link for line, link in zip_longest(lines, links[: len(lines)], fillvalue=""))
    return f'<p class="verdict{" bad" if verdict == VIOLATED else ""}">{linked}</p>'


def _head(observation: Observation, faults: Sequence[str], rounds: int, outcome: str) -> str:
    clients = observation.protocol.clients
    inputs = ", ".join(
        f"p{id} {format_trace_value(value, 24)}" for id, value in enumerate(observation.inputs[:MAX_SUMMARY_ITEMS])
    )
    more = len(observation.inputs) - MAX_SUMMARY_ITEMS
    proposed = "" if clients else f" Proposed: {escape_text(inputs + (f' and {more} more' if more > 0 else ''))}."
    links = "" if observation.links is None else f" Links: {escape_text(str(observation.links))}."
    which = f" of the last of {rounds:,} rounds" if rounds > 1 else ""
    return (
        f"<header><h1>{escape_text(observation.protocol.name)}<small>space-time diagram{which}</small></h1>"
        f'<p class="lead">{format_party_counts(observation.n, clients, observation.memories)}.{proposed} '
        f"Faults: {escape_text(list_faults(faults, '; ') or 'none')}.{links}</p>{outcome}</header>"
    )


def _quorums(
    deciding: Sequence[DecisionQuorum], differing: Sequence[DecisionQuorum], both: Sequence[str], walk: Walk
) -> str:
    if not deciding:
        return '<p class="quorums">No process decided.</p>'
    of_a_log = any(each.decided.slot for each in deciding)
    sentences = list(describe_slots(deciding)) if of_a_log else [(each, str(each)) for each in deciding]
    items = [
        f'<li class="c{each.decided.process % PROCESS_COLOUR_COUNT}">{escape_text(text)}'
        f"{_links(walk, [each.position])}</li>"
        for each, text in sentences[:MAX_SUMMARY_ITEMS]
    ]
    if len(sentences) > MAX_SUMMARY_ITEMS:
        items.append(f"<li>{len(sentences) - MAX_SUMMARY_ITEMS} more decided.</li>")
    listed = f'<ul class="quorums">{"".join(items)}</ul>'
    if len(sentences) > MAX_UNFOLDED_DECISIONS:
        summary = f"<summary>{len(sentences):,} decisions and their quorums</summary>"
        listed = f'<details id="decisions">{summary}{listed}</details>'
    if not differing:
        return listed
    meet = escape_text(_describe_quorum_intersection(differing, both))
    links = _links(walk, (each.position for each in differing))
    return f'{listed}<ul class="quorums"><li class="meet">{meet}{links}</li></ul>'


def _describe_quorum_intersection(roots: Sequence[DecisionQuorum], both: Sequence[str]) -> str:
    one, other = roots
    where = f" in slot {one.decided.slot}" if one.decided.slot else ""
    who = [f"p{each.decided.process} decided {format_trace_value(each.decided.value, 60)}{where}" for each in roots]
    if not one.parties or not other.parties:
        return f"{who[0]}, but {who[1]}; at least one of their quorums is unknown."
    after = [f"{decision} after {', '.join(each.parties)}" for decision, each in zip(who, roots, strict=True)]
    met = f"both counted {format_parties(both)}" if both else "according to the trace, their quorums do not intersect"
    return f"{'; '.join(after)}; {met}."


def _caveats(
    observation: Observation, layout: Layout, idle_reads: int, corrected: Mapping[int, float]
) -> Iterator[str]:
    if idle_reads:
        yield f"Not drawn: {idle_reads:,} reads in which a process found nothing new. Followers poll continuously."
    drawn = layout.last - layout.first
    if drawn < layout.total:
        focus = "the decisions or the end of the run" if layout.violation is None else "the violation"
        yield (
            f"The trace has {layout.total:,} events; the diagram shows {drawn:,} of them, {layout.first + 1:,} to "
            f"{layout.last:,}, leading up to {focus}. trace.jsonl has all events."
        )
    hidden = observation.n + observation.memories - len(layout.lanes)
    if hidden > 0:
        yield f"{hidden} processes and memories have no lane, because they have no events in this part of the trace."
    if observation.trace is None:
        yield (
            "A live run: the diagram shows what the processes observed. They cannot see when an operation takes "
            "effect, so it is drawn halfway between request and response, and permission holders are not shown. A "
            "killed or Byzantine process leaves no trace. Gaps in time are drawn on a logarithmic scale."
        )
        if corrected:
            ahead = ", ".join(f"p{process} by {seconds(ahead)}" for process, ahead in sorted(corrected.items()))
            yield (
                "The processes' clocks disagree. The diagram moves some of them forward, just enough that no "
                f"message arrives before it was sent: {ahead}."
            )
        return
    if observation.live:
        yield (
            "A live run: the events are in an order in which they could have happened, and their times are "
            "approximate. Gaps in time are drawn on a logarithmic scale."
        )
    if layout.unit == "ms":
        yield "Gaps in time are drawn on a logarithmic scale."
    if observation.memories and not any(map(has_dynamic_permission, observation.regions)):
        yield "No region of this protocol can change its permission, so memories have no bands."


def _legend(has_effects: bool, layout: Layout) -> str:
    """Return the legend, which explains the diagram's symbols."""

    def mark(kind: str, y: float = 12) -> str:
        return draw_mark(Mark(kind, 23, y, 0))

    def arrow(kind: str, y1: float, y2: float, open: bool = False) -> str:
        return draw_arrow(Arrow(kind, 3, y1, 40, y2, open))

    signs = [
        (arrow("request", 3, 20), "request to a memory"),
        (arrow("response", 20, 4), "response"),
        (arrow("message", 12, 12), "message"),
        (arrow("message", 12, 12, open=True), "did not arrive"),
        (mark("write"), "write takes effect"),
        (mark("read"), "read takes effect, or a message to oneself"),
        (mark("permission"), "permission changes"),
        (mark("no-change"), "permission change without effect"),
        (mark("nak"), "nak: refused, no effect"),
        (mark("crash"), "crash"),
        (mark("decision"), "decision"),
        (mark("leader", 7), "Omega names another leader"),
        (mark("note", 3), "a process records a note"),
        (mark("refusal"), "a process rejects another as Byzantine"),
        (
            '<g class="halo"><path d="M4 12L42 12"/></g><line class="request" x1="3" y1="12" x2="42" y2="12"/>',
            "quorum of a decision: the responses of its last wait",
        ),
    ]
    if not has_effects:
        signs = [(mark("unseen"), "operation at its memory, time unknown"), *signs[:4], *signs[8:]]
    else:
        band = '<g class="band c0"><rect x="3" y="5" width="40" height="14"/></g>'
        signs.insert(4, (band, "who may write a region of a memory"))
    if any(mark.kind == "loss" for stroke in layout.strokes for mark in stroke.marks):
        signs.append((mark("loss"), "the message is lost"))
    if any(shade.is_down for shade in layout.shades):
        signs.append(('<rect class="down" x="3" y="3" width="40" height="18"/>', "the process is down"))
    if layout.violation is not None:
        signs.insert(0, (mark("violation"), "the violation first shows"))
    listed = "".join(
        f'<span class="c0"><svg viewBox="0 0 46 24" aria-hidden="true">{inside}</svg>{text}</span>'
        for inside, text in signs
    )
    return (
        f'<div class="key">{listed}</div>'
        '<p class="quiet">Operations and messages have the colour of the process that issued them. Events at the same '
        "instant are drawn in order, from left to right. Arrows that were in flight for a long time are faint, unless "
        "a decision counted them, as are those of a crowded diagram. Hover over anything to see its values, and "
        "click it to go to its step. Click a lane's name to show only that party.</p>"
        '<p class="quiet">Quorums are inferred from the trace. The last response before a decision identifies an '
        "operation, or a message type and phase; the quorum is everyone who responded to it. If a protocol counts "
        "over several phases, or sends its messages through memories, its real quorum is larger.</p>"
    )
