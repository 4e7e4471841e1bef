"""Combines what the actors of a run report about one round into the `Observation` that the checks examine."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from operator import attrgetter, itemgetter
from typing import Any

from rayrdma.actors.by_value import load_result
from rayrdma.actors.ledger import count_costs
from rayrdma.actors.reports import ByValue, InstanceReport
from rayrdma.actors.tracing.effects import order_effects
from rayrdma.actors.tracing.merge import merge_trace
from rayrdma.actors.tracing.notebook import merge_samples
from rayrdma.laboratory.checks.ending import is_over
from rayrdma.laboratory.checks.observation import Holdup, Observation
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.laboratory.samples import SampleBook
from rayrdma.model.trace import Crashed, Decided, Event, Noted, TookEffect
from rayrdma.system.process.live_process import SECONDS_PER_MS

NOT_TRACED = "a run on Ray needs --trace for this"
STILL_RUNNING = "the round on Ray was ended while processes were still waiting; use --engine sim"
CLOCK_ERROR_NS = 1_000_000
"""Decisions on different nodes that are closer than this may have happened in either order."""


@dataclass(frozen=True)
class RoundRecord(ByValue):
    """What the coordinator has collected about one round.

    Attributes:
        effects: the entries of each actor's `EffectLog`.
        dead_memories: the earliest time of each memory's crash, in seconds since the start of the round.
        why_no_trace: the reason why no trace can be built, or an empty string if one can.
        was_over: whether the coordinator ended the round because it was over.
        lasted_s: the time from its start until then, or until its timeout.
        came_to_rest: whether it has proved that the processes that had not returned would take no further step.
        uncounted: the number of correct processes whose costs were lost with their actors.
        losses: as in `Observation`.
        shortage: why the round's actors were killed for lack of RAM, or an empty string.
        files: the digests of the files that the actors have used, if the scenario watches them.
        samples: those of each actor.
        clock_error: as in `Observation`.
        notes: the first notes of the processes that have no log.
        has_run_its_duration: whether an actor has stopped its processes at the end of the run's duration.
    """

    reports: Sequence[InstanceReport]
    effects: Sequence[Sequence[int]] = ()
    dead_memories: Mapping[int, float] = field(default_factory=dict)
    why_no_trace: str = NOT_TRACED
    was_over: bool = False
    lasted_s: float = 0.0
    came_to_rest: bool = False
    uncounted: int = 0
    losses: Sequence[str] = ()
    shortage: str = ""
    files: Mapping[str, str] = field(default_factory=dict)
    samples: Sequence[SampleBook] = ()
    clock_error: float = 0.0
    notes: Sequence[Noted] = ()
    has_run_its_duration: bool = False


def observe(scenario: Scenario, record: RoundRecord) -> Observation:
    """Return the observation of a round."""
    byzantine = scenario.byzantine()
    reports = record.reports
    correct = [report for report in reports if report.process not in byzantine]
    alive = [report for report in correct if not report.stopped]
    logs = {report.process: load_result(report.events) for report in reports if report.events is not None}
    trace = None if record.why_no_trace else _build_trace(scenario, logs, record)
    own_events = [event for log in (*logs.values(), record.notes) for event in log] if trace is None else trace
    log = sorted(_of_correct_processes(own_events, byzantine), key=attrgetter("time"))
    unknown = dict.fromkeys(("trace", "log"), record.why_no_trace) if trace is None else {}
    present = [report for report in alive if not report.absent]
    at_rest = not record.shortage and (record.came_to_rest or all(report.has_returned for report in present))
    holdup = None if record.shortage else _find_holdup(scenario, record, present, at_rest)
    has_run_its_duration = record.has_run_its_duration and not (at_rest or record.shortage) and holdup is None
    stopped_at = (scenario.duration or 0.0) * SECONDS_PER_MS if has_run_its_duration else record.lasted_s
    waits = {report.process: report.waiting_for for report in present if not report.has_finished or report.holdup}
    ended = at_rest and holdup is None and len(present) == len(alive)
    if not ended:
        unknown["survivors"] = STILL_RUNNING
    has_survivors = ended and 2 * len(record.dead_memories) < scenario.memories
    unharmed = {report.process for report in reports if not (report.stopped or report.restarts)}
    return Observation(
        protocol=scenario.protocol,
        n=scenario.n,
        memories=scenario.memories,
        regions=scenario.regions(),
        inputs=scenario.inputs,
        decisions=_decisions(correct),
        undecided=waits if at_rest and holdup is None else {},
        absent={report.process: report.absent for report in alive if report.absent},
        finished=frozenset(report.process for report in alive if report.has_finished),
        trace=trace,
        byzantine=frozenset(byzantine),
        survivors=frozenset(report.process for report in alive if has_survivors),
        signatures={report.process: report.signatures for report in correct if any(report.signatures)},
        rounds_taken=max((report.rounds_taken for report in correct if report.decided), default=0),
        refused_by_devices={
            report.process: report.refused_by_devices for report in reports if report.refused_by_devices
        },
        log=log,
        graph=scenario.graph,
        crashed=frozenset(range(scenario.n)) - unharmed,
        crashed_memories=frozenset(record.dead_memories),
        ended=ended,
        stopped_at=None if at_rest else stopped_at,
        duration=scenario.duration,
        has_run_its_duration=has_run_its_duration,
        samples=merge_samples(record.samples),
        links=scenario.links,
        clock_error=record.clock_error,
        live=True,
        unknown=unknown,
        losses=record.losses,
        holdup=holdup,
        _alive=[report.process for report in alive],
        late={} if holdup is None else waits,
        _shortage=record.shortage,
        _count_costs=partial(count_costs, [each.spending for each in correct if each.spending], record.uncounted),
    )


def _find_holdup(
    scenario: Scenario, record: RoundRecord, present: Sequence[InstanceReport], at_rest: bool
) -> Holdup | None:
    """Return why a round has no final outcome, or None if it has one."""
    # These come first. Even a round that was over lacks what such a process has done or would have done.
    for holdup in Holdup.OWN_CODE, Holdup.SLOW_ACTOR:
        if any(report.holdup is holdup for report in present):
            return holdup
    if record.has_run_its_duration:
        return None
    all_finished = scenario.duration is None and all(report.has_finished for report in present)
    may_decide = any(each.is_only_settled for each in present) and any(each.awaits_new_timer for each in present)
    is_final = is_over(scenario.protocol, at_rest=at_rest, all_finished=all_finished, may_decide=may_decide)
    # The reports of the last actors can show that a round is over before the coordinator has ended it.
    if record.was_over or is_final:
        return None
    return Holdup.STILL_ACTIVE


def _build_trace(scenario: Scenario, logs: Mapping[int, Sequence[Event]], record: RoundRecord) -> tuple[Event, ...]:
    # No actor was lost, so a process without a log had crashed before the round.
    every = {process: logs.get(process, [Crashed(0.0, "process", process)]) for process in range(scenario.n)}
    returned = {each.process for each in record.reports if each.has_returned and not (each.stopped or each.is_away)}
    return tuple(merge_trace(scenario, every, order_effects(record.effects), record.dead_memories, returned))


def _of_correct_processes(events: Sequence[Event], byzantine: Mapping[int, object]) -> list[Event]:
    """Return the events that correct processes have observed themselves."""
    own: list[Any] = [each for each in events if not isinstance(each, Crashed | TookEffect)]
    return [each for each in own if each.process not in byzantine]


def _decisions(reports: Sequence[InstanceReport]) -> list[Decided]:
    """Return all decisions in the order in which they were made."""
    timed = [(_origin_ns(report) + at_ns, event) for report in reports for at_ns, event in report.decisions]
    timed.sort(key=itemgetter(0))
    if timed and any(map(_origin_ns, reports)):
        # The nodes' clocks may put a decision just before the one that caused it, which took fewer delays.
        rivals = [each for each in timed if each[0] <= timed[0][0] + CLOCK_ERROR_NS and not each[1].slot]
        first = min(rivals, key=lambda each: each[1].depth, default=timed[0])
        timed.sort(key=lambda each: each is not first)
    return [event for _, event in timed]


def _origin_ns(report: InstanceReport) -> int:
    """Return the start of the round at a process by the wall clock, or 0 if all processes share one start."""
    return 0 if report.spending is None else report.spending.origin_ns
