"""A replica's heartbeat thread, which slows down while the actor is idle.

1. A process is *active* for some seconds after a request arrives or the log changes. It then sends fast heartbeats.
2. After that it is *idle*, and sends one heartbeat per second. An idle process publishes odd heartbeat counts, which
   signals the other processes to use a longer timeout for it.
3. Between two steps a follower waits on a mutex that the leader holds, so it learns of a local leader's death at once.

As a result, losing an idle remote leader delays the first call by about a second. If there are no calls, the leader is
replaced after five seconds, and the actor's timers may fire that much later.

Threads and locks: other threads call `wake`, `interrupt` and `stop`, which only set attributes and events.
"""

from __future__ import annotations

import threading
from collections.abc import Callable

from rayrdma.system.failure_detector import IDLE_HEARTBEAT_INTERVAL_S
from rayrdma.system.process.robust_mutex import RobustMutex
from rayrdma.system.steady_clock import monotonic

IDLE_ANNOUNCEMENT_S = 1.0
"""How long a process keeps sending fast heartbeats, with odd counts, after its active period has ended. If it slowed
down at once and its first odd counts were lost, the other processes would suspect it.
"""


class HeartbeatThread:
    """Calls ``step`` periodically, and chooses the heartbeat counts.

    Args:
        count: the count above which this incarnation's heartbeats start.
        active_period_s: how long the process stays active after `wake`.
        own_mutex: returns the mutex that the thread holds for as long as it lives, if there is one.
        step: returns the mutex to wait on until the next step, if there is one.
        on_holder_death: called if the holder of that mutex dies.
    Attributes:
        idle: whether this process is idle and sends slow heartbeats.
        period_s: the length of the period before the current step.
    """

    def __init__(
        self,
        name: str,
        count: int,
        fast_period_s: float,
        active_period_s: float,
        *,
        own_mutex: Callable[[], RobustMutex | None],
        step: Callable[[], RobustMutex | None],
        on_holder_death: Callable[[], None],
    ) -> None:
        self.thread = threading.Thread(target=self._run, args=(own_mutex, step), name=name, daemon=True)
        self.idle, self._woken = False, True
        self.period_s = self._fast_period_s = fast_period_s
        self._count = count
        self._active_period_s, self._active_until = active_period_s, 0.0
        self._on_holder_death = on_holder_death
        self._stopped, self._interrupted = threading.Event(), threading.Event()

    def wake(self) -> None:
        """Mark this process as active. Every request calls this method, so it does as little as possible."""
        self._woken = True
        if self.idle:
            self.idle = False
            self._interrupted.set()

    def interrupt(self) -> None:
        """Take the next step at once, unless the thread waits on a mutex."""
        self._interrupted.set()

    def stop(self) -> None:
        """Stop sending heartbeats, and let the thread exit."""
        self._stopped.set()
        self._interrupted.set()

    def next_count(self, is_executing_call: Callable[[], bool]) -> int:
        """Return the next heartbeat count: even while this process is active or in a call, and odd afterwards."""
        is_over = not self._woken and monotonic() > self._active_until
        if is_over and self._count % 2 == 0 and is_executing_call():
            self._woken, is_over = True, False
        self._count += 2 - self._count % 2 + is_over
        return self._count

    def _run(self, own_mutex: Callable[[], RobustMutex | None], step: Callable[[], RobustMutex | None]) -> None:
        self._held = own_mutex()  # keep the mutex mapped after this thread exits, so that the kernel can release it
        if self._held is not None:
            self._held.hold()
        while not self._stopped.is_set():
            self._wait_for_next_step(step())

    def _wait_for_next_step(self, mutex: RobustMutex | None) -> None:
        self._interrupted.clear()
        now = monotonic()
        announced = self._count % 2 == 1 and now > self._active_until + IDLE_ANNOUNCEMENT_S
        self.idle = announced  # set this before reading the wake flag, so that a concurrent `wake` is not missed
        if self._woken:
            self.idle, self._woken, self._active_until = False, False, now + self._active_period_s
        self.period_s = IDLE_HEARTBEAT_INTERVAL_S if self.idle else self._fast_period_s
        if mutex is not None:
            if mutex.wait_for_holder_death(self.period_s):
                self._on_holder_death()
        elif not self._stopped.is_set():
            self._interrupted.wait(self.period_s)
        if not self.idle:  # `wake` may have cut an idle sleep short, so count this period as a fast one
            self.period_s = self._fast_period_s
