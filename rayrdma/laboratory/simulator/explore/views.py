"""A search strategy for view-change bugs: each view is cut off when only a few processes know how far it got.

In a protocol with rotating leaders, a new view needs a quorum whose timers fire together, followed by several phases in
which no timer fires. Random schedules rarely produce that twice, and in the `ReignChooser` strategy only the leader's
timers fire.

So this strategy fires timers in their normal order and delivers messages phase by phase, in each view either within one
quorum or among all processes. A view is cut off when a process decides, when it notes a lock, or after a random number
of steps. Messages that are then in flight are held back. The process that took the last step knows the most, so in the
next view it is often heard last or not at all.

The strategy knows nothing about the protocol's own views. Several of those may pass within one view here if their
leaders are not heard.

A *view* is a period with one leader. A *step* is a delivery that makes the receiver send a message.
"""

from __future__ import annotations

import random
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache

from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.laboratory.simulator.stepper import Entry
from rayrdma.model.protocol import Protocol
from rayrdma.model.trace import Decided, Delivered, Noted, Sent

from .case import Case, TraceAwareChooser
from .pending import DELIVERY, RESTART, TIMER, describe_pending, due

LOCK = "lock"
"""The key of the trace note that marks a *lock*: a process adopts a value that it must report in later views."""
MAX_VIEWS = 8
"""The maximum number of views in one run."""
FULL_VIEW_PROBABILITY, FULL_VIEW_AFTER_DECISION_PROBABILITY = 0.2, 0.8
"""The probability that a view is not cut off until a process decides. The first value applies while nobody has decided,
and the second afterwards.
"""
CUT_AT_LOCK_PROBABILITY = 0.7
"""The probability that a view that is cut off early ends at a lock, if the protocol notes locks."""
ALL_CONNECTED_PROBABILITY = 0.4
"""The probability that all processes can communicate in a view, and not only one quorum."""
HEARD_LAST_PROBABILITY = 0.85
"""The probability that the process that took the previous view's last step is heard last in the next view. Processes
that have decided are moved to the end with the same probability.
"""
SORTED_DELIVERY_PROBABILITY = 0.7
"""The probability that a view delivers each phase's messages sorted by receiver and sender, and not at random."""
LATE_DELIVERY_PROBABILITIES = (0.0, 0.2, 0.4)
"""The candidates for the probability that a view delivers the messages that earlier views held back.

Each run draws one of them.
"""
MAX_PHASES_PER_VIEW = 40
"""The number of phases and timeouts after which a view ends regardless."""
MAX_COMMON_CASE_EVENTS = 1_000
"""The maximum number of events in the fault-free run that `common_case` profiles."""


@dataclass(frozen=True)
class CommonCase:
    """A profile of a protocol's fault-free run up to its first decision.

    Attributes:
        steps: the number of deliveries that made the receiver send a message.
        locks: whether any process notes a lock.
        waits: whether any process sets a timer.
    """

    steps: int
    locks: bool
    waits: bool


@lru_cache(maxsize=16)
def common_case(protocol: type[Protocol], n: int) -> CommonCase:
    """Run the protocol once without faults, to learn at which points a view can be cut off."""
    inputs = tuple(0 if protocol.binary else f"v{process}" for process in range(n))
    kinds: set[str] = set()

    def choose(pending: Sequence[Entry]) -> int:
        kinds.update(describe_pending(entry)[0] for entry in pending)
        return 0

    observation = Case(Scenario(protocol, inputs, 0), events=MAX_COMMON_CASE_EVENTS).run(choose).observation
    trace = observation.trace if observation is not None else None
    steps, locks, before = 0, False, None
    for event in trace or ():
        if isinstance(event, Decided):
            break
        if isinstance(event, Noted):
            locks |= event.what == LOCK
        else:
            steps += isinstance(event, Sent) and isinstance(before, Delivered)
            before = event
    return CommonCase(steps, locks, TIMER in kinds)


