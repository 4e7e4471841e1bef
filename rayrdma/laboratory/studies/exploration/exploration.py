"""`rayrdma explore`: search for a schedule that breaks a protocol, then shrink and save it.

A *schedule* is one order of a simulated run's events and faults. A *finding* is a schedule that violates a check.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

import msgspec
from msgspec.structs import replace

from rayrdma.laboratory.checks.goals import demanded_goals, goals_of
from rayrdma.laboratory.faults.behaviour import Behaviour
from rayrdma.laboratory.faults.byzantine import check_behaviour_fits, resolve_behaviour
from rayrdma.laboratory.faults.plan import Byzantine
from rayrdma.laboratory.inputs.reference import check_protocol, reference_to, refuse_misnamed_checks, resolve
from rayrdma.laboratory.inputs.scenario import ENGINES, check_choice
from rayrdma.laboratory.links import Links
from rayrdma.laboratory.results.finding import record_finding
from rayrdma.laboratory.results.repetition import check_repeatable
from rayrdma.laboratory.results.result import DONE, EXIT_CODES, UNKNOWN, VIOLATED, Result, with_json_decisions
from rayrdma.laboratory.simulator.explore.case import requires_termination
from rayrdma.laboratory.simulator.explore.draw import (
    BYZANTINE,
    EXPLORED_FAULT_KINDS,
    ChosenAttacks,
    Shape,
    behaviours_of,
    changes_leaders_by_timeout,
    inapplicable_kinds,
    shapes_of,
)
from rayrdma.laboratory.simulator.explore.hunt import Finding, Tally
from rayrdma.laboratory.simulator.explore.play import write_play
from rayrdma.laboratory.simulator.explore.search import Budget, Progress, Search
from rayrdma.laboratory.simulator.explore.views import LOCK, common_case
from rayrdma.laboratory.simulator.pools import Pool
from rayrdma.model.errors import NotWritten, UsageError
from rayrdma.model.protocol import Protocol
from rayrdma.system.capacity import processors

from .system import choose_shape, explored_links

if TYPE_CHECKING:
    from rayrdma.clusters.topology import Topology

PLAY_FILE = "play.txt"
"""The name of the file, in a run folder, that holds the failing schedule as editable text."""
MIN_TIMED_SCHEDULES = 20
"""The number of schedules below which a search that ran out of time has no verdict."""
SHRINK_TIMEOUT_S = 30.0
"""The total time limit for shrinking the failing schedules that a search found."""


class Wrong(msgspec.Struct, frozen=True):
    """A run that violates a check.

    Attributes:
        what: the messages of the violated checks.
        events: the number of events in the run.
        result: the result of replaying the run. None if the protocol broke the rules of the model.
        play: the schedule as editable text for ``rayrdma play``, also saved in the run folder. None if that format
            cannot express it.
    """

    what: list[str]
    events: int
    result: Result | None = None
    play: str | None = None

    @classmethod
    def of(cls, finding: Finding, storage: Path | str | None) -> Wrong:
        """Replay a finding and, unless ``storage`` is None, save it in a new run folder."""
        result, play = record_finding(finding, storage), write_play(finding)
        if result is not None and result.folder is not None and play is not None:
            (Path(result.folder) / PLAY_FILE).write_text(play)
        return cls([str(violation) for violation in finding.wrong], finding.events, result, play)


class Found(msgspec.Struct, frozen=True, kw_only=True):
    """The violations that a search found. Both the random and the exhaustive search report these fields.

    Attributes:
        violations: the number of schedules (or, in an exhaustive search, outcomes) with a violation.
        found: the smallest failing run for each violated check.
        wrong, smallest_events, smallest: copies of ``what``, ``events`` and ``result`` from ``found[0]``.
        skipped: one line for each built-in behaviour or check that does not apply to the protocol.
        untested: one line for each thing that the search had to show and could not, such as termination.
        verdict: ``violated``, ``unknown`` if anything is untested, or ``done``.
    """

    violations: int
    found: list[Wrong]
    wrong: list[str] = []
    smallest_events: int | None = None
    smallest: Result | None = None
    skipped: list[str] = []
    untested: list[str] = []
    verdict: str = DONE

    @property
    def exit_code(self) -> int:
        """The command's exit code: 0 for done, 1 for violated, 2 for unknown."""
        return EXIT_CODES[self.verdict]

    def __post_init__(self) -> None:
        verdict = VIOLATED if self.violations else UNKNOWN if self.untested else DONE
        msgspec.structs.force_setattr(self, "verdict", verdict)
        for first in self.found[:1]:
            msgspec.structs.force_setattr(self, "wrong", first.what)
            msgspec.structs.force_setattr(self, "smallest_events", first.events)
            msgspec.structs.force_setattr(self, "smallest", first.result)


