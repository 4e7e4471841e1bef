"""`rayrdma explore --strategy exhaustive`: check every schedule of a small system, and report the first violation.

A *schedule* is one order of a simulated run's events.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from rayrdma.laboratory.checks.ending import ends_with_clients
from rayrdma.laboratory.checks.registry import demands_trace
from rayrdma.laboratory.inputs.reference import check_protocol, refuse_misnamed_checks, resolve
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.laboratory.log_harness.replicated_log import ReplicatedLog
from rayrdma.laboratory.results.repetition import check_repeatable
from rayrdma.laboratory.simulator.determinism import TraceLines
from rayrdma.laboratory.simulator.explore.case import Case
from rayrdma.laboratory.simulator.explore.draw import EXPLORED_FAULT_KINDS, Shape, shapes_of
from rayrdma.laboratory.simulator.explore.exhaustive.exhaust import ExhaustiveResult, exhaust, scenarios_of
from rayrdma.laboratory.simulator.explore.exhaustive.system import Bounds
from rayrdma.laboratory.simulator.explore.search import Budget, check_kinds
from rayrdma.laboratory.simulator.explore.shrink import shrink
from rayrdma.model.errors import UsageError
from rayrdma.model.protocol import Protocol

from .exploration import Found, Wrong, unchecked_lines, unreached_goals, unstruck_faults
from .system import choose_shape

if TYPE_CHECKING:
    from rayrdma.clusters.topology import Topology

DEFAULT_BOUNDS = Bounds()
OWN_CHECKS_HINT = (
    "the protocol's own checks saw one schedule for each outcome; use --strategy swarm for those on the order of events"
)


class Exhaustion(Found, frozen=True, kw_only=True):
    """The result of an exhaustive search.

    Attributes:
        systems: the number of configurations searched: one without a Byzantine process, and one per attack.
        finished: True if every schedule within the bounds was covered.
        states: the number of reachable states in those configurations.
        steps: the number of transitions between the states.
        schedules: the number of schedules that the transitions form. They are too many to run, but each ends in one of
            the outcomes.
        outcomes: the number of distinct outcomes. Each was run once and checked.
        hint: what the search cannot show for this protocol, or None.
    """

    protocol: str
    processes: int
    memories: int
    elections: int
    lies: int
    preemptions: int | None
    reduced: bool
    seconds: float
    systems: int
    finished: bool
    states: int
    steps: int
    schedules: float
    outcomes: int
    hint: str | None = None


def explore_all(
    protocol: str | type[Protocol],
    budget: str = "60s",
    *,
    processes: int | None = None,
    memories: int | None = None,
    topology: Topology | None = None,
    bounds: Bounds = DEFAULT_BOUNDS,
    faults: Sequence[str] = EXPLORED_FAULT_KINDS,
    reduce: bool = True,
    enough: float = 1,
    storage: Path | str | None = None,
    progress: Callable[[ExhaustiveResult, float], None] = lambda so_far, seconds: None,
) -> Exhaustion:
    """Model-check a small system: cover every possible schedule instead of a random sample.

    The search establishes safety only. It covers crashes of processes and memories implicitly, because a crash is
    indistinguishable from slowness. `Bounds.crashes` adds explicit crashes to a search without reduction.

    Args:
        protocol: a built-in name, ``path/to/file.py:ClassName``, or a protocol class.
        budget: a duration such as ``60s``, or a number of states.
        processes, memories: the size of the system. None selects the smallest useful size.
        topology: its shared-memory graph. None selects a path.
        bounds: limits on what a schedule may contain, such as elections and preemptions.
        faults: the fault kinds. If ``byzantine`` is included, a Byzantine-tolerant protocol is also searched with one
            Byzantine process.
        reduce: skip schedules that are equivalent to one already covered.
        enough: stop after this many outcomes with a violation.
        storage: the directory in which to create a run folder for a violation. None writes nothing.
    Raises:
        UsageError: an argument is invalid, or the protocol never terminates.
    """
    protocol_class = resolve(protocol) if isinstance(protocol, str) else check_protocol(protocol)
    refuse_misnamed_checks(protocol_class)
    check_kinds(faults)
    if issubclass(protocol_class, ReplicatedLog) or ends_with_clients(protocol_class):
        raise UsageError(
            f"{protocol_class.name} never ends, so it cannot be searched exhaustively; use another strategy"
        )
    smallest_shape = shapes_of(protocol_class)[0]
    n = smallest_shape.n if processes is None else processes
    shape = Shape(n, memories if memories is not None else n if protocol_class.needs_graph else smallest_shape.memories)
    if topology is not None:
        shape = choose_shape(protocol_class, processes, memories, topology) or shape
    limit = Budget.parse(budget)
    scenarios = scenarios_of(protocol_class, faults, shape)
    check_repeatable(partial(_lines_without_faults, scenarios[-1]), protocol_class, scenarios[-1].seed)
    began = time.monotonic()
    searched = exhaust(
        scenarios,
        bounds,
        reduce=reduce,
        seconds=limit.seconds,
        states=limit.schedules,
        enough=enough,
        progress=progress,
    )
    seconds = time.monotonic() - began
    smallest = [shrink(finding) for finding in searched.findings[:1]]
    return Exhaustion(
        protocol=protocol_class.name,
        processes=shape.n,
        memories=shape.memories,
        elections=bounds.elections,
        lies=bounds.lies,
        preemptions=bounds.preemptions,
        reduced=reduce,
        seconds=seconds,
        systems=len(searched.spaces),
        finished=searched.finished,
        states=searched.states,
        steps=searched.steps,
        schedules=float(searched.schedules),
        outcomes=searched.outcomes,
        violations=len(searched.findings),
        skipped=sorted(searched.skipped.values()),
        untested=[] if searched.findings else _untested(protocol_class, faults, shape, searched),
        hint=OWN_CHECKS_HINT if demands_trace(protocol_class) else None,
        found=[Wrong.of(finding, storage) for finding in smallest],
    )


def _lines_without_faults(scenario: Scenario) -> TraceLines:
    return Case(scenario).run().lines()


def _untested(protocol: type[Protocol], kinds: Sequence[str], shape: Shape, searched: ExhaustiveResult) -> list[str]:
    if not searched.finished:
        return ["the budget did not cover every schedule; raise it, search a smaller system, or look for a livelock"]
    # These faults only delay or withhold events, which some schedule does too.
    covered = {"crash", "pause", "clock-skew", "partition", *searched.attacks}
    if shape.memories:
        covered |= {"memory-crash", "lost-completion"}
    return [
        *unstruck_faults(protocol, kinds, shape, covered, "use --strategy swarm"),
        *([] if searched.ended else ["no run was completed; look for a livelock"]),
        *unchecked_lines(searched.unchecked),
        *unreached_goals(protocol, searched.goals),
    ]
