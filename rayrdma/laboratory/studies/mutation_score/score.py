"""`rayrdma mutants`: report which mutants (protocols with a known bug) the explorer catches, and how quickly."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, wait
from dataclasses import dataclass, replace
from itertools import islice

import msgspec
from rich.console import Console
from rich.text import Text

from rayrdma.laboratory.mutants import MUTANTS
from rayrdma.laboratory.mutants.mutant import Mutant
from rayrdma.laboratory.results.quantities import seconds
from rayrdma.laboratory.simulator.explore.draw import Shape
from rayrdma.laboratory.simulator.explore.hunt import hunt
from rayrdma.laboratory.simulator.explore.search import CHUNK_DURATION_S, Budget, check_jobs
from rayrdma.laboratory.simulator.pools import local_pool
from rayrdma.model.errors import NotGivingWay, UsageError
from rayrdma.system.capacity import processors
from rayrdma.terminal import grid

CAUGHT, HARMLESS, MISSED, REFUTED = "caught", "harmless", "missed", "refuted"
COLOURS = {CAUGHT: "green", HARMLESS: "dim", MISSED: "bold red", REFUTED: "bold red"}
MAX_HARMLESS_SCHEDULES = 1_000
"""The maximum number of schedules for a mutant that is declared harmless, because no violation is expected."""

Progress = Callable[[str, int, int], None]
"""A callback that receives (the mutant just finished, mutants finished, total mutants)."""


class Verdict(msgspec.Struct, frozen=True):
    """The result of the search for one mutant.

    Attributes:
        verdict: ``caught``, ``harmless``, ``missed``, or ``refuted`` (declared harmless, but a violation was found).
        schedules: the number of schedules run. If the mutant was caught, the last one caught it.
        seconds: the time that those schedules took.
        checks: the names of the checks that should catch the mutant or, if it is harmless, that it may violate.
        wrong: the violations in the schedule that caught the mutant.
        argument: the reason why the mutant is harmless; None if it is a real bug.
    """

    protocol: str
    mutant: str
    verdict: str
    schedules: int
    seconds: float
    checks: Sequence[str]
    wrong: list[str]
    argument: str | None


class Score(msgspec.Struct, frozen=True):
    """The results for all selected mutants.

    Attributes:
        budget: the search budget per mutant.
    """

    budget: str
    jobs: int
    seconds: float
    mutants: list[Verdict]

    def count(self, verdict: str) -> int:
        """Return the number of mutants with the given verdict."""
        return sum(each.verdict == verdict for each in self.mutants)

    @property
    def holds(self) -> bool:
        """Whether every harmful mutant was caught and no harmless one was refuted."""
        return not self.count(MISSED) and not self.count(REFUTED)


def score(
    protocols: Sequence[str] = (),
    budget: str = "60s",
    *,
    jobs: int | None = None,
    progress: Progress = lambda mutant, done, mutants: None,
) -> Score:
    """Search for a violation in each mutant, with the swarm strategy and seeds from 0.

    Args:
        protocols: the protocols whose mutants to test. Empty selects all mutants.
        budget: the limit per mutant: a duration such as ``60s``, or a number of schedules.
        jobs: the number of mutants to search in parallel. None uses one job per core.
    Raises:
        UsageError: a protocol has no mutants, or ``budget`` or ``jobs`` is invalid.
    """
    check_jobs(jobs)
    limits, mutants = Budget.parse(budget), select(protocols)
    began = time.monotonic()
    jobs = jobs or processors()
    hunts = [_Hunt.of(number, limits) for number in mutants]
    verdicts: dict[int, Verdict] = {}
    for each in _run_sequentially(hunts) if jobs == 1 else _run_in_pool(hunts, jobs):
        verdicts[each.number] = each.verdict()
        progress(str(each.mutant), len(verdicts), len(hunts))
    return Score(budget, jobs, time.monotonic() - began, [verdicts[number] for number in mutants])


def select(protocols: Sequence[str]) -> list[int]:
    """Return the indices in `MUTANTS` of the given protocols' mutants, or all indices if ``protocols`` is empty."""
    known = dict.fromkeys(mutant.protocol.name for mutant in MUTANTS)
    for name in protocols:
        if name not in known:
            raise UsageError(f"there are no mutants of {name!r}; choose from {', '.join(known)}")
    return [number for number, mutant in enumerate(MUTANTS) if mutant.protocol.name in (protocols or known)]


