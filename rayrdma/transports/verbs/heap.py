"""The allocator for the long values of a region in the `Spilled` layout. No I/O."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Mapping
from typing import NamedTuple


class Extent(NamedTuple):
    """A range of a region's bytes."""

    start: int
    stop: int


class Heap:
    """The writer's record of which extents are in use. It allocates by next fit, which suits a ring of values.

    Args:
        start: the offset at which the heap begins.
        extents: the extent that each register points to.
    """

    def __init__(self, start: int, extents: Mapping[int, Extent]) -> None:
        self._by_register = dict(extents)
        self._used = [Extent(0, start), *sorted(extents.values())]
        self._next = 0  # the offset at which the search for a gap begins

    @property
    def end(self) -> int:
        """The offset from which everything is free."""
        return self._used[-1].stop

    def allocate(self, length: int, size: int) -> Extent | None:
        """Reserve ``length`` bytes in a region of ``size`` bytes. Return None if no gap is large enough."""
        used = self._used
        first = max(0, bisect_left(used, (self._next,)) - 1)
        for turn in range(len(used)):
            index = (first + turn) % len(used)
            start, limit = used[index].stop, used[index + 1].start if index + 1 < len(used) else size
            if start + length <= limit:
                used.insert(index + 1, extent := Extent(start, start + length))
                self._next = extent.stop
                return extent
        return None

    def assign(self, register: int, extent: Extent | None) -> None:
        """Record that a register now points to a reserved extent, or to none, and free its previous one."""
        if (previous := self._by_register.pop(register, None)) is not None:
            del self._used[bisect_left(self._used, previous)]
        if extent is not None:
            self._by_register[register] = extent
