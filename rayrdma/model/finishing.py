"""The rule for when a process has finished, which every engine applies to its live, correct processes."""

from __future__ import annotations

import sys
from types import FrameType
from typing import Any

from .protocol import Protocol
from .tasks import Shortfall, Task
from .waits import Sleep

RETURNED = Shortfall("returned without a decision")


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
    """Return whether a process has finished only by its own word, so that a later step may still make it decide.

    One that has settled after its last slot counts as decided, or each round of a log would last until its limit.
    """
    process = protocol.process
    has_decided = process.decided_before_restart or process.decided
    return protocol.settled and protocol.decides and not (has_decided or has_returned)


class Timers:
    """The *new* timers of one process: all but those that it sets again from one place after it has finished."""

    def __init__(self) -> None:
        self._places: set[tuple[int, ...]] = set()
        self._new: list[Sleep] = []
        self._prune_at = 8

    def add(self, sleep: Sleep, has_finished: bool) -> None:
        """Record a timer that the running task sets."""
        if has_finished:
            if (place := _current_place()) in self._places:
                return
            self._places.add(place)
        if len(self._new) >= self._prune_at:
            self._new = [each for each in self._new if not each.done]
            self._prune_at = 2 * len(self._new) + 8
        self._new.append(sleep)

    def awaits_new(self) -> bool:
        """Return whether a task awaits a new timer."""
        return any(sleep.waiter is not None and not sleep.done for sleep in self._new)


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
