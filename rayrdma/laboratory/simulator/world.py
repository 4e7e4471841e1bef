"""Virtual time: the calendar of pending events, the trace, and the state that carries over between runs.

Time is counted in *delays*, the usual time that one message takes, and is a whole number of *ticks*. An *instance* is
one run of a protocol.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from heapq import heappush
from typing import Any

from rayrdma.laboratory.faults.behaviour import CollusionPlan
from rayrdma.laboratory.faults.plan import Fault
from rayrdma.model.trace import Event

FAULT, EFFECT, DELIVERY, END = 0, 1, 2, 3
"""Event ranks. Among events at the same time, the lower rank is handled first."""
RESOLUTION = 1_000_000
"""The ticks of a delay. A delay stands for a millisecond, so a tick is a nanosecond."""
Entry = tuple[int, int, Any, Any]
"""A pending event: (4 x due tick + rank, sequence number, handler, the handler's argument)."""


@dataclass
class World:
    """The state that carries over from one instance of a protocol to the next.

    Attributes:
        time: the virtual time at which the last instance ended.
        dead_processes, dead_memories: the ids of the processes and memories that have crashed.
        deaf: (process, memory) pairs in which the process no longer receives the memory's responses.
        counts: operation counts, for faults that trigger after the k-th operation.
        struck: the restarts, downtimes, lost completions and clock skews that have taken effect.
        plan: the plan that the Byzantine processes share. It includes what they saw in earlier instances.
    """

    time: float = 0
    dead_processes: set[int] = field(default_factory=set)
    dead_memories: set[int] = field(default_factory=set)
    deaf: set[tuple[int, int]] = field(default_factory=set)
    counts: dict[tuple[str, int, str], int] = field(default_factory=dict)
    struck: set[Fault] = field(default_factory=set)
    plan: CollusionPlan | None = None


class VirtualClock:
    """The virtual time and the pending events of one run.

    The events wait in a *calendar*, which has a first-in, first-out queue for each key, and a heap of those keys. That
    is the order of a heap of entries, but an event costs the same however many are pending. The most common
    events, deliveries after one delay, are created in the order in which they are due, and wait in a plain queue.

    Attributes:
        world: the state that this run shares with earlier and later instances.
        resolution: the ticks of a delay. With 1, every time is rounded up to whole delays.
        base: the key of an event of rank 0 that is due now.
        trace: the recorded events that nobody has taken away, or None if tracing is off.
        sequence: the sequence number of the latest event.
        push: adds a pending event.
        push_next: does that for a delivery or response that is due in exactly one delay.
    """

    # Use slots, because CPython's lookups are slow on an object with more than 30 entries in its __dict__.
    __slots__ = (
        "_heap", "_keys", "_next", "_queues", "base", "push", "push_next", "resolution", "sequence", "trace", "world",
    )  # fmt: skip

    def __init__(self, world: World, trace: bool, resolution: int) -> None:
        self.world = world
        self.resolution = resolution
        self.base = self.span(world.time)
        self.trace: list[Event] | None = [] if trace else None
        self.sequence = 0
        # No queue is empty. A lone event stands in place of its queue, which would cost more than the event.
        self._queues: dict[int, Entry | deque[Entry]] = {}
        self._keys: list[int] = []
        self.push: Callable[[Entry], None] = self._enqueue
        self._next: deque[Entry] = deque()
        self.push_next: Callable[[Entry], None] = self._next.append
        self._heap: list[Entry] = []  # some subclasses use this instead of the calendar

    @property
    def now(self) -> float:
        """The current time in delays. A whole number is an `int`, as the traces of all releases have it."""
        unit = 4 * self.resolution
        return self.base / unit if self.base % unit else self.base // unit

    @now.setter
    def now(self, time: float) -> None:
        self.base = self.span(time)

    def span(self, delays: float) -> int:
        """Return the difference between the keys of two events of one rank that are this many delays apart."""
        if type(delays) is int:
            return 4 * self.resolution * delays
        if self.resolution == 1 or delays > 2**53:  # such a float is whole, and a product with it may overflow
            return 4 * self.resolution * math.ceil(delays)
        return 4 * round(delays * self.resolution)

    def _enqueue(self, entry: Entry) -> None:
        queue = self._queues.setdefault(entry[0], entry)
        if queue is entry:
            heappush(self._keys, entry[0])
        elif isinstance(queue, deque):
            queue.append(entry)
        else:
            self._queues[entry[0]] = deque((queue, entry))

    def _first_in_calendar(self) -> Entry:
        queue = self._queues[self._keys[0]]
        return queue[0] if isinstance(queue, deque) else queue

    def _calendar_entries(self) -> Iterator[Entry]:
        """Yield the pending events, in no particular order."""
        yield from self._next
        for queue in self._queues.values():
            yield from queue if isinstance(queue, deque) else (queue,)

    def at(self, time: float, rank: int, handler: Any, argument: Any) -> None:
        """Schedule the call ``handler(argument)`` for ``time``, or for now if that time has passed."""
        self.sequence += 1
        self.push((max(self.span(time), self.base) + rank, self.sequence, handler, argument))
