"""Callers and leaders look for the next message before they sleep, because waking up takes longer than a call."""

from __future__ import annotations

import os
from collections.abc import Callable
from time import monotonic
from typing import TypeVar

T = TypeVar("T")
SLICE = 0.001
"""If a look takes more seconds than this, the processor has run another program meanwhile."""
IN_A_ROW, REST = 3, 1.0
"""After so many waits in a row with such a look the machine is busy, and a thread sleeps at once for so many seconds:
the kernel prefers a thread that wakes up to one that has given way."""


class BusyWait:
    """The busy waiting of one thread, for so many seconds at a time."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._slices = 0
        self._rests_until = 0.0

    def until(self, look: Callable[[float], T]) -> T:
        """What ``look(0)`` returns, as soon as that is true or the time is over."""
        began = before = now = monotonic()
        while not (found := look(0)) and self._rests_until < now < began + self._seconds:
            os.sched_yield()
            before, now = now, monotonic()
        if now > before:
            self._slices = self._slices + 1 if now > before + SLICE else 0
            if self._slices >= IN_A_ROW:
                self._rests_until = now + REST
        return found
