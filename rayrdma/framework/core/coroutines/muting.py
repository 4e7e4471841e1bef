"""Runs the cleanup of a task whose tick was refused, without repeating what that tick did (rule W7 in `machine`).

A cancellation runs the same ``finally`` blocks as the refused step. So the leader *mutes* the task at fault: it
stops its direct I/O before it happens, and undoes its changes outside the instance. The rest of the cleanup runs as
usual, and so releases locks and calls steps. A task that this wakes is not muted, because that could end it in the
middle of a step.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from rayrdma.framework.core.coroutines.event_loop.tasks import discard_coroutine
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.execution import Execution

CUT_SHORT = "has its cleanup cut short"
_KEPT_CLEANUP = "; the task's cleanup then ran without direct I/O, and what that has changed in self remains"


class CutShort(Exception):
    """Muted code has tried to do I/O, or has changed something outside the instance."""


def with_kept_cleanup(reason: str) -> str:
    """Return the reason for a muted task's cancellation, given that of the refusal."""
    return reason.removesuffix(_KEPT_CLEANUP).replace("the call was rolled", "that step was rolled") + _KEPT_CLEANUP


def run_muted(machine: ActorMachine, coroutine: Any, function: Callable[..., Any], args: Any) -> Any:
    """Call a step of a task. ``coroutine`` is None if the task has yet to start, or has ended.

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
