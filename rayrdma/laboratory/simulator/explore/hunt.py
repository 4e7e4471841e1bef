"""The explorer's inner loop: run one seed after another until a check fails or the budget is spent.

Each seed determines one simulated run: its system size, its faults and the order of its events.
"""

from __future__ import annotations

import math
import time
from collections import Counter
from collections.abc import Callable, Container, Iterable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial

from rayrdma.laboratory.checks.ending import ends_with_clients
from rayrdma.laboratory.checks.observation import Violation
from rayrdma.laboratory.inputs.event_limit import EVENT_LIMIT
from rayrdma.laboratory.links import Links
from rayrdma.laboratory.simulator.determinism import check_deterministic
from rayrdma.laboratory.simulator.schedule import Recorder, Schedule
from rayrdma.laboratory.simulator.stepper import ReplayEventOrder
from rayrdma.laboratory.simulator.watchdog import Watchdog
from rayrdma.model.protocol import Protocol
from rayrdma.model.shared_state import shared_state_of

from .case import Case, CaseResult, OutOfTime, has_losses, requires_termination
from .draw import EXPLORED_FAULT_KINDS, Draw, Shape, draw

SEEDS_PER_DETERMINISM_CHECK = 100
"""One seed in this many is run twice to check determinism, even if it violates nothing."""
SEEDS_PER_LINGERING_RUN = 100
"""One seed in this many gets a longer run if its round still lingers. Heartbeats would make that slow for all."""
ENDLESS_FACTOR = 20
"""A run counts as endless if it does not finish within this multiple of its limit."""
GRACE_S = 2.0
"""How long the run in flight may continue when the budget is spent. That suffices for any run of a small system."""
FULL_RUNS_PER_CYCLE, FULL_RUN_CYCLE_SEEDS = 5, 50
"""Of every `FULL_RUN_CYCLE_SEEDS` seeds of a Byzantine-tolerant protocol, the first `FULL_RUNS_PER_CYCLE` run to the
end. The rest stop at the last decision, which saves time.

The full runs have consecutive seeds so that they cover every way of ordering events, which `draw` selects partly by the
seed modulo 5.
"""


@dataclass(frozen=True)
class Finding:
    """A run that violated a check.

    Attributes:
        case, choices: the inputs and the event choices that reproduce the run.
        wrong: the violations.
        events: the number of events in the run.
    """

    case: Case
    choices: tuple[int, ...]
    wrong: tuple[Violation, ...]
    events: int

    @classmethod
    def of(cls, case: Case, course: CaseResult) -> Finding:
        if ends_with_clients(case.scenario.protocol):  # a replay has only this limit to stop where the run did
            case = replace(case, events=len(course.numbers))
        if course.lost != case.lost:
            case = replace(case, lost=course.lost)
        return cls(case, course.choices, course.wrong, len(course.numbers))


@dataclass
class Tally:
    """The counters and findings of a search.

    Attributes:
        schedules: the number of runs.
        events: the total number of events in all runs.
        ended: the number of runs that finished, because no event was pending or no correct process had work left.
        completed: the number of those in which no process was blocked.
        endless: the seed of a run that had to end and did not finish even with a much higher limit, and its events.
        goals: the number of runs that met each coverage goal.
        findings: the failing runs by seed.
        stalled: the number of runs that lost a message, and then were blocked or cut short.
        skipped: the Byzantine behaviours that do not fit the protocol, each with the reason.
        unchecked: the checks that the verdict depends on and that could not run, each with a seed and the reason.
        struck: the kinds of faults that affected a run, and each Byzantine behaviour as ``byzantine:NAME``.
        seconds: the time that the runs took.
        setup_seconds: the time before the first run, which grows with the tables that the protocol can read.
    """

    schedules: int = 0
    events: int = 0
    ended: int = 0
    completed: int = 0
    goals: Counter[str] = field(default_factory=Counter)
    findings: dict[int, Finding] = field(default_factory=dict)
    stalled: int = 0
    skipped: dict[str, str] = field(default_factory=dict)
    endless: tuple[int, int] | None = None
    unchecked: dict[str, str] = field(default_factory=dict)
    struck: set[str] = field(default_factory=set)
    seconds: float = field(default=0.0, compare=False)
    setup_seconds: float = field(default=0.0, compare=False)

    def __iadd__(self, other: Tally) -> Tally:
        self.schedules += other.schedules
        self.events += other.events
        self.ended += other.ended
        self.completed += other.completed
        self.goals += other.goals
        self.findings |= other.findings
        self.stalled += other.stalled
        self.skipped = other.skipped | self.skipped
        self.unchecked = other.unchecked | self.unchecked
        self.struck |= other.struck
        self.endless = self.endless or other.endless
        self.seconds += other.seconds
        self.setup_seconds += other.setup_seconds
        return self


