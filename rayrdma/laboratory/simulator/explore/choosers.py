"""Choosers, which pick the next of the pending events: a random one, and wrappers that restrict another chooser.

Omega is the failure detector that names a leader to each process. It may be wrong until it *stabilises*.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Collection, Sequence
from typing import TypeVar

from rayrdma.laboratory.simulator.stepper import Chooser, Entry

from .pending import TIMER, describe_pending, route_of, stabilises

T = TypeVar("T")
TIMER_PROBABILITIES = (0.03, 0.1, 0.3, 1.0)
"""The candidates for the probability that a timer may be chosen while other events are pending.

Each run draws one of them.
"""


class AdversarialPrefix:
    """A chooser that delegates the first ``events`` choices to ``choose``, and then always picks the event due first.

    The protocol must decide in that final, calm period. Omega's stabilisation event is hidden from ``choose``, because
    Omega cannot name wrong leaders once it has stabilised.
    """

    def __init__(self, choose: Chooser, events: int) -> None:
        self._choose = choose
        self._left = events
        self._stabilisation: Entry | None = None  # Omega's stabilisation event, which is pending from the start

    def __call__(self, pending: Sequence[Entry]) -> int:
        if self._left == 0:
            return 0
        self._left -= 1
        if self._stabilisation is None:
            self._stabilisation = next(filter(stabilises, pending))
        if len(pending) == 1 or self._stabilisation not in pending:
            return self._choose(pending)
        late = pending.index(self._stabilisation)
        choice = self._choose([*pending[:late], *pending[late + 1 :]])
        return choice + (choice >= late)


def choose_among(pending: Sequence[Entry], offers: Callable[[Entry], bool], choose: Chooser) -> int:
    """Let ``choose`` pick among the events that ``offers`` accepts, and return the position in ``pending``.

    If ``offers`` accepts none, all events are candidates, so that no event is held back forever.
    """
    offered = [position for position, entry in enumerate(pending) if offers(entry)]
    if not offered or len(offered) == len(pending):
        return choose(pending)
    return offered[choose([pending[position] for position in offered])]


def record_chosen(choose: Chooser, names_of: Callable[[Sequence[Entry]], Sequence[T]], chosen: list[T]) -> Chooser:
    """Wrap ``choose`` so that the name of each chosen event, as ``names_of`` gives it, is appended to ``chosen``."""

    def chooses(pending: Sequence[Entry]) -> int:
        names, choice = names_of(pending), choose(pending)
        chosen.append(names[choice])
        return choice

    return chooses


class RandomWalk:
    """A chooser that picks uniformly at random among the pending events."""

    def __init__(self, seed: str) -> None:
        self._random = random.Random(seed).random

    def __call__(self, pending: Sequence[Entry]) -> int:
        return int(self._random() * len(pending))


class LateTimers:
    """A chooser that makes timers fire late, to a degree that varies from run to run.

    Without it, a uniform choice among few pending events would fire a timeout at about every second step.

    Args:
        choose: the chooser that picks among the events that are allowed.
    """

    def __init__(self, choose: Chooser, seed: str) -> None:
        self._choose = choose
        rng = random.Random(seed)
        self._timer_probability = rng.choice(TIMER_PROBABILITIES)
        self._random = rng.random

    def __call__(self, pending: Sequence[Entry]) -> int:
        if self._random() < self._timer_probability:
            return self._choose(pending)
        return choose_among(pending, lambda entry: describe_pending(entry)[0] != TIMER, self._choose)


class PartitionChooser:
    """A chooser that simulates a network partition for a range of events.

    It holds back the traffic that crosses the partition, and lets another chooser pick among the rest. Links are
    reliable, so the held traffic arrives later.

    Args:
        choose: the chooser that picks among the events that are not held back.
        side: the processes and memories on one side of the partition. All others are on the other side.
        both: True holds back both directions. False holds back only the traffic that leaves ``side``.
        begins, ends: the numbers of events after which the partition begins and ends.
    """

    def __init__(self, choose: Chooser, side: Collection[str], both: bool, begins: int, ends: int) -> None:
        self._choose = choose
        self._side = frozenset(side)
        self._both = both
        self._begins = begins
        self._ends = ends
        self._events = 0
        self._passing: dict[int, bool] = {}  # a cache of `_passes`, by event sequence number

    def __call__(self, pending: Sequence[Entry]) -> int:
        self._events += 1
        if not self._begins < self._events <= self._ends:
            return self._choose(pending)
        return choose_among(pending, self._passes, self._choose)

    def _passes(self, entry: Entry) -> bool:
        passes = self._passing.get(entry[1])
        if passes is None:
            way = route_of(entry)
            sender, receiver = (party in self._side for party in way or ("", ""))
            passes = self._passing[entry[1]] = sender == receiver or not (sender or self._both)
        return passes
