"""Replay of a state-graph path in the simulator, matching events by their content instead of their position."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from rayrdma.laboratory.simulator.explore.pending import (
    DELIVERY,
    EFFECT,
    ELECTED,
    RESPONSE,
    TIMER,
    EventDescription,
    describe_pending,
)
from rayrdma.laboratory.simulator.stepper import Entry

from .automata import Vocabulary, key_of
from .local import awaited
from .system import Transition


class Script:
    """A chooser that follows a path of the state graph, and afterwards always picks the event that is due first.

    The simulator's events do not match the path one to one. A simulated process does not wait for an event if memory
    has already changed or if it already leads, so a transition with no matching event is skipped. The process may also
    have polled a memory once more, and that extra operation must complete before the wanted one can take effect.

    Attributes:
        length: the number of events chosen so far to follow the path.
    """

    def __init__(self, events: Sequence[Transition], vocabulary: Vocabulary) -> None:
        self.length = 0
        self._events = iter(events)
        self._vocabulary = vocabulary
        self._wanted = next(self._events, None)

    def __call__(self, pending: Sequence[Entry]) -> int:
        while self._wanted is not None:
            in_order = sorted(enumerate(pending), key=lambda entry: entry[1][1])
            found = next(self._matches(self._wanted, in_order), None)
            if found is not None:
                self.length += 1
                if self._completes_transition(self._wanted, describe_pending(pending[found])):
                    self._wanted = next(self._events, None)
                return found
            self._wanted = next(self._events, None)
        return 0

    def _matches(self, event: Transition, in_order: Sequence[tuple[int, Entry]]) -> Iterator[int]:
        """Yield the positions of the pending events that match a transition.

        A process has at most one pending event per memory. For a timer, ``event.where`` is the number of older timers
        to skip.
        """
        earlier = event.where if event.kind == TIMER else 0
        for position, entry in in_order:
            if self._is_match(event, describe_pending(entry)):
                if not earlier:
                    yield position
                earlier -= 1

    def _is_match(self, event: Transition, offered: EventDescription) -> bool:
        kind, process, other, about = offered
        if process != event.process:
            return False
        if event.kind == EFFECT:
            return kind in (EFFECT, RESPONSE) and other == event.where
        if kind != event.kind:
            return False
        if kind == RESPONSE:
            return other == event.where
        if kind == DELIVERY:
            return other == event.where and key_of(about) == key_of(self._vocabulary.messages.things[event.number])
        if kind == ELECTED:
            return other == process
        return awaited(about)

    def _completes_transition(self, event: Transition, offered: EventDescription) -> bool:
        """Return whether a matching event is the wanted transition itself, not an extra operation that precedes it."""
        if event.kind != EFFECT:
            return True
        kind, _, _, operation = offered
        if kind != EFFECT:
            return False
        request = self._vocabulary.requests.things[event.number]
        return (operation.kind, operation.region, operation.register, key_of(operation.argument)) == (
            request.kind,
            request.region,
            request.register,
            key_of(request.argument),
        )
