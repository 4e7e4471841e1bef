"""Detects recent activity in a replicated actor, so that maintenance jobs can leave an idle actor alone.

Every request wakes the actor's processes, so the manager's jobs poll often only while something is happening. A monitor
has no lock: each polling thread creates its own.
"""

from __future__ import annotations

import time
from collections.abc import Callable

AFTERWARDS = 6.0
"""How long an actor counts as active after a change. The change's effects, such as a snapshot, are visible by then."""


class News:
    """Tracks, for one polling thread, whether an actor has changed recently.

    Args:
        read_counter: returns a value that changes whenever the actor does. If it returns None, the value is unknown and
            the actor counts as active.
    """

    def __init__(self, read_counter: Callable[[], object]) -> None:
        self._look = read_counter
        self._seen: object = None
        self._since = time.monotonic()

    def any(self) -> bool:
        """Poll the change counter, and return whether it has changed within the last `AFTERWARDS` seconds."""
        previous, self._seen = self._seen, self._look()
        if previous is None or previous != self._seen:
            self._since = time.monotonic()
        return time.monotonic() < self._since + AFTERWARDS
