"""Omega for the replicas of an object: while nobody calls that, heartbeats are slow, and cost next to nothing.

1. A process is *alert* for some seconds after a request has come, or the log has changed. Then it beats quickly.
2. After that it is *calm*, and beats once a second. Its count says so by being odd, so that others give it more time.
3. Who sends a caller on to a calm leader knows that the caller wakes it, and expects quick heartbeats from then on.
So a leader that was lost while it was calm costs the first caller about a second. If nobody calls, it is replaced
after five, and timers may be late by that much.
"""

from __future__ import annotations

import math
import threading
import time
from typing import Any

from rayrdma.actors.process.omega import HANGS, LiveOmega

CALM_PERIOD = 1.0
"""Seconds between two heartbeats of a calm process."""
ALERT = HANGS
"""Seconds for which a process is alert. A method may take that long, and its process must not seem calm meanwhile."""
ANNOUNCED = 1.0
"""Seconds for which a process that has become calm still beats quickly. If the first odd counts were lost, others
would take it for dead."""
EXPECTED, WAKES = 2.0, 0.3
"""Seconds for which quick heartbeats are expected of a leader that a caller was sent to, and until the first."""


class CalmOmega(LiveOmega):
    """Takes what `LiveOmega` takes.

    Args:
        calms: whether it is ever calm. The members of a group are to hear of a death at once, whether they call or not.
    Attributes:
        calm: whether this process beats slowly now.
    """

    def __init__(self, *args: Any, calms: bool = True, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.calm, self._woken = False, True
        self._quick, self._alert_until = self._period, 0.0
        self._expected: tuple[int, float] = -1, -math.inf  # the leader that a caller was sent to, and until when
        self._alert = ALERT if calms else math.inf
        self._bell = threading.Event()

    def wake(self) -> None:
        """Be alert. Every request comes this way, so it takes no more than it must."""
        self._woken = True
        if self.calm:
            self.calm = False
            self._bell.set()

    def expect(self, leader: int) -> None:
        """A caller was sent to this process, which is alert as soon as that has come."""
        self._expected = leader, time.monotonic() + EXPECTED

    def _next_count(self) -> int:
        return self._count + 2 - self._count % 2 + (not self._woken and time.monotonic() > self._alert_until)

    def _missed(self, process: int) -> float:
        if self._last[process] < 0 or self._last[process] % 2 == 0:
            return 1
        expected, until = self._expected
        if process == expected and time.monotonic() < until:
            return min(1, self._first_patience * self._quick / WAKES)
        return self._period / CALM_PERIOD

    def _rest(self) -> None:
        self._bell.clear()
        now = time.monotonic()
        announced = self._count % 2 == 1 and now > self._alert_until + ANNOUNCED
        self.calm = announced  # before the look at _woken, so that no `wake` is missed
        if self._woken:
            self.calm, self._woken, self._alert_until = False, False, now + self._alert
        self._period = CALM_PERIOD if self.calm else self._quick
        super()._rest()
        if not self.calm:  # a step that was cut short counts as a quick one
            self._period = self._quick

    def _sleep(self) -> None:
        if not self._stopped.is_set():
            self._bell.wait(self._period)

    def stop(self) -> None:
        super().stop()
        self._bell.set()