@dataclass(frozen=True)
class AllBut:
    """A container that holds every check name except those in ``names``."""

    names: Collection[str]

    def __contains__(self, name: object) -> bool:
        return name not in self.names


@dataclass(frozen=True)
class _Hunt:
    """The progress of the search for one mutant.

    The mutant is identified by its index in `MUTANTS`, because its class cannot be pickled and sent to a worker.
    """

    number: int
    budget: Budget
    schedules: int = 0
    seconds: float = 0.0
    wrong: tuple[str, ...] = ()

    @classmethod
    def of(cls, number: int, budget: Budget) -> _Hunt:
        if MUTANTS[number].harmless:
            budget = Budget(budget.seconds, min(budget.schedules, MAX_HARMLESS_SCHEDULES))
        return cls(number, budget)

    @property
    def mutant(self) -> Mutant:
        return MUTANTS[self.number]

    @property
    def over(self) -> bool:
        return bool(self.wrong or self.schedules >= self.budget.schedules or self.seconds >= self.budget.seconds)

    def run_chunk(self) -> _Hunt:
        """Continue the search for at most `CHUNK_DURATION_S`, and return the updated progress."""
        mutant, began = self.mutant, time.monotonic()
        try:
            tally = hunt(
                mutant.build(),
                range(self.schedules, self.budget.schedules),
                "swarm",
                shape=Shape(*mutant.parties) if mutant.parties is not None else None,
                until=began + min(CHUNK_DURATION_S, self.budget.seconds - self.seconds),
                only=AllBut(mutant.shows) if mutant.harmless else mutant.shows,
            )
        except NotGivingWay as error:  # a mutant that never yields control counts as caught, without any check
            return replace(self, seconds=self.seconds + time.monotonic() - began, wrong=(str(error),))
        # A finding of None is a violation that cannot be replayed from its recorded choices. It still counts.
        wrong = [
            str(violation)
            for finding in tally.findings.values()
            for violation in (finding.wrong if finding is not None else ["a violation that cannot be replayed"])
        ]
        seconds = self.seconds + time.monotonic() - began
        return _Hunt(self.number, self.budget, self.schedules + tally.schedules, seconds, tuple(wrong))

    def verdict(self) -> Verdict:
        mutant, found = self.mutant, bool(self.wrong)
        return Verdict(
            protocol=mutant.protocol.name,
            mutant=mutant.name,
            verdict=(REFUTED if found else HARMLESS) if mutant.harmless else (CAUGHT if found else MISSED),
            schedules=self.schedules,
            seconds=self.seconds,
            checks=mutant.shows,
            wrong=list(self.wrong),
            argument=mutant.harmless or None,
        )


def _run_sequentially(hunts: Sequence[_Hunt]) -> Iterator[_Hunt]:
    for each in hunts:
        while not each.over:
            each = each.run_chunk()
        yield each


def _run_in_pool(hunts: Sequence[_Hunt], jobs: int) -> Iterator[_Hunt]:
    """Run the searches in a process pool and yield each when it ends. They run in short chunks, so Ctrl-C is quick."""
    waiting = iter(hunts)
    with local_pool(jobs) as pool:
        in_flight: set[Future[_Hunt]] = {pool.submit(each.run_chunk) for each in islice(waiting, jobs)}
        while in_flight:
            done, in_flight = wait(in_flight, return_when=FIRST_COMPLETED)
            for future in done:
                each: _Hunt | None = future.result()
                assert each is not None
                if each.over:
                    yield each
                    each = next(waiting, None)
                if each is not None:
                    in_flight.add(pool.submit(each.run_chunk))


def show_score(console: Console, score: Score) -> None:
    """Print one row per mutant, followed by the totals for each verdict."""
    table = grid("protocol", "mutant", "", ">schedules", "violation, or why it is harmless")
    for each in score.mutants:
        verdict = Text(each.verdict, COLOURS[each.verdict])
        why = each.wrong[0] if each.wrong else each.argument or ""
        table.add_row(Text(each.protocol, "bold"), each.mutant, verdict, f"{each.schedules:,}", Text(why))
    console.print(table, "")
    counts = ", ".join(f"{score.count(verdict)} {verdict}" for verdict in (CAUGHT, HARMLESS, MISSED))
    refuted = f", {score.count(REFUTED)} {REFUTED}" if score.count(REFUTED) else ""
    size = f"{sum(each.schedules for each in score.mutants):,} schedules in {seconds(score.seconds)}"
    console.print(Text(f"{counts}{refuted}: {size}", "bold green" if score.holds else "bold red"))
