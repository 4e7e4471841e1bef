"""The kernel of a run with links, which handles the same events in the same order as `Kernel`, but faster.

Over links, nearly every event has a key of its own, so a calendar saves nothing, and a heap of entries is cheaper. Only
a large heap is slow. Its later events are therefore moved to *buckets*, one for each short span of time. A bucket is
sorted when its span begins, and its events are then merged with those of the heap.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from functools import partial
from heapq import heapify, heappop, heappush
from typing import Any

from .kernel import Kernel, TimeIsUp
from .legs import LinkedLegs
from .watchdog import runs_protocol_steps
from .world import Entry

MIN_MOVED_EVENTS = 512
"""The heap grows by at least this many events between two moves to the buckets."""
BUCKETS_PER_TRIP = 64
"""The number of buckets in the longest time of one leg."""


class LinkedKernel(Kernel):
    """A kernel whose events wait in a heap and in buckets.

    The heap has a *marker* for each bucket: an entry without a handler, which precedes all events of that span.
    """

    __slots__ = ("_bucket_span", "_buckets", "_max_heap_size")

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._heap += sorted(super()._calendar_entries())
        self._keys.clear()
        self._queues.clear()
        self.push = self.push_next = partial(heappush, self._heap)
        self._buckets: defaultdict[int, list[Entry]] = defaultdict(list)  # by key // `_bucket_span`
        assert isinstance(self._legs, LinkedLegs)
        self._bucket_span = max(1, self.span(self._legs.longest_trip / BUCKETS_PER_TRIP))
        self._max_heap_size = MIN_MOVED_EVENTS

    @runs_protocol_steps
    def _handle_events(self, count: int) -> int:
        heap, opened, shared_state = self._heap, self._next, self.shared_state
        if len(heap) > self._max_heap_size:
            self._move_to_buckets()
        for handled in range(count):
            if shared_state.is_sampling:
                shared_state.sample()
            while True:  # a marker is no event, and must not count as one
                if opened and (not heap or opened[0] < heap[0]):
                    key, _, handler, argument = opened.popleft()
                    break
                if not heap:
                    return handled
                key, _, handler, argument = heappop(heap)
                if handler is not None:
                    break
                self._open_bucket(argument)
            self.base = key & -4
            try:
                handler(argument)
            except TimeIsUp:
                return handled + 1
        return count

    def _move_to_buckets(self) -> None:
        """Move the events that are due after the present span from the heap to their buckets."""
        buckets, span = self._buckets, self._bucket_span
        present = self.base // span
        kept = []
        for entry in self._heap:
            if entry[2] is not None:
                if (number := entry[0] // span) > present:
                    buckets[number].append(entry)
                else:
                    kept.append(entry)
        self._heap[:] = kept + [(number * span, 0, None, number) for number in buckets]
        heapify(self._heap)
        # What has stayed is visited again by the next move, so that must wait for as many new events.
        self._max_heap_size = 2 * len(self._heap) + MIN_MOVED_EVENTS

    def _open_bucket(self, number: int) -> None:
        entries = self._buckets.pop(number)
        entries += self._next  # only rounding, at times beyond a float's precision, can have left any
        entries.sort()
        self._next.clear()
        self._next += entries

    def _calendar_entries(self) -> Iterator[Entry]:
        yield from self._next
        yield from (entry for entry in self._heap if entry[2] is not None)
        for bucket in self._buckets.values():
            yield from bucket

    def discard(self) -> None:
        super().discard()
        self._heap.clear()
        self._buckets.clear()
