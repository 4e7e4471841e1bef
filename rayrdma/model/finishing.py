"""The rule for when a process has finished, which every engine applies to its live, correct processes."""

from __future__ import annotations

from typing import Any

from .protocol import Protocol
from .tasks import Shortfall, Task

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


def describe_unfinished(main: Task[Any]) -> str:
    """Return what keeps a process from finishing, given its main task."""
    return RETURNED if main.done else main.waiting_for()
