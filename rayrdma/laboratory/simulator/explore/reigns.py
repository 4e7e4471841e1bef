"""A search strategy in which a series of leaders are each cut off mid-protocol.

Several published bugs need such a run, and random schedules rarely produce one.

A *reign* is a period in which one process leads: Omega names it, or only its timers fire. The leader can reach only
some of the processes and memories. It takes a *step* each time that it sends a new type of message or issues a new kind
of memory operation. Its k-th step reaches only a subset of its peers, and ends the reign. Traffic from earlier reigns
is either held back or delivered late.

This extends to memories the way in which Twins draws partitions and leaders for each round (Bano et al., OPODIS'21).
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from rayrdma.laboratory.simulator.schedule import OmegaOutput
from rayrdma.laboratory.simulator.stepper import Entry

from .pending import (
    CHANGED,
    DELIVERY,
    ELECTED,
    RESTART,
    TIMER,
    EventDescription,
    EventRoute,
    describe_pending,
    payload_type_of,
    route_of,
)

MAX_REIGNS = 6
"""The maximum number of reigns in one run."""
UNLIMITED_STEPS = 100
"""The step count that means "never cut this leader off". It is more steps than any leader takes."""
MAX_EVENTS_PER_REIGN = 60
"""The number of events after which a reign ends regardless, because its leader may repeat one step forever."""


@dataclass(frozen=True)
class Reign:
    """A period of a run in which one process leads.

    Attributes:
        side: the processes and memories ("p0", "m1") that can reach each other, including the leader.
        steps: the number of the leader's step at which it is cut off.
        last: the processes and memories that the final step still reaches.
        late: whether traffic of other processes that is left over from earlier reigns is delivered too.
        clients: the clients among ``side``. Their timers fire too, so that their retries find the leader.
    """

    leader: int
    side: frozenset[str]
    steps: int
    last: frozenset[str]
    late: bool
    clients: frozenset[int] = frozenset()


def draw_reigns(rng: random.Random, n: int, memories: int) -> list[Reign]:
    """Draw a random series of reigns, often alternating between two leaders. The last leader is not cut off."""
    rivals = rng.sample(range(n), 2 if rng.random() < 0.7 else n) if n > 1 else [0]
    late = rng.choice((0.0, 0.0, 0.4))
    drawn: list[Reign] = []
    count = rng.randint(2, MAX_REIGNS)
    for number in range(1, count + 1):
        others = [rival for rival in rivals if not drawn or rival != drawn[-1].leader]
        leader = rng.choice(others or rivals)
        peers = [f"p{process}" for process in range(n) if process != leader]
        near = _sample_parties(rng, [f"m{memory}" for memory in range(memories)], memories // 2 + 1)
        side = {f"p{leader}", *_sample_parties(rng, peers, n // 2), *near}
        last = [party for party in sorted(side) if rng.random() < 0.5] if rng.random() < 0.4 else []
        steps = UNLIMITED_STEPS if number == count else rng.choice((1, 2, 2, 3, 3, 4, UNLIMITED_STEPS))
        drawn.append(Reign(leader, frozenset(side), steps, frozenset(last), rng.random() < late))
    return drawn


def with_clients(rng: random.Random, reign: Reign, clients: Sequence[int]) -> Reign:
    """Let some of the clients take part in a reign. The others still believe in an earlier leader afterwards.

    The reign also gets more steps, because a leader serves requests only after those of its election.
    """
    chosen = frozenset(rng.sample(clients, rng.choice((0, 1, 1, len(clients)))))
    side = reign.side | {f"p{client}" for client in chosen}
    return replace(reign, side=side, steps=min(UNLIMITED_STEPS, reign.steps + rng.randrange(6)), clients=chosen)


def _sample_parties(rng: random.Random, parties: Sequence[str], enough: int) -> Sequence[str]:
    """Return a random subset of ``parties``: usually ``enough`` for a quorum, sometimes all or a random number."""
    count = rng.choice((enough, enough, enough, len(parties), rng.randint(0, len(parties))))
    return rng.sample(parties, min(count, len(parties)))


def elections(rng: random.Random, drawn: Sequence[Reign], n: int) -> Iterator[OmegaOutput]:
    """Yield Omega's outputs, so that reign k begins at time k. Often only the new leader is notified."""
    for time, reign in enumerate(drawn, 1):
        for process in range(n) if rng.random() < 0.3 else (reign.leader,):
            yield OmegaOutput(time, process, reign.leader)


