"""Detects recent activity in a replicated actor, so that maintenance jobs can leave an idle actor alone.

Every request wakes the actor's processes, so the manager's jobs poll often only while something is happening. A monitor
has no lock: each polling job creates its own.
"""

from __future__ import annotations

from collections.abc import Callable

from rayrdma.system.steady_clock import monotonic

ACTIVITY_WINDOW_S = 6.0
"""How long an actor counts as active after a change. The change's effects, such as a snapshot, are visible by then."""


class ActivityMonitor:
    """Tracks, for one polling job, whether an actor has changed recently.

    Args:
        read_counter: returns a value that changes whenever the actor does. If it returns None, the value is unknown and
            the actor counts as active.
    """

    def __init__(self, read_counter: Callable[[], object]) -> None:
        self._read_counter = read_counter
        self._last_value: object = None
        self._last_change_at = monotonic()

    def is_active(self) -> bool:
        """Poll the change counter, and return whether it has changed within the last `ACTIVITY_WINDOW_S` seconds."""
        previous = self._last_value
        self._last_value = self._read_counter()
        if previous is None or previous != self._last_value:
            self._last_change_at = monotonic()
        return monotonic() < self._last_change_at + ACTIVITY_WINDOW_S
