"""Finds the event with which a violation first shows, without any help from the check."""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace

from rayrdma.laboratory.samples import SampleBook, Samples
from rayrdma.model.errors import RayrdmaError
from rayrdma.model.trace import Crashed, Decided, Event, Noted, Restarted

from .observation import Check, Observation
from .registry import run_check
from .unknowns import CannotCheck


def locate_violation(check: Check, observation: Observation) -> int | None:
    """Return the position of the last event in a shortest prefix of the run that violates ``check``.

    Return None if the run has no event.
    """
    events = observation.log if observation.trace is None else observation.trace

    def is_violated(length: int) -> bool:
        prefix = events[:length]
        crashed = {each.number for each in prefix if isinstance(each, Crashed) and each.what == "process"}
        earlier = replace(
            observation,
            trace=None if observation.trace is None else prefix,
            log=prefix,
            decisions=[event for event in prefix if isinstance(event, Decided)],
            samples=_samples_in(prefix, observation.samples),
            undecided={},
            survivors=frozenset(),
            crashed=frozenset(crashed | {each.process for each in prefix if isinstance(each, Restarted)}),
            ended=False,
            derived={},
        )
        try:
            return run_check(check, earlier) is not None
        except (RayrdmaError, CannotCheck):  # the check relies on a complete run
            return False

    if not events:
        return None
    # A check that fails before anything has happened complains of something that never happens.
    if is_violated(0):
        return len(events) - 1
    return bisect_left(range(1, len(events)), True, key=is_violated)


def _samples_in(prefix: Sequence[Event], samples: Mapping[str, Samples]) -> SampleBook:
    """Return the samples that the processes have noted in a prefix of the run."""
    noted = (each for each in (prefix if samples else ()) if isinstance(each, Noted))
    left = Counter((each.what, each.process) for each in noted if isinstance(each.value, int | float))
    earlier = SampleBook()
    for name, each in samples.items():
        for time, process, value in zip(each.times, each.processes, each.values, strict=True):
            if left[name, process]:
                left[name, process] -= 1
                earlier.add(name, time, process, value)
    return earlier
