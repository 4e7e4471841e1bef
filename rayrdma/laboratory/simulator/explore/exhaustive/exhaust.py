"""The driver of the exhaustive search. Each distinct outcome that it finds is rerun in the simulator and checked.

An *outcome* is the combination of all processes' decisions and of the notes that they recorded for the checks.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from itertools import pairwise

from rayrdma.laboratory.checks.observation import Observation
from rayrdma.laboratory.faults.byzantine.generic import Silent
from rayrdma.laboratory.faults.misfit import BehaviourMisfit
from rayrdma.laboratory.faults.plan import Byzantine
from rayrdma.laboratory.faults.tolerance import tolerance_on
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.laboratory.simulator.determinism import check_deterministic
from rayrdma.laboratory.simulator.explore.case import Case, CaseResult
from rayrdma.laboratory.simulator.explore.draw import BYZANTINE, Shape, behaviours_of, inputs_of
from rayrdma.laboratory.simulator.explore.hunt import Finding
from rayrdma.laboratory.simulator.schedule import OmegaOutput
from rayrdma.laboratory.simulator.watchdog import Watchdog
from rayrdma.model.graph import graph_from_edges
from rayrdma.model.protocol import Protocol
from rayrdma.model.shared_state import shared_state_of
from rayrdma.model.trace import Decided, Noted

from .automata import ProcessOutcome
from .local import SLOT_NOTE
from .script import Script
from .space import Path, Space, Traversal
from .symmetry import Asymmetric
from .system import Bounds, StateGraph, SystemState

OMEGA_STABILISATION_DELAYS = 10**6
"""The time at which Omega becomes accurate, chosen to be after the end of every run."""
MAX_SYMMETRIC_MEMORIES = 4
"""The maximum number of memories for which symmetry reduction is used. It examines all their permutations."""
PROGRESS_INTERVAL_S = 0.5
"""The time in seconds between two progress reports."""


@dataclass
class ExhaustiveResult:
    """The result of an exhaustive search, summed over all scenarios.

    Attributes:
        spaces: the statistics of each scenario's state space.
        finished: whether every state of every scenario was visited.
        outcomes: the number of distinct outcomes. Each was rerun in the simulator and checked.
        ended: the number of outcomes in which the run had finished, or reached a decision.
        goals: the coverage goals that the runs of the outcomes met.
        findings: the outcomes that violated a check.
        skipped: the Byzantine behaviours that do not fit the protocol, each with the reason.
        unchecked: the checks that the verdict depends on and that could not run, each with the reason.
        attacks: ``byzantine``, and ``byzantine:NAME`` for each behaviour, once its scenario has been searched.
    """

    spaces: list[Space] = field(default_factory=list)
    finished: bool = False
    outcomes: int = 0
    ended: int = 0
    goals: set[str] = field(default_factory=set)
    findings: list[Finding] = field(default_factory=list)
    skipped: dict[str, str] = field(default_factory=dict)
    unchecked: dict[str, str] = field(default_factory=dict)
    attacks: set[str] = field(default_factory=set)

    @property
    def states(self) -> int:
        """The total number of states visited in all scenarios."""
        return sum(space.states for space in self.spaces)

    @property
    def steps(self) -> int:
        return sum(space.steps for space in self.spaces)

    @property
    def schedules(self) -> int:
        return sum(space.schedules for space in self.spaces)


def exhaust(
    scenarios: Sequence[Scenario],
    bounds: Bounds,
    *,
    reduce: bool = True,
    seconds: float = float("inf"),
    states: float = float("inf"),
    enough: float = 1,
    progress: Callable[[ExhaustiveResult, float], None] = lambda so_far, seconds: None,
) -> ExhaustiveResult:
    """Visit every state of each scenario. Stop early after ``seconds``, ``states`` states or ``enough`` findings."""
    began = time.monotonic()
    found = ExhaustiveResult()

    def enough_yet() -> bool:
        progress(found, time.monotonic() - began)
        return time.monotonic() - began >= seconds or found.states >= states

    def search(scenario: Scenario, symmetric: bool) -> Space:
        outcomes, findings = found.outcomes, len(found.findings)
        try:
            with shared_state_of(scenario.protocol).guard(), Watchdog():
                system = StateGraph(scenario, bounds, reduce)
                return _search_scenario(scenario, system, symmetric, found, states - found.states, enough, enough_yet)
        except Asymmetric:  # the protocol distinguishes between memories, so search again without that reduction
            del found.spaces[-1], found.findings[findings:]
            found.outcomes = outcomes
        return search(scenario, symmetric=False)

    for scenario in scenarios:
        searched = len(found.spaces)
        try:
            if not search(
                scenario, scenario.graph is None and 1 < scenario.memories <= MAX_SYMMETRIC_MEMORIES
            ).finished:
                return found
            for behaviour in scenario.byzantine().values():
                found.attacks |= {BYZANTINE, f"{BYZANTINE}:{behaviour.name}"}
        except BehaviourMisfit as misfit:
            del found.spaces[searched:]
            found.skipped.setdefault(misfit.behaviour, str(misfit))
    found.finished = True
    return found


def _search_scenario(
    scenario: Scenario,
    system: StateGraph,
    symmetric: bool,
    found: ExhaustiveResult,
    states: float,
    enough: float,
    enough_yet: Callable[[], bool],
) -> Space:
    """Search the states of one scenario, add the results to ``found``, and return the scenario's statistics."""

    def seen(state: SystemState, path: Path) -> bool:
        case, course = rerun(scenario, system, state, path)
        if course.failure is not None:
            raise course.failure
        found.outcomes += 1
        found.ended += course.observation is not None and (course.ended or bool(course.observation.decisions))
        found.goals |= course.goals
        found.unchecked |= {name: f"in one schedule: {why}" for name, why in course.unchecked.items()}
        if course.wrong:
            found.findings.append(Finding.of(case, course))
        return len(found.findings) >= enough

    walk = Traversal(system, seen, symmetric)
    found.spaces.append(walk.space)
    while not (walk.space.finished or walk.space.ended or enough_yet()):
        walk.advance(time.monotonic() + PROGRESS_INTERVAL_S, states)
    return walk.space