F = TypeVar("F", bound=Found)


def with_json_results(found: F) -> F:
    """Return a search's result in a form that JSON can hold, whatever the processes decided."""
    wrongs = [replace(each, result=each.result and with_json_decisions(each.result)) for each in found.found]
    return type(found)(**{**msgspec.structs.asdict(found), "found": wrongs})


class Exploration(Found, frozen=True, kw_only=True):
    """The result of a random search.

    Attributes:
        verdict: ``violated``, ``unknown`` if anything is ``untested``, or ``done``.
        wrong: the violations in the smallest failing run that was found.
        smallest: that run's `Result`, or None.
        untested: one line for each thing that the search had to show and could not, such as termination.
        schedules: the number of schedules run.
        events: the total number of events in those schedules.
        ended: the number of schedules that ran until nothing more could happen, or no process had work left.
        goals: for each coverage goal (a situation that should sometimes occur), the number of schedules that reached
            it.
        hint: if no violation was found, advice on how to annotate the protocol to guide the search; otherwise None.
    """

    protocol: str
    strategy: str
    faults: Sequence[str]
    seed: int
    engine: str
    jobs: int
    schedules: int
    events: int
    ended: int
    seconds: float
    goals: dict[str, int]
    hint: str | None = None


def explore(
    protocol: str | type[Protocol],
    budget: str = "60s",
    *,
    topology: Topology | None = None,
    processes: int | None = None,
    memories: int | None = None,
    max_events: int | None = None,
    links: Links | None = None,
    strategy: str = "swarm",
    faults: Sequence[str] = EXPLORED_FAULT_KINDS,
    byzantine: Sequence[str | type[Behaviour]] = (),
    seed: int = 0,
    engine: str = "sim",
    jobs: int | None = None,
    address: str | None = None,
    enough: int = 1,
    storage: Path | str | None = None,
    progress: Progress = lambda tally, seconds: None,
    found: Callable[[Wrong], None] = lambda wrong: None,
) -> Exploration:
    """Run random schedules of a protocol until enough of them violate a check or the budget is spent.

    The arguments of `rayrdma.explore` are documented there.

    Args:
        strategy: ``swarm``, which mixes several kinds of schedule, or ``random``.
        enough: stop after this many failing schedules. One is kept for each violated check.
        found: called as soon as a failing run is found, before it is shrunk.
    Raises:
        UsageError: an argument is invalid.
        EnvironmentProblem: Ray cannot be started or reached.
    """
    check_choice("engine", engine, ENGINES)
    checked = resolve(protocol) if isinstance(protocol, str) else check_protocol(protocol)
    refuse_misnamed_checks(checked)
    if byzantine:
        faults = [*(kind for kind in faults if kind != BYZANTINE), _attacks(checked, byzantine, engine)]
    shape = choose_shape(checked, processes, memories, topology, max_events)
    search = Search(checked, strategy, tuple(faults), seed, jobs, enough, shape, explored_links(links))
    limits = Budget.parse(budget)
    check_repeatable(search.first_seed_lines, checked, seed, behaviours_of(checked, faults))
    first: dict[str, tuple[Finding, Wrong]] = {}  # the first failing run reported for each check

    def look(tally: Tally, seconds: float) -> None:
        for finding in _first_per_check(tally, first):
            try:
                wrong = Wrong.of(finding, storage)
            except NotWritten:
                found(Wrong([str(violation) for violation in finding.wrong], finding.events))
                raise
            first[finding.wrong[0].check] = finding, wrong
            found(wrong)
        progress(tally, seconds)

    with _workers(engine, jobs, address) as workers:
        began = time.monotonic()
        tally = search.run(limits, look, workers)
        seconds = time.monotonic() - began
    # Select again by seed: with several workers, the first run reported may not have the lowest seed.
    kinds = _first_per_check(tally, ())
    smaller = [search.smallest(finding, SHRINK_TIMEOUT_S / len(kinds)) for finding in kinds]
    return Exploration(
        protocol=checked.name,
        strategy=strategy,
        faults=[str(kind) for kind in faults],
        seed=seed,
        engine=engine,
        jobs=workers.count if workers is not None else jobs or processors(),
        schedules=tally.schedules,
        events=tally.events,
        ended=tally.ended,
        seconds=seconds,
        violations=len(tally.findings),
        skipped=[
            *sorted(tally.skipped.values()),
            *_unrequired_termination(checked, tally),
            *_skipped_of_links(links, tally),
        ],
        untested=[] if tally.findings else [*_too_few(limits, tally), *_untested(checked, faults, shape, tally)],
        goals={goal: tally.goals[goal] for goal in goals_of(checked)},
        hint=None if tally.findings else _hint(checked, strategy),
        found=[
            next((wrong for reported, wrong in first.values() if reported == shrunk), None) or Wrong.of(shrunk, storage)
            for shrunk in smaller
        ],
    )


