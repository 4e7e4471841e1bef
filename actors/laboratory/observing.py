"""Combines what the actors of a run report about one round into the `Observation` that the checks examine."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from operator import attrgetter
from typing import Any

from rayrdma.actors.laboratory.by_value import load_result
from rayrdma.actors.laboratory.ledger import count_costs
from rayrdma.actors.laboratory.tracing.effects import order_effects
from rayrdma.actors.laboratory.tracing.merge import merge_trace
from rayrdma.actors.laboratory.wiring import InstanceReport
from rayrdma.laboratory.checks.observation import Observation
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.model.trace import Crashed, Decided, Event, TookEffect

NOT_TRACED = "a run on Ray needs --trace for this"
STILL_RUNNING = "the round on Ray was ended while processes were still waiting; use --engine sim"


@dataclass(frozen=True)
class RoundRecord:
    """What the coordinator has collected about one round.

    Attributes:
        effects: the entries of each actor's `EffectLog`.
        dead_memories: the earliest time of each memory's crash, in seconds since the start of the round.
        why_no_trace: the reason why no trace can be built, or an empty string if one can.
        came_to_rest: whether the round was followed until its processes, which go on after deciding, were idle.
        uncounted: the number of correct processes whose costs were lost with their actors.
    """

    reports: Sequence[InstanceReport]
    effects: Sequence[Sequence[int]] = ()
    dead_memories: Mapping[int, float] = field(default_factory=dict)
    why_no_trace: str = NOT_TRACED
    came_to_rest: bool = False
    uncounted: int = 0


def observe(scenario: Scenario, record: RoundRecord) -> Observation:
    """Return the observation of a round."""
    byzantine = scenario.byzantine()
    reports = record.reports
    correct = [report for report in reports if report.process not in byzantine]
    alive = [report for report in correct if not report.stopped]
    logs = {report.process: load_result(report.events) for report in reports if report.events is not None}
    trace = None if record.why_no_trace else _build_trace(scenario, logs, record)
    own_events = [event for log in logs.values() for event in log] if trace is None else trace
    log = sorted(_of_correct_processes(own_events, byzantine), key=attrgetter("time"))
    unknown = dict.fromkeys(("trace", "log"), record.why_no_trace) if trace is None else {}
    ended = record.came_to_rest or not any(report.waiting_for for report in alive)
    if not ended:
        unknown["survivors"] = STILL_RUNNING
    has_survivors = ended and 2 * len(record.dead_memories) < scenario.memories
    unharmed = {report.process for report in reports if not (report.stopped or report.restarted)}
    return Observation(
        protocol=scenario.protocol,
        n=scenario.n,
        memories=scenario.memories,
        regions=scenario.regions(),
        inputs=scenario.inputs,
        decisions=[each for each in log if type(each) is Decided] if scenario.protocol.clients else _decisions(correct),
        undecided={
            report.process: report.waiting_for or "nothing"
            for report in alive
            if not (report.settled or report.absent or report.restarted)
        },
        absent={report.process: report.absent for report in alive if report.absent},
        finished=frozenset(report.process for report in alive if report.settled),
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
        live=True,
        unknown=unknown,
        _count_costs=partial(count_costs, [each.spending for each in correct if each.spending], record.uncounted),
    )


def _build_trace(scenario: Scenario, logs: Mapping[int, Sequence[Event]], record: RoundRecord) -> tuple[Event, ...]:
    # No actor was lost, so a process without a log had crashed before the round.
    every = {process: logs.get(process, [Crashed(0.0, "process", process)]) for process in range(scenario.n)}
    returned = {report.process for report in record.reports if not (report.waiting_for or report.stopped)}
    return tuple(merge_trace(scenario, every, order_effects(record.effects), record.dead_memories, returned))


def _of_correct_processes(events: Sequence[Event], byzantine: Mapping[int, object]) -> list[Event]:
    """Return the events that correct processes have observed themselves."""
    own: list[Any] = [each for each in events if not isinstance(each, Crashed | TookEffect)]
    return [each for each in own if each.process not in byzantine]


def _decisions(reports: Sequence[InstanceReport]) -> list[Decided]:
    """Return the decisions in order, followed by those from before a restart that their process has not repeated."""
    final = [
        Decided(report.seconds, report.process, report.value, report.depth)
        for report in sorted(reports, key=attrgetter("order"))
        if report.decided
    ]
    earlier = []
    for report in reports:
        values = [report.value] if report.decided else []
        for decided in report.earlier:
            if decided.value not in values:
                values.append(decided.value)
                earlier.append(decided)
    return final + earlier