def hunt(
    protocol: type[Protocol],
    seeds: Iterable[int],
    strategy: str,
    kinds: Sequence[str] = EXPLORED_FAULT_KINDS,
    shape: Shape | None = None,
    *,
    until: float = float("inf"),
    seconds: float = float("inf"),
    max_seconds: float = float("inf"),
    enough: int = 1,
    only: Container[str] | None = None,
    events: int | None = None,
    seeks_endless: bool = False,
    links: Links | None = None,
) -> Tally:
    """Run and check each seed, and return the tally.

    Args:
        until: the `time.monotonic` value after which no run starts.
        seconds: the same limit, counted from the first run.
        max_seconds: what is left of the whole budget. A run that outlasts it by `GRACE_S` is abandoned and not counted.
        enough: the number of findings at which to stop.
        only: the names of the checks whose violations count as findings. None means all checks.
        events: the maximum number of events in a run. None keeps the limit that `draw` sets.
        seeks_endless: whether to continue each run that has to end and is cut short, until one is endless.
        links: as for `draw`.

    Raises:
        ProtocolError: the protocol is not deterministic. All failing runs and a sample of the others are run twice to
            detect that.
        NotGivingWay: a protocol step never yielded.
    """
    tally, called = Tally(), time.monotonic()
    with shared_state_of(protocol).guard(), Watchdog():  # one of each for all runs is cheaper than one for each run
        began = time.monotonic()
        until = min(until, began + seconds)
        cutoff = began + max_seconds + GRACE_S
        for seed in seeds:
            # Choosers are stateful, so each run of a seed needs a fresh draw.
            redraw = partial(draw, protocol, seed, strategy, kinds, shape, events, links)
            try:
                drawn, course = _run_seed(protocol, seed, redraw, cutoff)
            except OutOfTime:
                break
            must_end = requires_termination(protocol) or not drawn.case.scenario.faults
            is_stalled = not course.completed and has_losses(course.observation)
            may_be_endless = seeks_endless and must_end and not (course.ended or tally.endless or is_stalled)
            lingers = course.lingers and events is None and tally.schedules % SEEDS_PER_LINGERING_RUN == 0
            if (may_be_endless or lingers) and not (course.wrong or course.misfit):
                drawn = redraw()
                drawn = replace(drawn, case=replace(drawn.case, events=_longer_limit(drawn.case.events)))
                try:
                    course = drawn.run(until=cutoff)
                except OutOfTime as late:
                    if may_be_endless:  # or a livelock could pass by using up the budget
                        tally.endless = seed, max(late.events, len(course.numbers))
                    break
                if may_be_endless and not (course.ended or course.wrong or has_losses(course.observation)):
                    tally.endless = seed, drawn.case.events
            if course.failure is not None and only is None:
                raise course.failure
            tally.schedules += 1
            tally.completed += course.completed
            tally.stalled += is_stalled
            tally.events += len(course.numbers)
            tally.ended += course.ended
            tally.goals.update(course.goals)
            tally.struck.update(drawn.struck_kinds(course, tally.struck))
            for name, why in course.unchecked.items():
                tally.unchecked.setdefault(name, f"with seed {seed}: {why}")
            if course.misfit is not None:
                tally.skipped.setdefault(course.misfit.behaviour, str(course.misfit))
            if course.wrong and (only is None or any(violation.check in only for violation in course.wrong)):
                finding = reproduce_from_choices(drawn, course)
                tally.findings[seed] = finding or _reproduce_with_delays(replace(redraw(), case=drawn.case))
                if len(tally.findings) >= enough:
                    break
            if time.monotonic() > until:
                break
        tally.seconds, tally.setup_seconds = time.monotonic() - began, began - called
    return tally


def _run_seed(protocol: type[Protocol], seed: int, redraw: Callable[[], Draw], until: float) -> tuple[Draw, CaseResult]:
    """Run a seed, and repeat it if it has failed or is due for the determinism check.

    Raises:
        OutOfTime: the deadline has passed, and no violation was seen.
    """
    ends_at_decisions = protocol.byzantine and protocol.decides and not protocol.recovers
    short = ends_at_decisions and seed % FULL_RUN_CYCLE_SEEDS >= FULL_RUNS_PER_CYCLE
    drawn = redraw()
    course = drawn.run(short, until)
    if course.wrong:  # the clock must not hide a violation
        until = math.inf
    # Confirm with a full run: a check may have failed only because the short run stopped early.
    if short and course.wrong:
        drawn = redraw()
        course = drawn.run()
    if course.wrong or seed % SEEDS_PER_DETERMINISM_CHECK == 0:
        check_deterministic(protocol, seed, course.lines(), redraw().run(until=until).lines())
    return drawn, course


def _longer_limit(events: int) -> int:
    return max(events, min(ENDLESS_FACTOR * events, EVENT_LIMIT))


def reproduce_from_choices(drawn: Draw, course: CaseResult) -> Finding | None:
    """Return a finding that reproduces the run from event choices alone, without the schedule that timed it.

    Return None if the violation does not reproduce that way.
    """
    if drawn.by is None:
        return Finding.of(drawn.case, course)
    case = replace(_with_omega_of(drawn.case, drawn.by), lost=course.lost)
    again = case.run(ReplayEventOrder(course.numbers))
    return Finding.of(case, again) if again.wrong else None


def _reproduce_with_delays(drawn: Draw) -> Finding:
    """Run a fresh draw, and return a finding that keeps its schedule's delays, on which a protocol's clock depends."""
    assert drawn.by is not None
    recorder = Recorder(drawn.by)
    course = replace(drawn, by=recorder).run()
    return Finding.of(replace(_with_omega_of(drawn.case, recorder), delays=tuple(recorder.delays)), course)


def _with_omega_of(case: Case, schedule: Schedule) -> Case:
    return replace(case, leaderships=tuple(schedule.leaderships()), stabilises=schedule.stabilises)