def _too_few(budget: Budget, tally: Tally) -> list[str]:
    # A user who gives a number of schedules has asked for that few.
    if tally.schedules >= min(budget.schedules, MIN_TIMED_SCHEDULES):
        return []
    return [f"the time ran out after {tally.schedules} of at least {MIN_TIMED_SCHEDULES} schedules; raise --budget"]


def _untested(protocol: type[Protocol], kinds: Sequence[str], shape: Shape | None, tally: Tally) -> list[str]:
    return [
        *unstruck_faults(protocol, kinds, shape, tally.struck, "raise --budget, or choose other --faults"),
        *_untested_termination(tally),
        *unchecked_lines(tally.unchecked),
        *unreached_goals(protocol, tally.goals),
    ]


def unstruck_faults(
    protocol: type[Protocol], kinds: Sequence[str], shape: Shape | None, struck: Container[str], remedy: str
) -> Iterator[str]:
    """Yield a line for each kind of fault or behaviour that the user selected, and that affected no run."""
    if {kind.partition(":")[0] for kind in kinds} == {*EXPLORED_FAULT_KINDS}:
        # The default means all kinds that apply, so the user has selected at most some behaviours.
        kinds = [kind for kind in kinds if kind not in EXPLORED_FAULT_KINDS]
    for kind in dict.fromkeys(kind for kind in kinds if kind not in struck):
        if inapplicable := inapplicable_kinds(protocol, [kind], shape):
            yield (
                f"no schedule has a {inapplicable[0]} fault, because {protocol.name} tolerates none in this system, "
                "or none is possible"
            )
            continue
        named = [f"{BYZANTINE}:{each.name}" for each in behaviours_of(protocol, [kind])] if ":" in kind else [kind]
        yield from (f"no schedule has a {each} fault; {remedy}" for each in named if each not in struck)


def unchecked_lines(unchecked: Mapping[str, str]) -> list[str]:
    """Return a line for each check that could not run."""
    return [f"the check {name} could not run {why}" for name, why in unchecked.items()]


def _unrequired_termination(protocol: type[Protocol], tally: Tally) -> list[str]:
    if requires_termination(protocol) or not (blocked := tally.ended - tally.completed):
        return []
    return [f"termination, which Byzantine-tolerant consensus need not show; {blocked:,} schedules were blocked"]


