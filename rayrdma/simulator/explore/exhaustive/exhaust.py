"""All schedules of small systems of a protocol: every outcome that there is, run once by the simulator and checked."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from itertools import pairwise

from rayrdma.checks.observation import Observation
from rayrdma.faults.byzantine.generic import Silent
from rayrdma.faults.misfit import BehaviourMisfit
from rayrdma.faults.plan import Byzantine
from rayrdma.inputs.scenario import Scenario
from rayrdma.model.graph import joined
from rayrdma.model.protocol import Protocol, tolerated
from rayrdma.model.trace import Noted
from rayrdma.simulator.determinism import expect_same
from rayrdma.simulator.explore.case import Case, Course
from rayrdma.simulator.explore.draw import Shape, behaviours_of
from rayrdma.simulator.explore.hunt import Finding
from rayrdma.simulator.schedule import OmegaOutput
from rayrdma.simulator.watchdog import Watchdog

from .automata import ProcessOutcome
from .script import Script
from .space import Path, Space, Traversal
from .symmetry import Asymmetric
from .system import Bounds, StateGraph, SystemState

NEVER = 10**6
"""The time at which Omega becomes accurate: after every run."""
MIRRORED = 4
"""The most memories whose orders are all looked at."""
LOOK = 0.5
"""Seconds between two reports."""


@dataclass
class Exhausted:
    """What an exhaustive search found, over all systems.

    Attributes:
        spaces: each system's.
        finished: nothing is left that has not been looked at.
        outcomes: how many different ones there were, each of them run and checked.
        findings: the outcomes that went wrong.
        skipped: the behaviours that do not fit the protocol, each with the reason.
    """

    spaces: list[Space] = field(default_factory=list)
    finished: bool = False
    outcomes: int = 0
    findings: list[Finding] = field(default_factory=list)
    skipped: dict[str, str] = field(default_factory=dict)

    @property
    def states(self) -> int:
        """How many states all systems together have."""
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
    progress: Callable[[Exhausted, float], None] = lambda so_far, seconds: None,
) -> Exhausted:
    """Look at every state of each of these systems, until the time is over, or enough has been found."""
    began = time.monotonic()
    found = Exhausted()

    def enough_yet() -> bool:
        progress(found, time.monotonic() - began)
        return time.monotonic() - began >= seconds or found.states >= states

    def search(scenario: Scenario, symmetric: bool) -> Space:
        system = StateGraph(scenario, bounds, reduce)
        outcomes, findings = found.outcomes, len(found.findings)
        try:
            with Watchdog():
                return _look(scenario, system, symmetric, found, states - found.states, enough, enough_yet)
        except Asymmetric:  # the protocol distinguishes between memories, so search again without that reduction
            del found.spaces[-1], found.findings[findings:]
            found.outcomes = outcomes
        return search(scenario, symmetric=False)

    for scenario in scenarios:
        searched = len(found.spaces)
        try:
            if not search(scenario, scenario.graph is None and 1 < scenario.memories <= MIRRORED).finished:
                return found
        except BehaviourMisfit as misfit:
            del found.spaces[searched:]
            found.skipped.setdefault(misfit.behaviour, str(misfit))
    found.finished = True
    return found


def _look(
    scenario: Scenario,
    system: StateGraph,
    symmetric: bool,
    found: Exhausted,
    states: float,
    enough: float,
    enough_yet: Callable[[], bool],
) -> Space:
    """Search all states of one system."""

    def seen(state: SystemState, path: Path) -> bool:
        case, course = rerun(scenario, system, state, path)
        found.outcomes += 1
        if course.wrong:
            found.findings.append(Finding.of(case, course))
        return len(found.findings) >= enough

    walk = Traversal(system, seen, symmetric)
    found.spaces.append(walk.space)
    while not (walk.space.finished or walk.space.ended or enough_yet()):
        walk.go_on(time.monotonic() + LOOK, states)
    return walk.space


def scenarios_of(protocol: type[Protocol], kinds: Sequence[str], shape: Shape) -> list[Scenario]:
    """A protocol with each attack on it by the last process and by the first one, if those kinds occur, and without.

    One on a shared-memory graph is looked at on a path.
    """
    most = tolerated(protocol, shape.n, shape.memories)
    attacks = behaviours_of(protocol, kinds) if most.processes else []
    liars = [
        (Byzantine(process, attack),)
        for process in (shape.n - 1, 0)
        for attack in attacks
        if attack is Silent or attack.attacks
    ]
    values = tuple(process % 2 if protocol.binary else f"v{process}" for process in range(shape.n))
    path = joined(shape.n, pairwise(range(shape.n))) if protocol.needs_graph else None
    return [Scenario(protocol, values, shape.memories, faults, graph=path) for faults in (*liars, ())]


def rerun(scenario: Scenario, system: StateGraph, state: SystemState, path: Path) -> tuple[Case, Course]:
    """Run a path by the simulator; both have to come to the same."""
    leaderships = tuple(
        OmegaOutput(1 + number, event.process, event.process)
        for number, event in enumerate(event for event in path if event.kind == "elected")
    )
    script = Script(path, system.vocabulary)
    case = Case(scenario, leaderships, NEVER)
    case.run(script, trace=False)
    case = replace(case, events=script.length)
    course = case.run(Script(path, system.vocabulary))
    if course.wrong:
        again = case.run(Script(path, system.vocabulary))
        expect_same(scenario.protocol, scenario.seed, course.lines(), again.lines())
    if course.observation is not None:
        simulated, expected = _simulated(course.observation, scenario.n), _expected(system, state)
        if simulated != expected:
            raise AssertionError(f"the simulator came to {simulated}, the search to {expected}, by {path}")
    return case, course


def _simulated(observation: Observation, n: int) -> list[ProcessOutcome]:
    """What each process came to in a run."""
    assert observation.trace is not None
    decisions = {decided.process: decided.value for decided in observation.decisions}
    notes: list[list[tuple[str, object]]] = [[] for _ in range(n)]
    for event in observation.trace:
        if isinstance(event, Noted) and event.process not in observation.byzantine:
            notes[event.process].append((event.what, event.value))
    return [
        ProcessOutcome(process in decisions, decisions.get(process), tuple(noted))
        for process, noted in enumerate(notes)
    ]


def _expected(system: StateGraph, state: SystemState) -> list[ProcessOutcome]:
    """What each process came to in the search."""
    return [system.vocabulary.outcomes.things[number] for number in system.outcome(state)]
