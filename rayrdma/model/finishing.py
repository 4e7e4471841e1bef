"""The rule for when a process has finished, which every engine applies to its live, correct processes."""

from __future__ import annotations

import sys
from collections import Counter
from types import FrameType
from typing import Any

from .protocol import Protocol
from .tasks import Shortfall, Task
from .waits import Sleep

RETURNED = Shortfall("returned without a decision")
ENDLESS = 100
"""A timer that a finished process has set so often from one place is taken to repeat for ever, like a heartbeat."""


def has_finished(protocol: Protocol, has_returned: bool) -> bool:
    """Return whether the process that runs ``protocol`` has done all that a round requires of it.

    That is a decision, which a restart does not undo. A process that owes no single decision has finished when it
    returns: a client, one that decides slots, or one whose protocol decides nothing. Any process may instead declare
    itself ``settled``.
    """
    process = protocol.process
    if protocol.settled or process.decided_before_restart or (process.decided and not process.slot):
        return True
    return has_returned and (process.decided or not protocol.decides or process.id >= process.n - protocol.clients)


def is_only_settled(protocol: Protocol, has_returned: bool) -> bool:
    """Return whether a process has finished only by its own word, so that a later step may still make it decide."""
    process = protocol.process
    has_decided = process.decided_before_restart or (process.decided and not process.slot)
    return protocol.settled and protocol.decides and not (has_decided or has_returned)


class Timers:
    """The pending timers of one process, and how often each has repeated since the process finished."""

    def __init__(self) -> None:
        self._uses: Counter[tuple[int, ...]] = Counter()
        self._pending: list[tuple[Sleep, int]] = []
        self._prune_at = 8

    def add(self, sleep: Sleep, has_finished: bool) -> None:
        """Record a timer that the running task sets."""
        repeats = 0
        if has_finished:
            repeats = self._uses[place := _current_place()]
            self._uses[place] += 1
        if len(self._pending) >= self._prune_at:
            self._pending = [each for each in self._pending if not each[0].done]
            self._prune_at = 2 * len(self._pending) + 8
        if repeats < ENDLESS:
            self._pending.append((sleep, repeats))

    def least_repeats(self) -> int:
        """Return the fewest repetitions of a timer that a task awaits, or `ENDLESS` if there is none."""
        awaited = (repeats for sleep, repeats in self._pending if sleep.waiter is not None and not sleep.done)
        return min(awaited, default=ENDLESS)


def _current_place() -> tuple[int, ...]:
    """Return the position of the running task. Its whole stack counts, because one helper may set all timers."""
    place: list[int] = []
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and frame.f_code is not Task.step.__code__:
        place += id(frame.f_code), frame.f_lasti
        frame = frame.f_back
    return tuple(place)


def describe_unfinished(main: Task[Any]) -> str:
    """Return what keeps a process from finishing, given its main task."""
    return RETURNED if main.done else main.waiting_for()
