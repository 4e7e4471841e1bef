"""A priority queue of keys by deadline, in which a key's deadline can be changed."""

from __future__ import annotations

import math
from heapq import heapify, heappop, heappush


class Deadlines:
    """At most one deadline for each key, on any clock. Only one thread at a time may use it."""

    def __init__(self) -> None:
        self._deadlines: dict[str, float] = {}
        self._heap: list[tuple[float, str]] = []  # an entry that differs from `_deadlines` is obsolete

    def set(self, key: str, deadline: float) -> None:
        """Replace a key's deadline. An infinite deadline removes the key."""
        if deadline == math.inf:
            self._deadlines.pop(key, None)
        elif self._deadlines.get(key) != deadline:
            self._deadlines[key] = deadline
            heappush(self._heap, (deadline, key))
        if len(self._heap) > 2 * len(self._deadlines):
            self._heap = [(deadline, key) for key, deadline in self._deadlines.items()]
            heapify(self._heap)

    def earliest(self) -> float:
        """Return the earliest deadline; infinity if there is none."""
        while self._heap and self._deadlines.get(self._heap[0][1]) != self._heap[0][0]:
            heappop(self._heap)
        return self._heap[0][0] if self._heap else math.inf

    def pop_expired(self, now: float, limit: float = math.inf) -> list[str]:
        """Remove and return the keys whose deadlines have passed, the earliest first, and at most ``limit``."""
        expired: list[str] = []
        while len(expired) < limit and self.earliest() <= now:
            expired.append(key := heappop(self._heap)[1])
            del self._deadlines[key]
        return expired
