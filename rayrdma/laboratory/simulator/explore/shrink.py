"""Shrinking of a failing run: fewer faults, losses and leader changes, an earlier end and smaller choices.

A *finding* is a failing run. Its *choices* are the positions, among the pending events, of the events that it handled.
Position 0 is the event that is due first, so smaller choices give a more ordinary run.
"""

from __future__ import annotations

import math
import time
from bisect import bisect_left
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from operator import itemgetter

from rayrdma.laboratory.simulator.stepper import Chooser, Entry, ReplayChoices
from rayrdma.laboratory.simulator.watchdog import Watchdog

from .case import Case
from .hunt import Finding
from .pending import NO_PROCESS, describe_pending, payload_type_of

TRY_ALL_CHOICES_BELOW = 8
"""A choice is a position among the pending events. To lower a choice below this limit, the shrinker tries every smaller
value. For a larger choice, it tries only three.
"""


def shrink(finding: Finding, until: float = math.inf) -> Finding:
    """Shrink a finding until it gets no smaller, or until the `time.monotonic` deadline ``until``.

    The result still violates the first check that the original finding violated.
    """
    shrinker = _Shrinker(finding, until)
    before = None
    with suppress(_DeadlinePassed), Watchdog():  # one watchdog for all runs is cheaper than one for each
        while before != shrinker.best:
            before = shrinker.best
            shrinker.drop_faults()
            shrinker.drop_losses()
            shrinker.drop_delays()
            shrinker.drop_leader_changes()
            shrinker.end_earlier()
            shrinker.drop_events()
            # This pass is the most expensive, so run it only when the others make no more progress.
            if before == shrinker.best:
                shrinker.lower_choices()
    return shrinker.best


def end_early(finding: Finding) -> Finding:
    """Return the same run, truncated right after its violation."""
    shrinker = _Shrinker(finding, math.inf)
    shrinker.end_earlier()
    return shrinker.best


def size(finding: Finding) -> tuple[int, ...]:
    """Return a sort key for the size of a finding, with the most significant measure first."""
    return (
        len(finding.case.scenario.faults),
        len(finding.case.leaderships),
        finding.events,
        len(finding.case.lost),
        len(finding.case.delays),
        sum(choice > 0 for choice in finding.choices),
        len(finding.choices),
        sum(finding.choices),
    )


class _EventNames:
    """Names for events that stay valid in a slightly different run, unlike sequence numbers.

    An event's name is what the event does, plus the number of earlier events that did the same.

    Attributes:
        by_number: the name of every event seen so far, by sequence number.
        events: every event seen so far, by name.
    """

    def __init__(self) -> None:
        self.by_number: dict[int, object] = {}
        self.events: dict[object, Entry] = {}
        self._count: Counter[object] = Counter()
        self._newest = -1

    def see(self, pending: Sequence[Entry]) -> None:
        newest = self._newest
        for entry in sorted([entry for entry in pending if entry[1] > newest], key=itemgetter(1)):
            self._newest = entry[1]
            kind, process, other, about = event = describe_pending(entry)
            like = kind, process, other, str(about) if process == NO_PROCESS else payload_type_of(event)
            name = self.by_number[entry[1]] = like, self._count[like]
            self.events[name] = entry
            self._count[like] += 1


class NamedEventChooser:
    """A chooser that picks the named events (see `_EventNames`) in order, and skips any that is not pending."""

    def __init__(self, names: Sequence[object]) -> None:
        self._wanted = iter(names)
        self._names = _EventNames()

    def __call__(self, pending: Sequence[Entry]) -> int:
        self._names.see(pending)
        for name in self._wanted:
            if name in self._names.events:
                entry = self._names.events[name]
                position = bisect_left(pending, entry)  # `pending` is sorted
                if position < len(pending) and pending[position] is entry:
                    return position
        return 0


class _DeadlinePassed(Exception):
    """Raised to stop shrinking when the deadline has passed."""


