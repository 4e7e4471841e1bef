"""The leader-electing failure detector (Omega) of an actor's replicas, with slow heartbeats while the actor is idle.

1. A process is *active* for some seconds after a request arrives or the log changes. It then sends fast heartbeats.
2. After that it is *idle*, and sends one heartbeat per second. An idle process publishes odd heartbeat counts, which
   signals the other processes to use a longer timeout for it.
3. A replica that redirects a client to an idle leader knows that the client's request will wake that leader. The
   replica therefore expects fast heartbeats from the leader again.

As a result, losing an idle leader delays the first call by about a second. If there are no calls, the leader is
replaced after five seconds, and the actor's timers may fire that much later.

Threads and locks: the detector runs on its own thread. Other threads call `wake` and `expect_fast_heartbeats`, which
only set attributes and an event. There is no lock.
"""

from __future__ import annotations

import math
import threading
from typing import Any

from rayrdma.system.process.omega import LiveOmega
from rayrdma.system.steady_clock import monotonic

IDLE_HEARTBEAT_INTERVAL_S = 1.0
"""The interval between two heartbeats of an idle process."""
ACTIVE_PERIOD_S = 10.0
"""How long a process stays active after a request. If it is executing a call by then, it stays active."""
IDLE_ANNOUNCEMENT_S = 1.0
"""How long a process keeps sending fast heartbeats, with odd counts, after its active period has ended. If it slowed
down at once and its first odd counts were lost, the other processes would suspect it.
"""
EXPECT_FAST_HEARTBEATS_S = 2.0
"""How long a replica expects fast heartbeats from an idle leader after it has redirected a client to that leader."""
WAKE_UP_TIMEOUT_S = 0.3
"""How long an idle leader has to send its first fast heartbeat after a client was redirected to it."""


class IdleAwareOmega(LiveOmega):
    """A `LiveOmega` with slow heartbeats while the actor is idle. All other arguments are passed to `LiveOmega`.

    Args:
        can_idle: if False, heartbeats never slow down. A process group needs this, because its members must learn of a
            crash at once even if they make no calls.
    Attributes:
        idle: whether this process is idle and sends slow heartbeats.
    """

    def __init__(self, *args: Any, can_idle: bool = True, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.idle, self._woken = False, True
        self._fast_period_s, self._active_until = self._period, 0.0
        # The leader that a client was last redirected to, and until when it must send fast heartbeats.
        self._redirected_to: tuple[int, float] = -1, -math.inf
        self._active_period_s = ACTIVE_PERIOD_S if can_idle else math.inf
        self._wake_event = threading.Event()

    def wake(self) -> None:
        """Mark this process as active. Every request calls this method, so it does as little as possible."""
        self._woken = True
        if self.idle:
            self.idle = False
            self._wake_event.set()

    def expect_fast_heartbeats(self, leader: int) -> None:
        """Expect fast heartbeats from ``leader``, because a client was just redirected to it and will wake it."""
        self._redirected_to = leader, monotonic() + EXPECT_FAST_HEARTBEATS_S

    def _next_count(self) -> int:
        """Return the next heartbeat count: even while this process is active, and odd afterwards."""
        is_over = not self._woken and monotonic() > self._active_until
        if is_over and self._count % 2 == 0 and self._is_executing(self._process):
            self._woken, is_over = True, False
        return self._count + 2 - self._count % 2 + is_over

    def _missed(self, process: int) -> float:
        """Return how many missed heartbeats to charge a process for one detector period without a heartbeat from it.

        An idle process is charged a fraction, because its heartbeats are further apart.
        """
        if self._last[process] < 0 or self._last[process] % 2 == 0:
            return 1
        expected, deadline = self._redirected_to
        if process == expected and monotonic() < deadline:
            return min(1, self._first_timeout * self._fast_period_s / WAKE_UP_TIMEOUT_S)
        return self._period / IDLE_HEARTBEAT_INTERVAL_S

    def _wait_for_next_step(self) -> None:
        self._wake_event.clear()
        now = monotonic()
        announced = self._count % 2 == 1 and now > self._active_until + IDLE_ANNOUNCEMENT_S
        self.idle = announced  # set this before reading the wake flag, so that a concurrent `wake` is not missed
        if self._woken:
            self.idle, self._woken, self._active_until = False, False, now + self._active_period_s
        self._period = IDLE_HEARTBEAT_INTERVAL_S if self.idle else self._fast_period_s
        super()._wait_for_next_step()
        if not self.idle:  # `wake` may have cut an idle sleep short, so count this period as a fast one
            self._period = self._fast_period_s

    def _sleep(self) -> None:
        if not self._stopped.is_set():
            self._wake_event.wait(self._period)

    def stop(self) -> None:
        super().stop()
        self._wake_event.set()
