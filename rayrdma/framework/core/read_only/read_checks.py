"""Decides how a due read is checked for changes to the state, which no other replica would see.

A method's reads 1, 2, 4 and so on are due. The check is a dry run, which takes time in proportion to the state. The
caller waits for it if the state is cheap, and at any size if the method is more than a plain lookup. Those lookups of a
costly state get their dry run in a fork. If that finds a change, later calls are refused.

A read that is not due gets a dry run if it reaches a place that may write (see `writing_lines`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from rayrdma.framework.core.consensus.interface import BackgroundCall
from rayrdma.framework.core.read_only.writing_lines import WritingLines, find_writing_lines

MIN_RECHECK_CALLS = 1024
"""The due reads between the first and this one get no fork, because they follow each other too closely."""
_PASSED = b"\0"
"""The result of a fork that has found no change. An empty one would mean that it has failed."""


class _Running(NamedTuple):
    key: str
    call: BackgroundCall


class ReadChecks:
    """One replica's checks of read-only methods. A *key* names one method of one version of a class.

    Args:
        fork: starts a function on a frozen copy of the process, or returns None if it cannot.
    """

    def __init__(self, fork: Callable[[Callable[[], bytes]], BackgroundCall | None]) -> None:
        self._fork = fork
        self._counts: dict[str, int] = {}
        self._refusals: dict[str, bytes] = {}  # what forks have found
        self._running: _Running | None = None
        self.lines: dict[str, WritingLines | None] = {}  # by key; None for a method that has none

    def find_lines(self, key: str, instance: Any, method: str) -> None:
        """Find the lines at which a read of the user's may write, unless they are known."""
        if key not in self.lines:
            self.lines[key] = find_writing_lines(instance, method)

    def is_due(self, key: str) -> bool:
        """Count a read, and return whether to check it. A method may change the state only sometimes."""
        calls = self._counts[key] = self._counts.get(key, 0) + 1
        return calls.bit_count() == 1

    def on_refused(self, key: str) -> None:
        """Make the next call due as well, because a dry run has refused this one."""
        self._counts[key] = 0

    def check_in_background(self, key: str, dry_run: Callable[[], bytes]) -> None:
        """Start the dry run of a due read in a fork. ``dry_run`` returns a refusal, or empty bytes."""
        if 1 < self._counts[key] < MIN_RECHECK_CALLS:
            return
        if self._running is not None:  # each fork copies the state, so the method's next call takes this one's place
            self._counts[key] -= 1
        elif (call := self._fork(lambda: dry_run() or _PASSED)) is not None:
            self._running = _Running(key, call)

    def known_refusal(self, key: str) -> bytes | None:
        """Return the refusal that a fork has produced for a method, if any."""
        if (running := self._running) is not None and running.call.poll() is not None:
            self._running = None
            if (result := running.call.result()) not in (b"", _PASSED):
                self._refusals[running.key] = result
        return self._refusals.get(key)
