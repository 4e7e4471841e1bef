"""The faults of a sweep, which are given as text, as in ``rayrdma run``, and their marks on a timeline."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

from rayrdma.laboratory.faults.parsing import parse_crash_sets, parse_partitions, parse_pauses
from rayrdma.laboratory.faults.plan import After, Crash, CrashSet, Down, Fault, MachineCrash, Partition, Pause, Restart
from rayrdma.laboratory.units import Milliseconds
from rayrdma.model.errors import UsageError

from .curves import group

CHOICES = "random", "worst"
MAX_NAMED_PARTIES = 3
_TAKES_FRACTION = re.compile(r"(random|worst)(@.*)?")
TimedFault = Fault | MachineCrash | CrashSet


class Mark(NamedTuple):
    """A fault on a timeline, with its times in milliseconds. One that happens at an instant has no end."""

    start: float
    end: float | None
    text: str


@dataclass(frozen=True)
class Faults:
    """The faults that all points share. Each field is an argument of `Sweep` and a column of the results.

    In ``crash``, a set without a fraction of its own takes that of the point. If there is none, ``random`` does.
    """

    crash: str
    pause: str
    partition: str
    byzantine: str

    def __post_init__(self) -> None:
        for name, text in vars(self).items():
            if not isinstance(text, str) or not text.isprintable():
                raise UsageError(f"{name}={text!r} is invalid; pass one line of text, as for `rayrdma run --{name}`")
        if sum(bool(_TAKES_FRACTION.fullmatch(part)) for part in self._crashes) > 1:
            raise UsageError("only one set of crashes can take the sweep's fraction; write the others as random:0.1")
        self.timed(0.5)  # this refuses text that is no fault

    @property
    def _crashes(self) -> list[str]:
        return [part for part in map(str.strip, self.crash.split(",")) if part]

    @property
    def fraction_set(self) -> str:
        """The set of crashes that takes each point's fraction, such as ``random`` or ``worst@100``."""
        return next(filter(_TAKES_FRACTION.fullmatch, self._crashes), "random")

    @property
    def others(self) -> dict[str, str]:
        """The options, by name, that inject more than the crashes of a fraction before the start."""
        crash = ",".join(part for part in self._crashes if part not in CHOICES)
        return {name: text for name, text in (vars(self) | {"crash": crash}).items() if text.strip()}

    def crash_option(self, fraction: float) -> str:
        """Return the ``--crash`` of a run with this fraction."""
        fixed = [part for part in self._crashes if not _TAKES_FRACTION.fullmatch(part)]
        return ",".join([*fixed, self.fraction_set] if fraction else fixed)

    def timed(self, fraction: float) -> list[TimedFault]:
        """Return the faults of a run with this fraction, in the order of ``rayrdma run``, but no Byzantine ones."""
        crashes = parse_crash_sets(self.crash_option(fraction), fraction or None)
        return [*crashes, *parse_pauses(self.pause), *parse_partitions(self.partition)]

    def marks(self, fraction: float, is_live: bool) -> list[Mark]:
        """Return one mark for all faults of a class that have the same times, in the order of their starts."""
        return sorted(_marks(self.timed(fraction), 1000 if is_live else 1), key=lambda mark: mark.start)


def _marks(faults: list[TimedFault], milliseconds_per_unit: float) -> Iterator[Mark]:
    def milliseconds(time: float | After | None) -> float | None:
        if time is None or isinstance(time, After):
            return None
        return float(time) if isinstance(time, Milliseconds) else time * milliseconds_per_unit

    def span(fault: TimedFault) -> tuple[float | None, float | None]:
        return milliseconds(getattr(fault, "at", None)), milliseconds(getattr(fault, "until", None))

    for (_, (start, end)), alike in group(faults, lambda fault: (type(fault), span(fault))).items():
        if start is not None and (start or end):  # a crash before the start is in the caption
            yield Mark(start, end, _describe(alike))


def _describe(alike: list[TimedFault]) -> str:
    """Name some faults of one class."""
    first = alike[0]
    if isinstance(first, Partition):
        return "partition" if first.slow is None else "slow links"
    if isinstance(first, CrashSet):
        return "crashes" if first.until is None else "processes down"
    names = [str(fault).partition("@")[0] for fault in alike]
    who = ", ".join(names) if len(names) <= MAX_NAMED_PARTIES else f"{names[0]} and {len(names) - 1} more"
    states = {Crash: "crashed", MachineCrash: "crashed", Restart: "restarted", Down: "down", Pause: "paused"}
    return f"{who} {states[type(first)]}"
