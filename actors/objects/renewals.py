"""What a process holds of an object for some seconds at a time, until it gives that back or dies."""

from __future__ import annotations

import math
import threading
from _thread import start_new_thread
from collections.abc import Callable
from functools import lru_cache

from rayrdma.actors.objects.forks import forks

Renew = Callable[[str, float], bool]
"""Says that the holder of this name lives, for so many seconds more. It returns whether that has lost what it held."""


@lru_cache(maxsize=1024)
def renewals_of(birth: str, kind: type) -> Renewals:
    """Those for all objects of a kind in one log. A thread for each would be too many for the locks of a pool."""
    return Renewals()


class Renewals:
    """Renews everything that this process holds of some objects, on a thread of its own."""

    def __init__(self) -> None:
        self.forked()
        forks.tell(self)

    def forked(self) -> None:
        """Hold nothing: what the parent holds is the parent's."""
        self._held: dict[str, tuple[float, Renew]] = {}
        self._changed = threading.Condition()
        self._shortest = math.inf  # of what is held, when the thread last looked; it sleeps for a third of that
        self._runs = False

    def begin(self, holder: str, seconds: float, renew: Renew) -> None:
        """Renew this from now on, often enough that it is never older than so many seconds."""
        with self._changed:
            self._held[holder] = seconds, renew
            if not self._runs:
                self._runs = True
                start_new_thread(self._run, ())  # a `Thread` would be waited for until it runs
            elif seconds < self._shortest:
                self._changed.notify()

    def end(self, holder: str) -> None:
        """Do not renew this any more."""
        with self._changed:
            self._held.pop(holder, None)

    def _run(self) -> None:
        while True:
            with self._changed:
                if not self._held:
                    self._runs = False
                    return
                self._shortest = min(seconds for seconds, _ in self._held.values())
                self._changed.wait(self._shortest / 3)
                held = list(self._held.items())
            for holder, (seconds, renew) in held:
                if holder in self._held and renew(holder, seconds):
                    self.end(holder)
