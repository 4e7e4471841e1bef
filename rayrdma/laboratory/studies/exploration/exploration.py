"""`rayrdma explore`: search for a schedule that breaks a protocol, then shrink and save it.

A *schedule* is one order of a simulated run's events and faults. A *finding* is a schedule that violates a check.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Container, Sequence
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path

import msgspec

from rayrdma.clusters.capacity import processors
from rayrdma.laboratory.checks.goals import goals_of
from rayrdma.laboratory.faults.byzantine import check_behaviour_fits
from rayrdma.laboratory.inputs.reference import check_protocol, resolve, resolve_behaviour
from rayrdma.laboratory.inputs.scenario import ENGINES, check_choice
from rayrdma.laboratory.results.finding import record_finding
from rayrdma.laboratory.results.result import Result
from rayrdma.laboratory.simulator.explore.draw import (
    BYZANTINE,
    EXPLORED_FAULT_KINDS,
    changes_leaders_by_timeout,
    shapes_of,
)
from rayrdma.laboratory.simulator.explore.hunt import Finding, Tally
from rayrdma.laboratory.simulator.explore.play import write_play
from rayrdma.laboratory.simulator.explore.search import Budget, Progress, Search
from rayrdma.laboratory.simulator.explore.views import LOCK, common_case
from rayrdma.laboratory.simulator.explore.workers import Workers
from rayrdma.model.errors import NotWritten, UsageError
from rayrdma.model.protocol import Protocol

PLAY_FILE = "play.txt"
"""The name of the file, in a run folder, that holds the failing schedule as editable text."""
RACE = "permission-race"
SHRINK_TIMEOUT_S = 30.0
"""The total time limit for shrinking the failing schedules that a search found."""


class Wrong(msgspec.Struct, frozen=True):
    """A run that violates a check.

    Attributes:
        what: the messages of the violated checks.
        events: the number of events in the run. 0 if the violation occurs only under the original schedule's timing and
            cannot be replayed.
        result: the result of replaying the run. None if it cannot be replayed, or if the protocol broke the rules of
            the model.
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
        skipped: one line for each built-in Byzantine behaviour that does not apply to the protocol.
    """

    violations: int
    found: list[Wrong]
    wrong: list[str] = []
    smallest_events: int | None = None
    smallest: Result | None = None
    skipped: list[str] = []

    def __post_init__(self) -> None:
        for first in self.found[:1]:
            msgspec.structs.force_setattr(self, "wrong", first.what)
            msgspec.structs.force_setattr(self, "smallest_events", first.events)
            msgspec.structs.force_setattr(self, "smallest", first.result)


class Exploration(Found, frozen=True, kw_only=True):
    """The result of a random search.

    Attributes:
        schedules: the number of schedules run.
        events: the total number of events in those schedules.
        ended: the number of schedules that ran until nothing more could happen, or were stopped at their last decision.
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


def replace_removed_options(strategy: str, faults: Sequence[str]) -> tuple[str, list[str]]:
    """Return the strategy and fault kinds without the options that only earlier releases had.

    The strategy ``pct`` becomes ``swarm``, and the fault kind `RACE` is dropped. Each change prints a notice on stderr.
    """
    if strategy == "pct":
        print("--strategy pct was removed; using swarm, which finds the same bugs sooner", file=sys.stderr)
        strategy = "swarm"
    if RACE in faults:
        print(
            f"{RACE} is no longer a fault kind and is ignored: swarm already covers competing leaders", file=sys.stderr
        )
    return strategy, [kind for kind in faults if kind != RACE]


