"""`rayrdma explore`: look for a schedule that breaks a protocol, and keep the smallest one that does."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Container, Sequence
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path

import msgspec

from rayrdma.checks.goals import goals_of
from rayrdma.clusters.room import processors
from rayrdma.faults.byzantine import fits
from rayrdma.inputs.reference import check_protocol, resolve, resolve_behaviour
from rayrdma.inputs.scenario import ENGINES, choose
from rayrdma.model.errors import NotWritten, UsageError
from rayrdma.model.protocol import Protocol
from rayrdma.results.finding import keep
from rayrdma.results.result import Result
from rayrdma.simulator.explore.draw import BYZANTINE, KINDS, goes_by_timers, shapes_of
from rayrdma.simulator.explore.hunt import Finding, Tally
from rayrdma.simulator.explore.play import write_play
from rayrdma.simulator.explore.search import Budget, Progress, Search
from rayrdma.simulator.explore.views import LOCK, common_case
from rayrdma.simulator.explore.workers import Workers

PLAY = "play.txt"
"""The file in a run folder."""
RACE = "permission-race"
SMALLER_SECONDS = 30.0
"""In which what was found is made smaller."""


class Wrong(msgspec.Struct, frozen=True):
    """A run that goes wrong.

    Attributes:
        what: the checks say of it.
        events: it has so many; 0: it only shows under its own schedule.
        result: None if it only shows so, or if the protocol did what no protocol may do.
        play: its schedule as somebody may read and change it; also in the run folder. None if no play can tell it.
    """

    what: list[str]
    events: int
    result: Result | None = None
    play: str | None = None

    @classmethod
    def of(cls, finding: Finding, storage: Path | str | None) -> Wrong:
        """What a search found, run once more and kept."""
        result, play = keep(finding, storage), write_play(finding)
        if result is not None and result.folder is not None and play is not None:
            (Path(result.folder) / PLAY).write_text(play)
        return cls([str(violation) for violation in finding.wrong], finding.events, result, play)


class Found(msgspec.Struct, frozen=True, kw_only=True):
    """What goes wrong, as every search tells it.

    Attributes:
        violations: how many schedules, or outcomes, went wrong.
        found: the smallest run of each kind that goes wrong.
        wrong, smallest_events, smallest: of the first of them ``what``, ``events`` and ``result``.
        skipped: one line for each Byzantine behaviour of the library that does not fit the protocol.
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
    """What came of a search.

    Attributes:
        schedules: that were run.
        events: in all of them.
        ended: in how many nothing more could happen, or that were ended at their last decision.
        goals: of what should happen sometimes, in how many schedules it did.
        hint: if nothing was found, what the protocol could tell the search to help it.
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


def offered(strategy: str, faults: Sequence[str]) -> tuple[str, list[str]]:
    """What is tried where an earlier release offered more. Standard error says so in one line."""
    if strategy == "pct":
        print("--strategy pct is gone, and swarm looks instead: it finds the same mistakes sooner", file=sys.stderr)
        strategy = "swarm"
    if RACE in faults:
        print(
            f"{RACE} is no kind of fault any more: leaders that follow each other are a part of swarm", file=sys.stderr
        )
    return strategy, [kind for kind in faults if kind != RACE]


def explore(
    protocol: str | type[Protocol],
    budget: str = "60s",
    *,
    strategy: str = "swarm",
    faults: Sequence[str] = KINDS,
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
    """Run schedule after schedule of a protocol, until one goes wrong or the budget is spent.

    Args:
        protocol: a built-in name, ``path/to/file.py:ClassName``, or a class of your own.
        budget: ``60s``, or a number of schedules.
        strategy: ``swarm``, or ``random`` alone.
        faults: the kinds that may occur.
        byzantine: the only behaviours of Byzantine processes: built-in ones, or ``path/to/file.py:ClassName``.
        seed: of the first schedule.
        engine: ``sim``: processes of this machine look; ``ray``: tasks on a cluster do.
        jobs: how many look at a time; None: as many as there are cores, or CPUs in the cluster.
        address: of a Ray cluster; None: the one that is there, else one of its own on this machine.
        enough: so many schedules that go wrong end it; one of each kind is kept.
        storage: the folder in which to make run folders for what is found; None: nothing is written.
        found: is told at once of what goes wrong, before a smaller run is looked for.
    Raises:
        UsageError: that makes no sense.
        EnvironmentProblem: there is no Ray to be had.
    """
    choose("engine", engine, ENGINES)
    strategy, faults = offered(strategy, faults)
    checked = resolve(protocol) if isinstance(protocol, str) else check_protocol(protocol)
    if byzantine:
        faults = [*(kind for kind in faults if kind != BYZANTINE), _attacks(checked, byzantine, engine)]
    search = Search(checked, strategy, tuple(faults), seed, jobs, enough)
    limits = Budget.parse(budget)
    first: dict[str, tuple[Finding, Wrong]] = {}  # that goes wrong by each check

    def look(tally: Tally, seconds: float) -> None:
        for finding in _new(tally, first):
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
    kinds = _new(tally, ())  # of several workers another one may have been first to tell
    smaller = [search.smallest(finding, SMALLER_SECONDS / len(kinds)) for finding in kinds]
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
            next((wrong for told, wrong in first.values() if told == least), None) or Wrong.of(least, storage)
            for least in smaller
        ]
        or _untold(tally),
    )


def _hint(protocol: type[Protocol], strategy: str) -> str | None:
    """For a user's protocol that changes views by time-outs, and notes no locks. The library's are not the user's."""
    if strategy != "swarm" or protocol.propose.__module__.startswith("rayrdma.") or not goes_by_timers(protocol):
        return None
    common = common_case(protocol, shapes_of(protocol)[-1].n)
    if common.locks or not common.waits:
        return None
    return f'mistakes of a view change show sooner with process.note("{LOCK}", value) where a process locks a value'


def _attacks(protocol: type[Protocol], behaviours: Sequence[str], engine: str) -> str:
    """The kind of fault that stands for these behaviours."""
    if not protocol.byzantine:
        raise UsageError(f"{protocol.name} promises nothing if processes are Byzantine; leave out --byzantine")
    for name in behaviours:
        fits(resolve_behaviour(name), protocol)
        if engine != "sim" and ":" in name:
            raise UsageError(f"{name} is a file of this machine; with --engine {engine} name built-in behaviours")
    return f"{BYZANTINE}:{','.join(behaviours)}"


def _new(tally: Tally, known: Container[str]) -> list[Finding]:
    """The first run that went wrong by each check that is not known; what else was wrong with it does not matter."""
    first: dict[str, Finding] = {}
    for _, finding in sorted(tally.findings.items()):
        if finding is not None and finding.wrong[0].check not in known:
            first.setdefault(finding.wrong[0].check, finding)
    return list(first.values())


def _untold(tally: Tally) -> list[Wrong]:
    """What was wrong with the first of those that a list of choices does not tell."""
    for seed, wrong in sorted(tally.untold.items()):
        why = f"(seed {seed}, by the delays of its own schedule alone: no replay)"
        return [Wrong([f"{violation} {why}" for violation in wrong], 0)]
    return []


def _workers(engine: str, jobs: int | None, address: str | None) -> AbstractContextManager[Workers | None]:
    if engine == "sim":
        return nullcontext()
    from rayrdma.actors.laboratory.ray_workers import workers_on_ray  # Ray is imported only where it is used

    return workers_on_ray(jobs, address)