class _Shrinker:
    """The smallest finding so far, and the passes that try to make it smaller."""

    def __init__(self, finding: Finding, until: float) -> None:
        self.best = finding
        self._until = until
        self._check_name = finding.wrong[0].check

    def _try_candidate(self, case: Case, choose: Chooser) -> bool:
        """Run a candidate. If it violates the same check and is smaller, make it the best finding and return True.

        Raises:
            _DeadlinePassed: the deadline has passed.
        """
        if time.monotonic() > self._until:
            raise _DeadlinePassed
        course = case.run(choose)
        found = Finding.of(case, course)
        if all(self._check_name != violation.check for violation in course.wrong) or size(found) >= size(self.best):
            return False
        self.best = found
        return True

    def _names(self) -> list[object]:
        """Replay the best run, and return the names of its events in order."""
        names, follow = _EventNames(), ReplayChoices(self.best.choices)

        def choose(pending: Sequence[Entry]) -> int:
            names.see(pending)
            return follow(pending)

        return [names.by_number[number] for number in self.best.case.run(choose).numbers]

    def drop_faults(self) -> None:
        """Try removing each fault, keeping the order of the other events."""
        names = self._names()
        for fault in self.best.case.scenario.faults:
            scenario = self.best.case.scenario
            fewer = tuple(kept for kept in scenario.faults if kept is not fault)
            self._try_candidate(
                replace(self.best.case, scenario=replace(scenario, faults=fewer)), NamedEventChooser(names)
            )

    def drop_losses(self) -> None:
        """Try sending each lost message after all, keeping the order of the other events."""
        for name in self.best.case.lost:
            fewer = tuple(kept for kept in self.best.case.lost if kept != name)
            self._try_candidate(replace(self.best.case, lost=fewer), NamedEventChooser(self._names()))

    def drop_delays(self) -> None:
        """Try making ever shorter ends of the recorded delays 1, keeping the order of the events."""
        length = len(self.best.case.delays)
        names = self._names() if length else []
        while length and (delays := self.best.case.delays):
            if not self._try_candidate(replace(self.best.case, delays=delays[:-length]), NamedEventChooser(names)):
                length //= 2

    def drop_leader_changes(self) -> None:
        """Try removing each change of Omega's output, keeping the order of the other events."""
        names = self._names()
        for output in self.best.case.leaderships:
            less = tuple(kept for kept in self.best.case.leaderships if kept is not output)
            self._try_candidate(replace(self.best.case, leaderships=less), NamedEventChooser(names))

    def end_earlier(self) -> None:
        """Truncate the run right after its violation, by binary search on the event limit."""
        low, high = 0, self.best.events
        while low < high:
            middle = (low + high) // 2
            if self._try_candidate(replace(self.best.case, events=middle), ReplayChoices(self.best.choices)):
                high = self.best.events
            else:
                low = middle + 1

    def drop_events(self) -> None:
        """Try removing ever smaller blocks of events. A removed event stays pending or is never created."""
        names = self._names()
        length = len(names)
        while length:
            start = 0
            while start < len(names):
                fewer = [*names[:start], *names[start + length :]]
                if self._try_candidate(replace(self.best.case, events=len(fewer)), NamedEventChooser(fewer)):
                    names = fewer
                else:
                    start += length
            length //= 2

    def lower_choices(self) -> None:
        """Try removing or zeroing ever smaller blocks of choices. Then try lowering each choice."""
        length = max(1, len(self.best.choices))
        while length:
            start = 0
            while start < len(self.best.choices):
                choices, end = self.best.choices, start + length
                left_out = (*choices[:start], *choices[end:])
                zeros = (*choices[:start], *(0 for _ in choices[start:end]), *choices[end:])
                if not (
                    self._try_candidate(self.best.case, ReplayChoices(left_out))
                    or (any(choices[start:end]) and self._try_candidate(self.best.case, ReplayChoices(zeros)))
                ):
                    start += length
            length //= 2
        for position in range(len(self.best.choices)):
            choice = self.best.choices[position] if position < len(self.best.choices) else 0
            for lower in range(choice) if choice < TRY_ALL_CHOICES_BELOW else (0, choice // 2, choice - 1):
                choices = self.best.choices
                if self._try_candidate(
                    self.best.case, ReplayChoices((*choices[:position], lower, *choices[position + 1 :]))
                ):
                    break