def scenarios_of(protocol: type[Protocol], kinds: Sequence[str], shape: Shape) -> list[Scenario]:
    """Return the scenarios to search: one without faults, and, if ``kinds`` includes Byzantine faults, two per attack.

    Each attack is run once by the last process and once by the first. A protocol that needs a shared-memory graph gets
    that of the shape, or else a path graph.
    """
    tolerance = tolerance_on(protocol, shape.n, shape.memories, shape.graph)
    attacks = behaviours_of(protocol, kinds) if tolerance.processes else []
    byzantine_faults = [
        (Byzantine(process, attack),)
        for process in (shape.n - 1, 0)
        for attack in attacks
        if attack is Silent or attack.attacks
    ]
    values = inputs_of(protocol, [process % 2 if protocol.binary else f"v{process}" for process in range(shape.n)])
    graph = (shape.graph or graph_from_edges(shape.n, pairwise(range(shape.n)))) if protocol.needs_graph else None
    return [Scenario(protocol, values, shape.memories, faults, graph=graph) for faults in (*byzantine_faults, ())]


def rerun(scenario: Scenario, system: StateGraph, state: SystemState, path: Path) -> tuple[Case, CaseResult]:
    """Replay a path of the state graph in the simulator, and assert that both reach the same outcome."""
    leaderships = tuple(
        OmegaOutput(1 + number, event.process, event.process)
        for number, event in enumerate(event for event in path if event.kind == "elected")
    )
    script = Script(path, system.vocabulary)
    case = Case(scenario, leaderships, OMEGA_STABILISATION_DELAYS)
    case.run(script, trace=False)
    case = replace(case, events=script.length)
    course = case.run(Script(path, system.vocabulary))
    if course.wrong:
        again = case.run(Script(path, system.vocabulary))
        check_deterministic(scenario.protocol, scenario.seed, course.lines(), again.lines())
    if course.observation is not None:
        simulated, expected = _simulated(course.observation, scenario.n), _expected(system, state)
        if simulated != expected:
            raise AssertionError(
                f"the simulator reached {simulated}, but the search reached {expected}, on the path {path}"
            )
    return case, course


def _simulated(observation: Observation, n: int) -> list[ProcessOutcome]:
    """Return each process's outcome (its decision and notes) in a simulator run."""
    assert observation.trace is not None
    decisions = {decided.process: decided.value for decided in observation.decisions}
    notes: list[list[tuple[str, object]]] = [[] for _ in range(n)]
    for event in observation.trace:
        if isinstance(event, Noted) and event.process not in observation.byzantine:
            notes[event.process].append((event.what, event.value))
        elif isinstance(event, Decided) and event.slot:
            notes[event.process].append((SLOT_NOTE, (event.slot, event.value)))
    return [
        ProcessOutcome(process in decisions, decisions.get(process), tuple(noted))
        for process, noted in enumerate(notes)
    ]


def _expected(system: StateGraph, state: SystemState) -> list[ProcessOutcome]:
    """Return each process's outcome (its decision and notes) in a state of the search."""
    return [system.vocabulary.outcomes.things[number] for number in system.outcome(state)]
