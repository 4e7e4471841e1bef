"""Indexes for a process that has many messages that it has not received yet, or many receives that wait for one."""

from __future__ import annotations

from collections import OrderedDict, defaultdict
from collections.abc import Iterable, Iterator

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
    """A replacement for a list of waiting receives that finds the oldest one for a message in constant time."""

    def __init__(self, receives: Iterable[Receive]) -> None:
        self._added = 0
        self._index(receives)

    def _index(self, receives: Iterable[Receive]) -> None:
        self._by_number: dict[int, Receive] = {}
        # For each sender, or None for any, the numbers of the receives for each tuple of types, oldest first.
        self._numbers: dict[int | None, dict[tuple[type[Record], ...], list[int]]] = {}
        for receive in receives:
            self.append(receive)
        self._prune_at = 2 * len(self._by_number) + MAX_SCANNED_RECEIVES

    def __iter__(self) -> Iterator[Receive]:
        return iter(self._by_number.values())

    def __len__(self) -> int:
        return len(self._by_number)

    def append(self, receive: Receive) -> None:
        """Add the newest receive."""
        self._added += 1
        self._by_number[self._added] = receive
        self._numbers.setdefault(receive.sender, {}).setdefault(receive.types, []).append(self._added)

    def take(self, sender: int, message: Record) -> Receive | None:
        """Remove and return the oldest receive that matches a message and that a task still awaits, if there is one."""
        if len(self._by_number) > self._prune_at:  # no message would ever remove those for a silent sender
            self._index([receive for receive in self if receive.waiter is not None])
        oldest = None
        for key in sender, None:
            for types, numbers in self._numbers.get(key, {}).items():
                if isinstance(message, types):
                    while numbers and self._by_number[numbers[0]].waiter is None:
                        del self._by_number[numbers.pop(0)]
                    if numbers and (oldest is None or numbers[0] < oldest[0]):
                        oldest = numbers
        return None if oldest is None else self._by_number.pop(oldest.pop(0))
