"""A kernel in which a *chooser* function picks which pending event happens next.

The model is asynchronous: anything in flight may take any finite time, so every order of events is a legal run. Pending
events are offered in the order of the *common case*, in which every message, request and response takes one delay.
Always choosing position 0 therefore gives the constant schedule, and choosing a later event delays those before it.

Faults and Omega's outputs are events like any other. One that is planned for a given time happens earlier if it is
chosen, and later if others are. Three rules always hold: a timer never fires early, a pause never begins after its end,
and Omega stays accurate once it has stabilised. Time moves forward to each chosen event, so a process's clock shows
that a sleep has lasted at least as long as it should.

A run is fully described by its list of choices, and by the messages that its links lose. The choices are small numbers,
mostly 0, which makes a run easy to shrink.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from heapq import heappop, heappush
from typing import Any

from rayrdma.laboratory.inputs.event_limit import EVENT_LIMIT
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Value

from .chosen_links import ChosenLinks, Loses, MessageName
from .kernel import Kernel
from .schedule import Constant, OmegaOutput, Schedule
from .world import Entry as Entry
from .world import World

Chooser = Callable[[Sequence[Entry]], int]
"""A function that takes the sorted pending events and returns the position of the one to handle next."""


class ScriptedOmega(Constant):
    """A schedule in which Omega outputs the given ``leaderships`` until time ``stabilises``.

    The first legs take the given ``delays``, and all others one.
    """

    def __init__(
        self, leaderships: Sequence[OmegaOutput] = (), stabilises: int = 0, delays: Sequence[float] = ()
    ) -> None:
        self._leaderships = leaderships
        self.stabilises = stabilises
        self.is_constant = not delays
        self._delays = iter(delays)

    def delay(self, process: int, memory: int, now: float) -> float:
        return next(self._delays, 1)

    def leaderships(self) -> Sequence[OmegaOutput]:
        return self._leaderships


class Stepper(Kernel):
    """A kernel whose next event is picked by a chooser.

    Attributes:
        choices: the positions that were chosen, without trailing zeros.
        numbers: the sequence numbers of the handled events, in the order in which they were handled.
        lost: the messages that the links have lost.
        event_limit: the maximum number of events. Lowering it during the run ends the run earlier.
    """

    default_resolution = 1  # only the order of events matters here, and finer times would add no order
    now: float = 0  # stored instead of computed, because a search reads it for every event of every trace

    choices: list[int]
    numbers: list[int]
    lost: Sequence[MessageName] = ()
    event_limit: int

    def __init__(
        self,
        protocol: type[Protocol],
        inputs: Sequence[Value],
        memories: int,
        schedule: Schedule,
        *arguments: Any,
        world: World | None = None,
        **options: Any,
    ) -> None:
        self.now = 0 if world is None else world.time
        super().__init__(protocol, inputs, memories, schedule, *arguments, world=world, **options)
        self._schedule = schedule
        if isinstance(schedule, ScriptedOmega) and schedule.is_constant and self.links is None:
            self.fixed_delay = self.span(1)
        # A chooser may pick any event, so they all wait in one heap instead of the calendar.
        self._heap = sorted(self._calendar_entries())
        self.push = self.push_next = partial(heappush, self._heap)

    @property
    def quiescent(self) -> bool:
        return not self._heap

    def run_with_chooser(self, choose: Chooser, event_limit: int = EVENT_LIMIT, loses: Loses | None = None) -> None:
        """Run the protocol, calling ``choose`` to pick each next event.

        Args:
            loses: picks the messages that are lost, if the run has links. Their ``loss`` itself loses none here.
        Raises:
            ProtocolError: the protocol broke a rule of the model.
        """
        self.choices, self.numbers, self.event_limit = [], [], event_limit
        choices, numbers = self.choices, self.numbers
        pending, shared_state = self._heap, self.shared_state
        if self.links is not None:
            links = ChosenLinks(self, self._schedule, self.links.ordered, loses)
            self.transmit, self.lost = links.send, links.lost
        last = latest = 0
        sorted_until = -1
        try:
            self._begin()
            base, one_delay = self.base, self.span(1)
            while pending and len(numbers) < self.event_limit:
                if shared_state.is_sampling:
                    shared_state.sample()
                if choose is choose_first:  # fast path: popping the heap needs no sorting
                    key, number, handler, argument = heappop(pending)
                else:
                    if self.sequence != sorted_until:  # new events were pushed since the last sort
                        pending.sort()  # a sorted list is a valid heap, so heappush keeps working
                        sorted_until = self.sequence
                    # Ask even if only one event is pending, because choosers count their calls.
                    choice = choose(pending)
                    key, number, handler, argument = pending.pop(choice)
                    choices.append(choice)
                    if choice:
                        last = len(choices)
                due, rank = key & -4, key & 3
                if due > base or rank < latest:
                    # An event of an earlier rank that is chosen after one of a later rank advances the time too:
                    # within one time step faults must come before effects, and effects before deliveries.
                    self.base = base = due if due > base else base + one_delay
                    self.now = base / one_delay if base % one_delay else base // one_delay
                latest = rank
                numbers.append(number)
                handler(argument)
        finally:
            self.events = len(self.numbers)
            self.world.time = self.now
            del self.choices[last:]

    def run_with_observer(self, show: Callable[[Sequence[Entry]], object], event_limit: int = EVENT_LIMIT) -> None:
        """Run with the schedule's timing. Before each event, call ``show`` with the pending events, next one first."""
        self._begin()
        pending = self._heap
        while pending and self.events < event_limit and not self.is_time_up:
            pending.sort()
            show(pending)
            key, _, handler, argument = heappop(pending)
            self.base = key & -4
            self.now = super().now
            handler(argument)
            self.events += 1

    def _end_duration(self, _: None) -> None:
        self.is_time_up = True

    def pending(self) -> list[Entry]:
        """Return the pending events, sorted by when they are due."""
        return sorted(self._heap)

    def protocol_of(self, process: int) -> Protocol:
        """Return the protocol instance that the process currently runs. A restart replaces it."""
        return self._protocols[process]


def choose_first(pending: Sequence[Entry]) -> int:
    """Choose the event that comes next in the common case."""
    return 0


class ReplayChoices:
    """A chooser that replays recorded positions. It picks position 0 if one is out of range, or when they run out."""

    def __init__(self, choices: Sequence[int]) -> None:
        self._choices = iter(choices)

    def __call__(self, pending: Sequence[Entry]) -> int:
        choice = next(self._choices, 0)
        return choice if choice < len(pending) else 0


class ReplayEventOrder:
    """A chooser that repeats another run of the same scenario, given that run's event sequence numbers in order."""

    def __init__(self, numbers: Sequence[int]) -> None:
        self._numbers = iter(numbers)

    def __call__(self, pending: Sequence[Entry]) -> int:
        wanted = next(self._numbers, None)
        return next((position for position, entry in enumerate(pending) if entry[1] == wanted), 0)
