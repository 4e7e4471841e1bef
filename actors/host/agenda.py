"""The processes of a host that have an event now, and the times at which others will have one."""

from __future__ import annotations

import math
import os
import time
from collections import deque
from collections.abc import Iterable
from heapq import heappop, heappush

HAS_ALARM = hasattr(os, "timerfd_create")
"""Whether a sleep can end between two milliseconds, to which ``poll`` rounds. That takes Python 3.13."""


class Agenda:
    """A queue of process ids. Only `notify` may be called from another thread than the scheduler's.

    Attributes:
        ready: the ids that are due for a turn, in order.
        descriptor: readable after `notify`, until `acknowledge`.
    """

    def __init__(self) -> None:
        self.ready: dict[int, None] = {}
        self.descriptor = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._timers: list[tuple[float, int]] = []
        self._known_timers: set[tuple[float, int]] = set()
        self._notified: deque[int] = deque()
        self._is_signalled = False
        self._alarm = os.timerfd_create(time.CLOCK_MONOTONIC, flags=os.TFD_CLOEXEC) if HAS_ALARM else None
        self._alarm_due = math.inf

    def restart(self, processes: Iterable[int]) -> None:
        """Forget the previous round, and make these processes ready."""
        self.ready = dict.fromkeys(processes)
        self._timers.clear()
        self._known_timers.clear()

    def wake(self, process: int) -> None:
        """Give a process a turn."""
        self.ready[process] = None

    def wake_at(self, process: int, due: float) -> None:
        """Give a process a turn at a monotonic time."""
        if (timer := (due, process)) not in self._known_timers:
            self._known_timers.add(timer)
            heappush(self._timers, timer)

    def notify(self, processes: Iterable[int] = ()) -> None:
        """Give these processes a turn, and end the scheduler's sleep."""
        self._notified.extend(processes)
        # A system call gives up the GIL for milliseconds, so thousands of simultaneous faults must not make one each.
        if not self._is_signalled:
            self._is_signalled = True
            os.eventfd_write(self.descriptor, 1)

    def acknowledge(self) -> None:
        """Reset `descriptor`, which must be readable. Call `take` afterwards."""
        os.eventfd_read(self.descriptor)
        self._is_signalled = False

    def take(self, now: float) -> dict[int, None]:
        """Remove and return the processes that are due for a turn."""
        while self._notified:
            self.wake(self._notified.popleft())
        while self._timers and self._timers[0][0] <= now:
            timer = heappop(self._timers)
            self._known_timers.remove(timer)
            self.wake(timer[1])
        due, self.ready = self.ready, {}
        return due

    @property
    def next_timer(self) -> float:
        """The monotonic time of the earliest timer, or infinity."""
        return self._timers[0][0] if self._timers else math.inf

    def set_alarm(self, due: float) -> int | None:
        """Return a descriptor that is readable from a monotonic time on, or None if this Python has no such timer."""
        if self._alarm is not None and due != self._alarm_due:
            self._alarm_due = due
            os.timerfd_settime(self._alarm, flags=os.TFD_TIMER_ABSTIME, initial=due)
        return self._alarm

    def close(self) -> None:
        """Release the descriptors."""
        if self._alarm is not None:
            os.close(self._alarm)
        os.close(self.descriptor)
