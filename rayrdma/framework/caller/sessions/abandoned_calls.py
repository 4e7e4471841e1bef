"""Tracks calls whose caller stopped waiting: they timed out, were interrupted, or were cancelled.

Such a call must not execute after a later call of the same thread or task, so the next call first settles it.

An *instance id* identifies one log of an actor. The actor gets a new one when it is restored, recreated or moved.
"""

from __future__ import annotations

import os
from weakref import WeakValueDictionary

from rayrdma.framework.core.client.session import AbandonedCommands, with_pending
from rayrdma.process_state import per_process
from rayrdma.system.steady_clock import monotonic

_by_log: WeakValueDictionary[str, AbandonedCommands] = per_process(WeakValueDictionary)


def abandoned_commands(instance_id: str) -> AbandonedCommands:
    """Return the process-wide `AbandonedCommands` of the log with this instance id; a new one if the id is empty."""
    return _by_log.setdefault(instance_id, AbandonedCommands()) if instance_id else AbandonedCommands()


def seconds_until(deadline: float | None) -> float | None:
    """Return the seconds until a deadline on the monotonic clock: 0 if it has passed, and None if there is none."""
    return None if deadline is None else max(0.0, deadline - monotonic())


def _reset_in_child() -> None:
    for commands in list(with_pending):
        commands.clear()


os.register_at_fork(after_in_child=_reset_in_child)
