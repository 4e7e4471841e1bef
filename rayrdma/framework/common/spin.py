"""Busy-waiting. Clients and leaders poll briefly before they sleep, because waking up takes longer than a call."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from rayrdma.system.steady_clock import monotonic
from rayrdma.transports.packets import yield_cpu

T = TypeVar("T")
PREEMPTION_THRESHOLD_S = 0.001
"""If one round of polling takes longer than this, the thread was preempted by another program."""
MAX_CONSECUTIVE_PREEMPTIONS = 3
"""After this many consecutive waits that ended in a preemption, the host is considered busy."""
SPIN_BACKOFF_S = 1.0
"""How long a thread stops spinning on a busy host. Sleeping is faster there, because the kernel schedules a thread that
wakes up ahead of one that has yielded the CPU.
"""


class BusyWait:
    """The spin loop of one thread. It is not thread-safe.

    Args:
        seconds: the maximum duration of one wait.
    """

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._preemptions = 0
        self._backoff_until = 0.0

    def until(self, poll: Callable[[float], T]) -> T:
        """Call ``poll(0)`` until its result is truthy or the time is up, and return the last result.

        On a busy host, poll only once.
        """
        started_at = previous = now = monotonic()
        while not (result := poll(0)) and self._backoff_until < now < started_at + self._seconds:
            yield_cpu()
            previous, now = now, monotonic()
        if now > previous:
            self._preemptions = self._preemptions + 1 if now > previous + PREEMPTION_THRESHOLD_S else 0
            if self._preemptions >= MAX_CONSECUTIVE_PREEMPTIONS:
                self._backoff_until = now + SPIN_BACKOFF_S
        return result
