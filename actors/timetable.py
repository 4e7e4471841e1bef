"""Runs actions at planned times after a start."""

from __future__ import annotations

import math
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable
from operator import itemgetter

TimedAction = tuple[float, Callable[[], object]]


class Timetable:
    """Actions with their times in seconds. Those with equal times run in the given order."""

    def __init__(self, actions: Iterable[TimedAction]) -> None:
        self._actions = deque(sorted(actions, key=itemgetter(0)))
        self._closed = threading.Event()
        self._started_at: float | None = None

    def begin(self, at: float | None = None) -> None:
        """Run the actions for time 0, and then start the clock and a thread for the others. Later calls do nothing.

        Args:
            at: the monotonic time from which the clock counts, if that is not now.
        """
        if self._started_at is not None:
            return
        while self._actions and self._actions[0][0] == 0:
            self._actions.popleft()[1]()
        self._started_at = time.monotonic() if at is None else at
        if self._actions:
            threading.Thread(target=self._run, name="faults", daemon=True).start()

    @property
    def elapsed_s(self) -> float:
        """The seconds since `begin`, or -1 before it."""
        return -1.0 if self._started_at is None else time.monotonic() - self._started_at

    def since_start_s(self, monotonic: float) -> float:
        """Return a monotonic time by this clock, which must have started."""
        assert self._started_at is not None
        return monotonic - self._started_at

    def _run(self) -> None:
        while self._actions:
            at, action = self._actions[0]
            if self._closed.wait(max(0.0, at - self.elapsed_s)):
                return
            action()
            self._actions.popleft()  # only now, so that an action in progress is pending

    def is_pending(self, before_s: float = math.inf) -> bool:
        """Return whether an action that is planned before a time has not completed."""
        try:
            return self._actions[0][0] < before_s
        except IndexError:  # the thread may remove the last one at any moment
            return False

    def close(self) -> None:
        """Cancel the actions that have not run yet."""
        self._closed.set()
