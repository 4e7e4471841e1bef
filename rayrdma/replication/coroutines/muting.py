"""Runs the cleanup of a task whose tick was refused, without repeating what that tick did (rule W7 in `machine`).

A cancellation runs the same ``finally`` blocks as the refused step. So the leader *mutes* the tasks that have run in
the refused tick: it stops their direct I/O before it happens, and undoes their changes outside the instance. The rest
of the cleanup runs as usual, and so releases locks and calls steps.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from rayrdma.replication.coroutines.event_loop.tasks import discard_coroutine
from rayrdma.replication.state_machine.actor_machine import ActorMachine
from rayrdma.replication.state_machine.execution import Execution

CUT_SHORT = "has its cleanup cut short"


class CutShort(Exception):
    """Muted code has tried to do I/O, or has changed something outside the instance."""


def run_muted(machine: ActorMachine, coroutine: Any, function: Callable[..., Any], args: Any) -> Any:
    """Call a step of a coroutine, or a callback, for which ``coroutine`` is None.

    Raises:
        CutShort: the coroutine has been ended then, because it must not continue as if it had succeeded. The command
            is flagged, so that nobody replays it.
    """
    execution = machine.execution
    assert Execution.new_guard is not None
    guard, watch, effect = Execution.new_guard(execution), execution.watch, execution.effect
    execution.watch, execution.effect, execution.is_muted = guard, "", True
    try:
        try:
            return machine.run_user_code(function, args, {})
        finally:
            if guard.undo_changes() or execution.effect:
                effect = effect or CUT_SHORT
                if coroutine is not None:
                    machine.run_user_code(discard_coroutine, (coroutine,), {})
                    guard.undo_changes()
                raise CutShort from None
    finally:
        execution.watch, execution.effect, execution.is_muted = watch, effect, False