def explore(
    protocol: str | type[Protocol],
    budget: str = "60s",
    *,
    strategy: str = "swarm",
    faults: Sequence[str] = EXPLORED_FAULT_KINDS,
    byzantine: Sequence[str] = (),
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

    Args:
        protocol: a built-in name, ``path/to/file.py:ClassName``, or a protocol class.
        budget: a duration such as ``60s``, or a number of schedules.
        strategy: ``swarm``, which mixes several kinds of schedule, or ``random``.
        faults: the fault kinds that may be injected.
        byzantine: restrict Byzantine processes to these behaviours: built-in names or ``path/to/file.py:ClassName``.
        seed: the seed of the first schedule.
        engine: ``sim`` searches in local OS processes; ``ray`` searches in tasks on a Ray cluster.
        jobs: the number of parallel workers. None uses one per local core, or one per CPU of the cluster.
        address: the address of a Ray cluster. None uses the running cluster, or starts a local one.
        enough: stop after this many failing schedules. One is kept for each violated check.
        storage: the directory in which to create run folders for failing runs. None writes nothing.
        found: called as soon as a failing run is found, before it is shrunk.
    Raises:
        UsageError: an argument is invalid.
        EnvironmentProblem: Ray cannot be started or reached.
    """
    check_choice("engine", engine, ENGINES)
    strategy, faults = replace_removed_options(strategy, faults)
    checked = resolve(protocol) if isinstance(protocol, str) else check_protocol(protocol)
    if byzantine:
        faults = [*(kind for kind in faults if kind != BYZANTINE), _attacks(checked, byzantine, engine)]
    search = Search(checked, strategy, tuple(faults), seed, jobs, enough)
    limits = Budget.parse(budget)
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
        faults=list(faults),
        seed=seed,
        engine=engine,
        jobs=workers.count if workers is not None else jobs or processors(),
        schedules=tally.schedules,
        events=tally.events,
        ended=tally.ended,
        seconds=seconds,
        violations=len(tally.findings),
        skipped=sorted(tally.skipped.values()),
        goals={goal: tally.goals[goal] for goal in goals_of(checked)},
        hint=None if tally.findings else _hint(checked, strategy),
        found=[
            next((wrong for reported, wrong in first.values() if reported == shrunk), None) or Wrong.of(shrunk, storage)
            for shrunk in smaller
        ]
        or _unreplayable(tally),
    )


def _hint(protocol: type[Protocol], strategy: str) -> str | None:
    """Return advice to annotate the points where a protocol locks a value, or None if the advice does not apply.

    The annotations guide the swarm strategy towards view change bugs. The advice applies to a user's protocol that
    changes views on timeouts and has no such annotations. Built-in protocols get none, because the user cannot change
    them.
    """
    if (
        strategy != "swarm"
        or protocol.propose.__module__.startswith("rayrdma.")
        or not changes_leaders_by_timeout(protocol)
    ):
        return None
    common = common_case(protocol, shapes_of(protocol)[-1].n)
    if common.locks or not common.waits:
        return None
    return f'to find view change bugs sooner, call process.note("{LOCK}", value) where a process locks a value'


def _attacks(protocol: type[Protocol], behaviours: Sequence[str], engine: str) -> str:
    """Validate the Byzantine behaviours and encode them as one fault kind, ``byzantine:a,b``."""
    if not protocol.byzantine:
        raise UsageError(f"{protocol.name} does not tolerate Byzantine processes; remove --byzantine")
    for name in behaviours:
        check_behaviour_fits(resolve_behaviour(name), protocol)
        if engine != "sim" and ":" in name:
            raise UsageError(f"{name} is a local file, which --engine {engine} cannot load; use a built-in behaviour")
    return f"{BYZANTINE}:{','.join(behaviours)}"


def _first_per_check(tally: Tally, known: Container[str]) -> list[Finding]:
    """Return the lowest-seed failing run for each check that is not in ``known``.

    A run is classified by its first violation only.
    """
    first: dict[str, Finding] = {}
    for _, finding in sorted(tally.findings.items()):
        if finding is not None and finding.wrong[0].check not in known:
            first.setdefault(finding.wrong[0].check, finding)
    return list(first.values())


def _unreplayable(tally: Tally) -> list[Wrong]:
    """Report the first failing run that cannot be replayed from its recorded choices; empty if there is none."""
    for seed, wrong in sorted(tally.untold.items()):
        why = f"(seed {seed}, occurs only with that schedule's timing: no replay)"
        return [Wrong([f"{violation} {why}" for violation in wrong], 0)]
    return []


def _workers(engine: str, jobs: int | None, address: str | None) -> AbstractContextManager[Workers | None]:
    if engine == "sim":
        return nullcontext()
    from rayrdma.actors.laboratory.ray_workers import workers_on_ray  # import Ray only when it is needed

    return workers_on_ray(jobs, address)
