"""Keeps a loop's callback from repeating the I/O that it has done in a refused command (rule W7 in `machine`).

A callback cannot be cancelled like a task, and a rollback replaces all objects. So the leader describes it by what
survives the rollback, skips the next callback of that description, and reports that as the callback's failure.
A call that has made it due is cancelled.
"""

from __future__ import annotations

import asyncio
from functools import partial
from types import FunctionType, MethodType
from typing import Any, NamedTuple

from rayrdma.framework.core.coroutines.event_loop.tasks import Task

SKIPPED = "has a callback skipped"


class Callback(NamedTuple):
    """The description of a callback of ``call_soon`` or ``add_done_callback``.

    Attributes:
        trigger: the number of the task whose step has made it due, or the callback that has; 0 if neither has.
    """

    name: str
    line: int
    trigger: int | Callback


def describe(handle: Any, trigger: int | Callback, workflow: int) -> Callback:
    """Describe a handle of the loop. ``workflow`` is the number of the call to which its trigger belongs."""
    function = handle._callback
    while type(function) in (partial, MethodType):
        function = function.func if type(function) is partial else function.__func__
    # Another task of the same call may complete the future next time, as the last one of a ``gather`` does.
    trigger = trigger if _plain_future(handle) is None else workflow
    if type(function) is FunctionType:
        return Callback(function.__qualname__, function.__code__.co_firstlineno, trigger)
    return Callback(type(function).__qualname__, 0, trigger)


def find_spent(handle: Any, callback: Callback, spent: dict[Callback, str]) -> Callback | None:
    """Return the description under which a callback has run in a refused command, if it has."""
    if callback in spent:
        return callback
    # The cancellation of the task at fault also cancels the future that it awaits, whoever has completed that before.
    if (future := _plain_future(handle)) is not None and future.cancelled():
        return next((each for each in spent if each._replace(trigger=callback.trigger) == callback), None)
    return None


def _plain_future(handle: Any) -> asyncio.Future[Any] | None:
    """Return the future whose end a callback follows, unless that is a task."""
    future = handle._args[0] if len(handle._args) == 1 else None
    return future if issubclass(type(future), asyncio.Future) and type(future) is not Task else None
