"""Translates the start of a round from the coordinator's clock to that of each node, so that `Process.now` agrees.

Nodes whose wall clocks are synchronized agree as closely as those do. A wall clock that is provably wrong is corrected
to within the round trip of one call.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from typing import NamedTuple

READINGS = 5
MAX_DRIFT = 5e-5
"""The seconds per second by which the clocks of two nodes are assumed to drift apart at most."""


class ClockReading(NamedTuple):
    """A node's clocks at one moment, in nanoseconds."""

    monotonic: int
    wall: int


class ClockOffset(NamedTuple):
    """What must be added to this node's monotonic clock to get that of another, and by how much that may be wrong."""

    offset_ns: int = 0
    error_ns: int = 0


def read_clocks() -> ClockReading:
    """Return this node's clocks."""
    return ClockReading(time.perf_counter_ns(), time.time_ns())


def measure_offset(read_remotely: Callable[[], ClockReading]) -> ClockOffset:
    """Return the offset of the node whose clocks a function reads."""
    lower, upper, by_wall = [], [], []
    for _ in range(READINGS):
        called, remote, returned = read_clocks(), read_remotely(), read_clocks()
        # The remote reading was taken between the call and its return.
        lower.append(remote.monotonic - returned.monotonic)
        upper.append(remote.monotonic - called.monotonic)
        by_wall.append((remote.monotonic - remote.wall) - (called.monotonic - called.wall))
    # The median ignores a reading in which the thread was interrupted between the two clocks.
    offset = sorted(by_wall)[READINGS // 2]
    if not max(lower) <= offset <= min(upper):
        offset = (max(lower) + min(upper)) // 2
    return ClockOffset(offset, max(offset - max(lower), min(upper) - offset))


def clock_error_ms(offsets: Iterable[ClockOffset], age_s: float) -> float:
    """Return by how much the clocks of two nodes can differ, some time after their offsets were measured."""
    errors = sorted(each.error_ns for each in offsets)
    return sum(errors[-2:]) / 1e6 + 1000 * MAX_DRIFT * age_s if len(errors) > 1 else 0.0
