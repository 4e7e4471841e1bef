"""Tests quickly, between two events, whether a shared variable may have changed."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from .write_traps import WriteTraps


class ChangeAlarm:
    """The tests of one run. An alarm may be false, so the caller then compares everything.

    Attributes:
        traps: those of the tables that are too large for a copy.
        tests: functions that return whether something is unchanged.
    """

    def __init__(self, traps: WriteTraps) -> None:
        self.traps = traps
        traps.is_sprung = False
        self.tests: list[Callable[[], bool]] = []
        self._originals: list[Any] = []
        self._copies: list[Any] = []

    def add_copy(self, container: Any) -> None:
        """Compare a built-in container with a shallow copy of it."""
        self._originals.append(container)
        self._copies.append(container.copy())

    @property
    def is_needed(self) -> bool:
        """Whether anything could raise the alarm."""
        return bool(self._originals or self.tests or self.traps.has_containers)

    def is_raised(self) -> bool:
        """Return whether something may have changed."""
        try:
            if self.traps.is_sprung or self._originals != self._copies:
                return True
        except Exception:  # an item was replaced, because Python does not compare an object with itself
            return True
        return bool(self.tests) and not all(test() for test in self.tests)