class ViewChooser(TraceAwareChooser):
    """A chooser that picks the events of each view in turn. After two decisions, it picks the event due first.

    Args:
        quorum: the minimum number of processes that can reach a decision.
    """

    def __init__(self, seed: str, n: int, quorum: int, common: CommonCase) -> None:
        self._rng = random.Random(seed)
        self._n, self._quorum, self._common = n, quorum, common
        self._pending: Sequence[Entry] = ()
        self._decided: list[int] = []
        self._last: int | None = None  # the process that took the last step of the previous view
        self._events = self._views()

    def __call__(self, pending: Sequence[Entry]) -> int:
        self._pending = pending
        entry = next(self._events, None)
        return 0 if entry is None else bisect_left(pending, entry)  # `pending` is sorted

    def _views(self) -> Iterator[Entry]:
        """Yield the events of all views. A restart that is planned for time k happens after the k-th view."""
        late = self._rng.choice(LATE_DELIVERY_PROBABILITIES)
        for number in range(MAX_VIEWS):
            yield from [
                entry for entry in self._pending if due(entry) == number and describe_pending(entry)[0] == RESTART
            ]
            held = max(entry[1] for entry in self._pending) if number and self._rng.random() >= late else 0
            yield from self._cut_off(self._phases(self._side(), held))
            if len(self._decided) > 1:
                return

    def _side(self) -> list[int]:
        """Draw the processes that can communicate in the next view, fastest first."""
        rng = self._rng
        order = rng.sample(range(self._n), self._n)
        for knowing in ([self._last], self._decided):
            if rng.random() < HEARD_LAST_PROBABILITY:
                order.sort(key=knowing.__contains__)
        return order if rng.random() < ALL_CONNECTED_PROBABILITY else order[: self._quorum]

    def _cut_off(self, events: Iterator[Entry]) -> Iterator[Entry]:
        """Yield a view's events until a process decides, or a randomly drawn number of locks or steps is reached."""
        rng = self._rng
        steps = locks = -1  # countdowns to the cut-off; -1 never reaches 0, so it means no limit
        if rng.random() >= (FULL_VIEW_AFTER_DECISION_PROBABILITY if self._decided else FULL_VIEW_PROBABILITY):
            if self._common.locks and rng.random() < CUT_AT_LOCK_PROBABILITY:
                locks = rng.choice((1, rng.randint(1, self._quorum)))
            else:
                steps = rng.randint(1, max(1, self._common.steps))
        for entry in events:
            seen = len(self.trace)
            yield entry
            kind, process, _, _ = describe_pending(entry)
            new = self.trace[seen:]
            decided = any(type(event) is Decided for event in new)
            steps -= kind == DELIVERY and any(type(event) is Sent for event in new)
            locks -= any(type(event) is Noted and event.what == LOCK for event in new)
            if decided:
                self._decided.append(process)
            if decided or steps == 0 or locks == 0:
                self._last = process
                return

    def _phases(self, side: Sequence[int], held: int) -> Iterator[Entry]:
        """Yield a view's events phase by phase. A phase is all messages in flight within the view, or else one timer.

        Args:
            side: the processes that can communicate in this view, fastest first.
            held: messages with sequence numbers up to this one are held back until no timer is left.
        """
        rng = self._rng
        in_turn = rng.random() < SORTED_DELIVERY_PROBABILITY
        rank = {process: index * in_turn for index, process in enumerate(side)}
        for _ in range(MAX_PHASES_PER_VIEW):
            phase: list[tuple[int, int, float, Entry]] = []
            timer = None
            for entry in self._pending:
                kind, receiver, sender, _ = describe_pending(entry)
                if kind == DELIVERY and entry[1] > held and receiver in rank and sender in rank:
                    phase.append((rank[receiver], rank[sender], rng.random(), entry))
                elif kind == TIMER and timer is None:
                    timer = entry
            if phase:
                yield from (ranked[-1] for ranked in sorted(phase))
            elif timer is not None:
                yield timer
            elif held:
                held = 0
            else:
                return