def _skipped_of_links(links: Links | None, tally: Tally) -> Iterator[str]:
    if links is not None and links != Links(loss=links.loss, ordered=links.ordered):
        yield "the links' latency, jitter, bandwidth and cpu, because a search chooses every delay itself"
    if tally.stalled:
        yield f"termination after a lost message; {tally.stalled:,} schedules lost one and did not finish"


def _untested_termination(tally: Tally) -> list[str]:
    """Return why the search says nothing about termination, or an empty list."""
    remedy = "look for a livelock or a timer that repeats for ever, or raise --max-events"
    if tally.endless is not None:
        seed, events = tally.endless
        return [f"the run of seed {seed} had not ended after {events:,} events; {remedy}"]
    if not tally.ended:
        return [f"no schedule ran to completion, so termination was not tested; {remedy}"]
    return [] if tally.completed else ["in every schedule, a decision was missing; `rayrdma run` shows why"]


def unreached_goals(protocol: type[Protocol], met: Container[str]) -> list[str]:
    """Return a line for each state that the protocol's checks demand and that no run has reached."""
    missing = [goal for goal in demanded_goals(protocol) if goal not in met]
    return [f"no run reached the state {goal!r}; it is unreachable, or needs a larger search" for goal in missing]


def _hint(protocol: type[Protocol], strategy: str) -> str | None:
    """Return advice to annotate the points where a protocol locks a value, or None if the advice does not apply.

    The annotations guide the swarm strategy towards view change bugs. The advice applies to a user's protocol that
    changes views on timeouts and has no such annotations. Built-in protocols get none, because the user cannot change
    them.
    """
    if (
        strategy != "swarm"
        or protocol.propose.__module__.startswith("rayrdma.")
        or protocol.clients
        or not changes_leaders_by_timeout(protocol)
    ):
        return None
    common = common_case(protocol, shapes_of(protocol)[-1].n)
    if common.locks or not common.waits:
        return None
    return f'to find view change bugs sooner, call process.note("{LOCK}", value) where a process locks a value'


def _attacks(protocol: type[Protocol], behaviours: Sequence[str | type[Behaviour]], engine: str) -> str:
    """Validate the Byzantine behaviours and encode them as one fault kind, ``byzantine:a,b``."""
    if not protocol.byzantine:
        raise UsageError(
            f"{protocol.name} does not tolerate Byzantine processes; remove --byzantine, or set byzantine = True in it"
        )
    for each in behaviours:
        if isinstance(each, str) and (placed := re.fullmatch(r"p\d+:(.+)", each)):
            raise UsageError(f"a search chooses the Byzantine processes itself; write {placed[1]} instead of {each}")
    classes = [Byzantine(0, resolve_behaviour(each) if isinstance(each, str) else each).does for each in behaviours]
    names = [each if isinstance(each, str) else reference_to(each) for each in behaviours]
    for name, behaviour in zip(names, classes, strict=True):
        check_behaviour_fits(behaviour, protocol)
        if engine != "sim" and ":" in name:
            raise UsageError(f"{name} is a local file, which --engine {engine} cannot load; use a built-in behaviour")
    kind = ChosenAttacks(f"{BYZANTINE}:{','.join(names)}")
    kind.behaviours = classes
    # A worker process loads a behaviour from its file, and could not unpickle the class.
    return str(kind) if names == [*behaviours] else kind


def _first_per_check(tally: Tally, known: Container[str]) -> list[Finding]:
    """Return the lowest-seed failing run for each check that is not in ``known``.

    A run is classified by its first violation only.
    """
    first: dict[str, Finding] = {}
    for _, finding in sorted(tally.findings.items()):
        if finding.wrong[0].check not in known:
            first.setdefault(finding.wrong[0].check, finding)
    return list(first.values())


def _workers(engine: str, jobs: int | None, address: str | None) -> AbstractContextManager[Pool | None]:
    if engine == "sim":
        return nullcontext()
    from rayrdma.actors.ray_workers import workers_on_ray  # import Ray only when it is needed

    return workers_on_ray(jobs, address)
