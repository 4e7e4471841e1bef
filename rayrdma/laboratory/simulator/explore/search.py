"""A parallel search for failing schedules within a budget, and the minimisation of a failure that it finds.

A *finding* is a run that violates a check. A *chunk* is the batch of seeds that a worker runs between two reports.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from rayrdma.laboratory.links import Links
from rayrdma.laboratory.simulator.determinism import TraceLines, check_deterministic
from rayrdma.laboratory.simulator.pools import Pool, ProtocolLoader, local_pool
from rayrdma.model.errors import NotGivingWay, UsageError
from rayrdma.model.protocol import Protocol
from rayrdma.model.shared_state import shared_state_of
from rayrdma.system.capacity import processors

from .draw import EXPLORED_FAULT_KINDS, STRATEGIES, Shape, draw, shapes_of
from .hunt import Finding, Tally, hunt
from .shrink import end_early, shrink, size

CHUNK_DURATION_S = 0.5
"""The time in seconds that a worker searches before it reports its results."""
MIN_CHUNK_TO_SETUP_RATIO = 5
"""A chunk lasts at least this many times as long as the previous one's setup, which is slow with a large table."""
UNLIMITED = 2**62
SHORTER_SEARCH_SCHEDULES, MAX_SHORTER_FINDINGS = 1_000, 3
"""Limits of the search for a shorter failure: the schedules to try for each system size, and how many of the shortest
failures to keep for shrinking.
"""
MAX_READABLE_EVENTS = 100
"""The number of events up to which a failing run counts as readable.

While the shortest known failure is longer, the search for a shorter one continues past `SHORTER_SEARCH_SCHEDULES`
schedules.
"""

Progress = Callable[[Tally, float], None]
"""A callback that periodically receives the results so far and the elapsed seconds."""


@dataclass(frozen=True)
class Budget:
    """The limit of a search: a time in seconds, or a number of schedules."""

    seconds: float = float("inf")
    schedules: int = UNLIMITED

    @classmethod
    def parse(cls, text: str) -> Budget:
        """Parse a budget such as ``60s`` (seconds) or ``10000`` (schedules).

        Raises:
            UsageError: the text has neither form, or the amount is not positive.
        """
        invalid = UsageError(f"{text!r} is not a valid budget; give seconds (60s) or a number of schedules (10000)")
        try:
            budget = cls(seconds=float(text[:-1])) if text.endswith("s") else cls(schedules=int(text))
        except ValueError:
            raise invalid from None
        if not budget.seconds > 0 or not budget.schedules > 0:  # written this way to reject NaN too
            raise invalid
        return budget


@dataclass(frozen=True)
class _Share:
    """The seeds and the search time that one worker has left. Start-up and setup do not count as search time."""

    seeds: range
    seconds: float
    setup_seconds: float = 0.0
    last_report: float | None = None

    @property
    def chunk_seconds(self) -> float:
        """The time limit of the next chunk."""
        return min(self.seconds, max(CHUNK_DURATION_S, MIN_CHUNK_TO_SETUP_RATIO * self.setup_seconds))

    def after(self, chunk: Tally) -> _Share | None:
        """Return what is left after a chunk, or None if the share is spent."""
        now = time.monotonic()
        # After start-up, waiting for a core counts too. Otherwise more jobs than cores would multiply the budget.
        spent = chunk.seconds if self.last_report is None else now - self.last_report - chunk.setup_seconds
        rest = _Share(self.seeds[chunk.schedules :], self.seconds - spent, chunk.setup_seconds, now)
        return rest if rest.seeds and rest.seconds > 0 else None


def check_jobs(jobs: int | None) -> None:
    """Raise UsageError if ``jobs``, the number of worker processes, is less than 1."""
    if jobs is not None and jobs < 1:
        raise UsageError(f"cannot search with {jobs} jobs; give at least 1 (--jobs 2)")


