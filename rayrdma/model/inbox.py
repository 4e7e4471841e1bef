"""The messages of one type that have reached a process, and that it has not received yet."""

from __future__ import annotations

from collections import OrderedDict, defaultdict
from collections.abc import Iterable, Iterator

from .regions import Record

Arrival = tuple[int, int, Record, int]
"""A message that has not been received: its number in the order of arrival, its sender, itself and its depth."""
MAX_SCANNED_ARRIVALS = 32
"""A longer queue gets an index when a process asks it for the message of one sender."""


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
