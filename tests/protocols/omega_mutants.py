"""The classical mistakes in Omega (algorithms, section 11), and some that look like mistakes and are none."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

from rayrdma.laboratory.checks.observation import Violation
from rayrdma.protocols.omega import Omega, State
from tests.fuzz import Run
from tests.mutation import SeededMutant

from .omega import OMEGAS, calming_run, early_crashes, promises_broken, run


class OmegaMutant(SeededMutant):
    """A mistake that shows in long runs: a process is slow for ever."""

    def first_caught(self, seeds: Iterable[int]) -> tuple[int, list[Violation]] | None:
        for seed in seeds:
            violations = promises_broken(self.run(seed))
            if violations:
                return seed, violations
        return None

    def run(self, seed: int) -> Run:
        """The run of a seed; nobody crashes, or some do, up to all but one."""
        return run(self.build(), seed, early_crashes(seed))


class RaceMutant(OmegaMutant):
    """A mistake that shows where looks and notifications meet: in many short runs."""

    def run(self, seed: int) -> Run:
        return calming_run(self.build(), seed)


async def read_apart(protocol: Omega, other: int, active_first: bool) -> State:
    """A process's state in two reads, with whatever happened between them."""
    first, second = await protocol.shown_by(other), await protocol.shown_by(other)
    active, rest = (first, second) if active_first else (second, first)
    return State(rest.heartbeat, rest.accusations, active.active)


def start_timer(protocol: Any, other: int) -> None:
    """A time-out in time, at first as long as some turns take."""
    timers = protocol.timers = getattr(protocol, "timers", {})
    timers[other] = protocol.process.sleep(10 * protocol.patience[other])


HELPERS = {helper.__name__: helper for helper in (read_apart, start_timer)}


def mutants() -> Iterator[OmegaMutant]:
    """With reliable links and with lossy ones, where the diff does not say of which: "20 short runs of omega"."""
    for protocol in OMEGAS:
        for mutant in OmegaMutant.read(Path(__file__).with_name("omega.diff"), protocol, helpers=HELPERS):
            _, length, _, *only = mutant.shows
            if only in ([], ["of", protocol.name]):
                yield mutant if length == "long" else RaceMutant(**vars(mutant))


MUTANTS = [mutant for mutant in mutants() if not mutant.harmless]
HARMLESS = [mutant for mutant in mutants() if mutant.harmless]
