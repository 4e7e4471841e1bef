"""Finds where a task waits, and for what. Nothing here runs the user's code."""

from __future__ import annotations

import gc
from types import AsyncGeneratorType, FrameType
from typing import Any

from rayrdma.framework.core.coroutines.comparison import live_callbacks
from rayrdma.framework.core.coroutines.event_loop.tasks import Task
from rayrdma.framework.core.coroutines.frames.contents import may_hold_its_locals
from rayrdma.framework.core.coroutines.frames.liveness import FRAME_ATTRIBUTES
from rayrdma.framework.core.serde.awaitables import is_waiter
from rayrdma.framework.core.serde.references import Reference
from rayrdma.framework.core.serde.tracebacks import module_of

_AWAITED = {"cr_frame": "cr_await", "gi_frame": "gi_yieldfrom", "ag_frame": "ag_await"}
_TASK_VARIABLES = {"_wait": "fs", "wait_for": "fut", "TaskGroup.__aexit__": "self", "TaskGroup._aexit": "self"}
"""The functions of asyncio that wait for tasks through a future of their own, and the variable that has those."""


def stack_of(task: Task) -> list[FrameType]:
    """Return the frames of a waiting task, the outermost first."""
    frames = []
    owner: Any = task.coroutine
    while type(owner) in FRAME_ATTRIBUTES and (frame := getattr(owner, FRAME_ATTRIBUTES[type(owner)])) is not None:
        frames.append(frame)
        owner = getattr(owner, _AWAITED[FRAME_ATTRIBUTES[type(owner)]])
        if type(owner) not in FRAME_ATTRIBUTES:  # `async for` and `async with` await a wrapper of their generator
            owner = next((each for each in gc.get_referents(owner) if type(each) is AsyncGeneratorType), None)
    return frames


def variables_of(frame: FrameType) -> dict[str, Any]:
    """Return the variables of a suspended frame, or none if reading them could change it."""
    if may_hold_its_locals(frame):
        return {}
    view = frame.f_locals
    variables = dict(view)
    if type(view) is dict:  # up to Python 3.12 it is a copy, which would keep the values alive
        view.clear()
    return variables


def is_awaited(task: Task) -> bool:
    """Return whether a coroutine waits for a task. This uses only what a snapshot keeps, so all replicas agree."""
    return any(map(is_waiter, live_callbacks(task)))


def awaited_future(task: Task) -> Any:
    """Return the future that a task waits for, or None."""
    return task._fut_waiter  # type: ignore[attr-defined]


def awaited_reference(task: Task) -> Any:
    """Return the reference of the step or ``.remote()`` call that a task itself awaits, or None."""
    reference = getattr(awaited_future(task), "object_ref", None)
    return reference if isinstance(reference, Reference) else None


def awaited_tasks(task: Task, stack: list[FrameType]) -> list[Task]:
    """Return the unfinished tasks that a task with this stack awaits without a shield, in their order."""
    futures = [awaited_future(task)]
    variable = _TASK_VARIABLES.get(stack[-1].f_code.co_qualname) if stack else None
    if variable and module_of(stack[-1]).startswith("asyncio."):
        value: Any = variables_of(stack[-1]).get(variable)
        futures += value if type(value) is set else getattr(value, "_tasks", [value]) or ()
    for future in futures:  # the loop appends the parts of each gather
        futures += () if isinstance(future, Task) else getattr(future, "_children", ())
    return sorted({each for each in futures if isinstance(each, Task) and not each.done()}, key=hash)
