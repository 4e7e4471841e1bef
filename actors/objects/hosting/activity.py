"""Whether anything has happened to an object. Who looks after one asks only then, for each question wakes it."""

from __future__ import annotations

import time
from collections.abc import Callable

AFTERWARDS = 6.0
"""Seconds for which something stays new. What follows from it, as a snapshot or a strike, has happened by then."""


class News:
    """What is new for one who looks again and again.

    Args:
        look: gives something that changes with the object; None: it can not tell, so there may always be news.
    """

    def __init__(self, look: Callable[[], object]) -> None:
        self._look = look
        self._seen: object = None
        self._since = time.monotonic()

    def any(self) -> bool:
        """Whether anything has happened lately."""
        seen, self._seen = self._seen, self._look()
        if seen is None or seen != self._seen:
            self._since = time.monotonic()
        return time.monotonic() < self._since + AFTERWARDS
