"""Indexes for a process that has many messages that it has not received yet, or many receives that wait for one."""

from __future__ import annotations

from collections import OrderedDict, defaultdict
from collections.abc import Iterable, Iterator
from heapq import heappop, heappush

from .regions import Record
from .waits import Receive

Arrival = tuple[int, int, Record, int]
"""A message that has not been received: its number in the order of arrival, its sender, itself and its depth."""
MAX_SCANNED_ARRIVALS = 32
"""A longer queue gets an index when a process asks it for the message of one sender."""
MAX_SCANNED_RECEIVES = 32
"""The waiting receives get an index when a message has passed more than this many."""


class IndexedArrivals:
    """A replacement for a deque of arrivals that also finds and removes the oldest of one sender in constant time."""

    def __init__(self, arrivals: Iterable[Arrival]) -> None:
        self._by_number: OrderedDict[int, Arrival] = OrderedDict()
        # Newest first. Lists, because most senders have one message here, and a deque takes 600 bytes.
        self._by_sender: defaultdict[int, list[Arrival]] = defaultdict(list)
        for arrival in arrivals:
            self.append(arrival)

    def __iter__(self) -> Iterator[Arrival]:
        return iter(self._by_number.values())

    def __len__(self) -> int:
        return len(self._by_number)

    def append(self, arrival: Arrival) -> None:
        """Add the newest arrival."""
        self._by_number[arrival[0]] = arrival
        self._by_sender[arrival[1]].insert(0, arrival)

    def remove(self, arrival: Arrival) -> None:
        """Remove an arrival that is the oldest of its sender."""
        del self._by_number[arrival[0]]
        self._by_sender[arrival[1]].pop()

    def oldest_from(self, sender: int) -> Arrival | None:
        """Return the oldest arrival from one sender, if there is one."""
        sent = self._by_sender.get(sender)
        return sent[-1] if sent else None


class IndexedReceives:
    """A replacement for a list of waiting receives that finds the oldest one for a message without a scan.

    It drops exactly the receives that a scan would: those that a message passes while nobody awaits them.
    """

    def __init__(self, receives: Iterable[Receive]) -> None:
        self._added = 0
        self._numbers: dict[Receive, int] = {}
        # For each sender, or None for any, the receives for each tuple of types, oldest first.
        self._queues: dict[int | None, dict[tuple[type[Record], ...], OrderedDict[Receive, None]]] = {}
        self._suspects: list[tuple[int, Receive]] = []  # a heap with every receive that may have no waiter
        for receive in receives:
            self.append(receive)

    def __iter__(self) -> Iterator[Receive]:
        return iter(self._numbers)

    def __len__(self) -> int:
        return len(self._numbers)

    def append(self, receive: Receive) -> None:
        """Add the newest receive."""
        self._added += 1
        self._numbers[receive] = self._added
        queues = self._queues.setdefault(receive.sender, {})
        if receive.types not in queues:
            queues[receive.types] = OrderedDict()
        queues[receive.types][receive] = None
        self.suspect(receive)

    def suspect(self, receive: Receive) -> None:
        """Record that a receive has no waiter at the moment."""
        if receive in self._numbers:
            heappush(self._suspects, (self._numbers[receive], receive))

    def take(self, sender: int, message: Record) -> Receive | None:
        """Remove and return the oldest receive that matches a message and that a task still awaits, if there is one."""
        oldest, oldest_number = None, self._added + 1
        for key in sender, None:
            for types, queue in self._queues.get(key, {}).items():
                if isinstance(message, types):
                    first = next((each for each in queue if each.waiter is not None), None)
                    if first is not None and self._numbers[first] < oldest_number:
                        oldest, oldest_number = first, self._numbers[first]
        while self._suspects and self._suspects[0][0] <= oldest_number:
            _, passed = heappop(self._suspects)
            if passed.waiter is None and passed in self._numbers:
                self._remove(passed)
        if oldest is not None:
            self._remove(oldest)
        return oldest

    def _remove(self, receive: Receive) -> None:
        del self._numbers[receive], self._queues[receive.sender][receive.types][receive]
