"""Connects the two ends of ``asyncio.as_completed``: the task that iterates, and the tasks that it runs.

They share a private queue, to which a callback of each of the latter adds its task. Nothing here runs the user's code.
"""

from __future__ import annotations

import asyncio
import gc
from typing import Any

from rayrdma.framework.core.coroutines.event_loop.tasks import Task
from rayrdma.framework.core.coroutines.frames.contents import frame_content, may_hold_its_locals
from rayrdma.framework.core.coroutines.frames.liveness import FRAME_ATTRIBUTES

_WRAPPERS = "cell", "enumerate", "async_generator_asend"
"""The built-in types through which a frame may hold an iterator, or its queue."""


def queue_filled_by(callback: Any) -> asyncio.Queue[Any] | None:
    """Return the queue of the ``as_completed`` that has added a task's callback, or None if something else has."""
    if not str(getattr(callback, "__module__", "")).startswith("asyncio."):
        return None
    name = getattr(callback, "__name__", "")
    queue: asyncio.Queue[Any] | None = None
    if name == "_handle_completion":  # from Python 3.13
        queue = callback.__self__._done
    elif name == "_on_completion" and "done" in callback.__code__.co_freevars:  # that of `asyncio.wait` has no queue
        queue = callback.__closure__[callback.__code__.co_freevars.index("done")].cell_contents
    return queue


def queues_held_by(task: Task) -> list[asyncio.Queue[Any]]:
    """Return the queues in a waiting task's frames, which include that of each ``as_completed`` that it iterates over.

    The task may wait for the next result, or in the body of its loop.
    """
    found: list[Any] = [task.coroutine]
    seen = {id(task.coroutine)}
    for holder in found:  # the loop appends to the list
        for part in _parts_of(holder):
            if id(part) not in seen:
                seen.add(id(part))
                found.append(part)
    return [each for each in found if type(each) is asyncio.Queue]


def _parts_of(holder: Any) -> list[Any]:
    kind = type(holder)
    if kind in FRAME_ATTRIBUTES:
        frame = getattr(holder, FRAME_ATTRIBUTES[kind])
        # The content lacks the variables that a copy of the frame drops, so all replicas find the same queues.
        return [] if frame is None or may_hold_its_locals(frame) else frame_content(holder)
    if (kind.__module__, kind.__name__) == ("asyncio.tasks", "_AsCompletedIterator"):
        return [holder._done]
    return gc.get_referents(holder) if kind.__module__ == "builtins" and kind.__name__ in _WRAPPERS else []