class ReignChooser:
    """A chooser that picks the events of each reign in turn, and afterwards always the event that is due first.

    Args:
        again: whether repeating a type of message or operation also counts as a new step. A log's leader mostly repeats
            itself.
    """

    def __init__(self, drawn: Sequence[Reign], again: bool = False) -> None:
        self._count_repeats = again
        self._left = iter(enumerate(drawn, 1))
        self._newest = -1
        # The description and route of every event seen so far, by sequence number.
        self._events: dict[int, tuple[EventDescription, EventRoute | None]] = {}
        self.begin(*next(self._left, (0, None)))

    def begin(self, time: int, reign: Reign | None, sent: Sequence[Entry] = ()) -> None:
        """Start a reign, or end the current one if ``reign`` is None.

        Args:
            time: the reign's planned time. Omega's outputs and restarts that are due at that time belong to it.
            sent: events that are already pending, of which the leader's own count as its first steps.
        """
        self._time, self._reign = time, reign
        self._before = self._newest
        self._steps: set[object] = set()  # the steps that the leader has taken
        # The number of times that the leader sent each type of message or operation to each destination.
        self._times: Counter[object] = Counter()
        self._step = range(0)  # the sequence numbers of the events that the latest step created
        self._chosen = 0
        if sent:
            self._newest = -1
            self._record_new_events(sent)

    @property
    def steps(self) -> int:
        """The number of steps that the current leader has taken."""
        return len(self._steps)

    def __call__(self, pending: Sequence[Entry]) -> int:
        while self._reign is not None:
            choice = self.choose(pending)
            if choice is not None:
                return choice
            self.begin(*next(self._left, (0, None)))
        return 0

    def choose(self, pending: Sequence[Entry]) -> int | None:
        """Return the position of the current reign's next event, or None if the reign is over or there is no reign."""
        new = [entry for entry in pending if entry[1] > self._newest]
        if new:
            self._record_new_events(new)
        choice = (
            self._choose(pending, self._reign)
            if self._reign is not None and self._chosen < MAX_EVENTS_PER_REIGN
            else None
        )
        self._chosen += choice is not None
        return choice

    def _record_new_events(self, new: Sequence[Entry]) -> None:
        """Record the events that the last handled event created, and count a step if the leader did something new."""
        before, self._newest = self._newest, max(entry[1] for entry in new)
        leader = f"p{self._reign.leader}" if self._reign is not None else None
        for entry in new:
            event, way = self._events[entry[1]] = describe_pending(entry), route_of(entry)
            if way is not None and way[0] == leader != way[1]:
                sort, to = payload_type_of(event), way[1]
                self._times[sort, to] += 1
                step = sort, self._times[sort, to] if self._count_repeats else 1
                if step not in self._steps:
                    self._steps.add(step)
                    self._step = range(before + 1, self._newest + 1)

    def _choose(self, pending: Sequence[Entry], reign: Reign) -> int | None:
        """Return the position of the first pending event that belongs to ``reign``, or None if none is left."""
        timer = None
        ends = len(self._steps) >= reign.steps
        for position, entry in enumerate(pending):
            (kind, process, other, _), way = self._events[entry[1]]
            if way is not None:
                if way[0] not in reign.side or way[1] not in reign.side:
                    continue
                if ends:
                    if entry[1] in self._step and way[1] in reign.last:
                        return position
                elif entry[1] > self._before or reign.late or (other if kind == DELIVERY else process) == reign.leader:
                    return position
            elif kind in (ELECTED, RESTART):
                if entry[0] >> 2 == self._time:
                    return position
            elif kind == TIMER:
                if timer is None and (process == reign.leader or process in reign.clients) and not ends:
                    timer = position
            elif kind == CHANGED and not ends and f"p{process}" in reign.side:
                return position
        return timer