@dataclass(frozen=True)
class Search:
    """A search for runs that violate a check.

    Attributes:
        kinds: the kinds of faults that may be injected.
        seed: the first seed to try.
        jobs: the number of worker processes. None means one per core.
        enough: the number of findings at which the search stops.
        shape: the system to search. None draws one of the protocol's small systems for each seed.
        links: whether messages may be lost, and whether they stay in order. None means neither.
    """

    protocol: type[Protocol]
    strategy: str = "swarm"
    kinds: Sequence[str] = EXPLORED_FAULT_KINDS
    seed: int = 0
    jobs: int | None = None
    enough: int = 1
    shape: Shape | None = None
    links: Links | None = None

    def __post_init__(self) -> None:
        if self.strategy not in STRATEGIES:
            raise UsageError(
                f"there is no strategy {self.strategy!r}; choose one of {', '.join(STRATEGIES)}, exhaustive"
            )
        check_kinds(self.kinds)
        check_jobs(self.jobs)

    def run(
        self, budget: Budget, progress: Progress = lambda tally, seconds: None, workers: Pool | None = None
    ) -> Tally:
        """Search until the budget is spent or there are enough findings.

        Args:
            workers: the workers to use. None searches on this host.

        Raises:
            ProtocolError: the protocol is not deterministic.
            NotGivingWay: a protocol step never yielded.
            EnvironmentProblem: a worker died.
        """
        began = time.monotonic()
        seeds = range(self.seed, self.seed + budget.schedules)
        total = Tally()
        first = self.first_seed_lines()
        check_deterministic(self.protocol, self.seed, first, self.first_seed_lines())
        for tally in self._tallies(seeds, budget.seconds, workers, first):
            total += tally
            progress(total, time.monotonic() - began)
            if len(total.findings) >= self.enough:
                break
        return total

    def _tallies(self, seeds: range, seconds: float, workers: Pool | None, first: TraceLines) -> Iterator[Tally]:
        jobs = self.jobs or processors()
        if workers is not None:
            yield from self._search_in_workers(seeds, seconds, workers, first)
        elif jobs == 1:
            yield from self._search_in_process(seeds, seconds)
        else:
            with local_pool(jobs) as own:
                yield from self._search_in_workers(seeds, seconds, own, first)

    def _search_in_process(self, seeds: range, seconds: float) -> Iterator[Tally]:
        """Search in this process, and yield the tally of each chunk of seeds."""
        endless = None
        share: _Share | None = _Share(seeds, seconds)
        while share:
            tally = self._hunt(share, endless is None)
            endless = endless or tally.endless
            yield tally
            share = share.after(tally)

    def _search_in_workers(self, seeds: range, seconds: float, workers: Pool, first: TraceLines) -> Iterator[Tally]:
        """Split the seeds among the workers, and yield the tally of each chunk as it completes.

        The first seed is also run in a worker and compared with ``first``, this process's run of it. A worker iterates
        over sets in a different order, so the comparison exposes protocols that depend on set order.
        """

        load = workers.loader_of(self.protocol)
        settings = {name: value for name, value in vars(self).items() if name != "protocol"}
        endless = None

        def begin(share: _Share) -> Future[Tally]:
            return workers.submit(partial(_chunk, load, settings, share, endless is None))

        worker_run = workers.submit(partial(_first_seed_lines_in_worker, load, settings))
        shares = [_Share(seeds[job :: workers.count], seconds) for job in range(workers.count)]
        in_flight = {begin(share): share for share in shares if share.seeds}
        check_deterministic(self.protocol, self.seed, first, worker_run.result())
        while in_flight:
            done, _ = wait(in_flight, return_when=FIRST_COMPLETED)
            for future in done:
                share, tally = in_flight.pop(future), future.result()
                endless = endless or tally.endless
                yield tally
                if rest := share.after(tally):
                    in_flight[begin(rest)] = rest

    def first_seed_lines(self) -> TraceLines:
        """Run the first seed, and return its lines for the determinism check.

        That happens several times before the budget starts, so a large system gets only the events of a usual one.
        """
        usual = shapes_of(self.protocol)[-1]
        events = usual.event_limit(self.protocol, usual)
        return draw(self.protocol, self.seed, self.strategy, self.kinds, self.shape, events, self.links).run().lines()

    def _hunt(self, share: _Share, seeks_endless: bool) -> Tally:
        return hunt(
            self.protocol,
            share.seeds,
            self.strategy,
            self.kinds,
            self.shape,
            seconds=share.chunk_seconds,
            max_seconds=share.seconds,
            enough=self.enough,
            seeks_endless=seeks_endless,
            links=self.links,
        )

    def smallest(self, finding: Finding, seconds: float) -> Finding:
        """Return the smallest run found that violates the same check as ``finding``.

        The candidates are ``finding`` and new findings in every system of the search. Each is shrunk.

        Args:
            seconds: the time limit. Half of it goes to the search for new findings.
        """
        with shared_state_of(self.protocol).guard():  # otherwise each attempt would pay for a large table
            return self._smallest(finding, seconds)

    def _smallest(self, finding: Finding, seconds: float) -> Finding:
        began = time.monotonic()
        found, shapes = [end_early(finding)], [self.shape] if self.shape else shapes_of(self.protocol)
        for number, shape in enumerate(shapes, 1):
            found += self._shorter(found[0], shape, began + seconds / 2 * number / len(shapes))
        shrunk = [finding]
        # Each candidate gets half of the remaining time. Shorter ones go first, as they are likely to end up smallest.
        for other in sorted(found, key=_reading_size):
            # The same bug may cause an endless loop in another run. Skip such a candidate.
            with suppress(NotGivingWay):
                now = time.monotonic()
                shrunk.append(shrink(other, now + (began + seconds - now) / 2))
        return min(shrunk, key=_reading_size)

    def _shorter(self, finding: Finding, shape: Shape, until: float) -> list[Finding]:
        """Return runs of this system size that violate the same check, each with fewer events than the one before."""
        shorter: list[Finding] = []
        seed, max_events = 0, finding.events
        with suppress(NotGivingWay):
            while (
                max_events >= 0
                and (seed < SHORTER_SEARCH_SCHEDULES or max_events > MAX_READABLE_EVENTS)
                and time.monotonic() < until
            ):
                tally = hunt(
                    self.protocol,
                    range(seed, seed + SHORTER_SEARCH_SCHEDULES),
                    self.strategy,
                    self.kinds,
                    shape,
                    until=until,
                    max_seconds=until - time.monotonic(),
                    only={finding.wrong[0].check},
                    events=max_events,
                    links=self.links,
                )
                seed += tally.schedules
                for other in tally.findings.values():
                    shorter.append(end_early(other))
                    max_events = shorter[-1].events - 1
        return shorter[-MAX_SHORTER_FINDINGS:]


def check_kinds(kinds: Sequence[str]) -> None:
    """Raise UsageError if any of ``kinds`` is not a known kind of fault."""
    for kind in kinds:
        if kind.partition(":")[0] not in EXPLORED_FAULT_KINDS:
            raise UsageError(f"unknown kind of fault {kind!r}; choose from {', '.join(EXPLORED_FAULT_KINDS)}")


def _reading_size(finding: Finding) -> tuple[int, ...]:
    """Return a sort key for how much of a finding there is to read, with the most significant measure first."""
    scenario = finding.case.scenario
    return (finding.events, scenario.n, scenario.memories, *size(finding))


def _chunk(load: ProtocolLoader, settings: dict[str, Any], share: _Share, seeks_endless: bool) -> Tally:
    """Search the next chunk of a share, and return the tally. Runs in a worker process."""
    return Search(load(), **settings)._hunt(share, seeks_endless)


def _first_seed_lines_in_worker(load: ProtocolLoader, settings: dict[str, Any]) -> TraceLines:
    """Run one seed and return its trace lines, for the determinism check. Runs in a worker process."""
    return Search(load(), **settings).first_seed_lines()
