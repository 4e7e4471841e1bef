"""Cancels a task with all that it awaits without a shield, as ``rayrdma cancel`` does.

asyncio passes a cancellation on through ``await``, ``gather`` and task groups. This module adds ``asyncio.wait``,
``asyncio.as_completed`` and the calls to steps, tasks and actors. A replicated actor that such a call has reached
repeats the procedure, so the whole tree ends. What another task awaits too is left to that task.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from typing import Any

from msgspec.structs import replace

from rayrdma.framework.core.coroutines.comparison import live_callbacks
from rayrdma.framework.core.coroutines.completions import queue_filled_by, queues_held_by
from rayrdma.framework.core.coroutines.event_loop.loop import ReplicatedLoop
from rayrdma.framework.core.coroutines.event_loop.tasks import Task
from rayrdma.framework.core.coroutines.waiting import awaited_future, awaited_tasks, stack_of
from rayrdma.framework.core.serde.awaitables import is_waiter
from rayrdma.framework.core.serde.references import Reference
from rayrdma.framework.core.state_machine.outbox_records import Outgoing, Withdrawal


def cancel_tree(
    loop: ReplicatedLoop,
    root: Task,
    abort: Callable[[Task], None],
    outgoing: list[Outgoing],
    is_whole: bool,
    needed_without: Callable[[set[str]], set[str]],
) -> None:
    """Cancel a task and what it awaits. The loop must be running.

    Args:
        abort: cancels one task.
        outgoing: that of the running command, which gets the withdrawals of the awaited calls.
        is_whole: False does what release 0.4.0 did, which skipped ``as_completed`` and what other actors await.
        needed_without: returns the names of the calls whose results are passed on, if the given calls are withdrawn.
    """
    tree = _Tree(root, loop.tasks.values() if is_whole else ())
    # A ``finally`` block may cancel any other task, so any of these waits may end.
    waits = [(task, awaited_future(task)) for task in loop.tasks.values()]
    first_new = len(outgoing)
    abort(root)
    loop.run_until_idle()
    for task in tree.tasks[1:]:
        if not (_is_ending(task) or tree.is_wanted(task)):
            abort(task)
            loop.run_until_idle()
    abandoned = [reference.name for reference in _abandoned_references(waits)]
    needed = needed_without({*abandoned}) if is_whole and abandoned else set()
    outgoing += (Withdrawal(name, False) for name in abandoned if name not in needed)
    if is_whole:
        # This covers a cleanup's own ``ray.cancel`` too. It would arrive first, and end only the call itself.
        outgoing[first_new:] = [
            replace(each, is_recursive=True) if isinstance(each, Withdrawal) else each for each in outgoing[first_new:]
        ]


class _Tree:
    """The tasks that one task waits for, directly or through others.

    Args:
        candidates: the tasks among which to look for the members of its task groups and ``as_completed`` loops.
    Attributes:
        tasks: the root, and then each task after one that waits for it.
    """

    def __init__(self, root: Task, candidates: Iterable[Task]) -> None:
        self._in_groups: dict[Task, list[Task]] = {}  # by the task that runs the group's body
        self._in_loops: dict[asyncio.Queue[Any], list[Task]] = {}  # by the queue of their ``as_completed``
        self._iterating: dict[asyncio.Queue[Any] | None, Task] = {}
        for task in candidates:
            for callback, _ in task._callbacks or ():
                self._index(task, callback)
        self.tasks = [root]
        seen = {root}
        for task in self.tasks:  # the loop appends to the list
            new = sorted(self._children_of(task) - seen, key=hash)
            seen.update(new)
            self.tasks += new

    def _index(self, task: Task, callback: Any) -> None:
        group: Any = getattr(callback, "__self__", None)
        if isinstance(group, asyncio.TaskGroup):
            self._in_groups.setdefault(group._parent_task, []).append(task)  # type: ignore[attr-defined]
        elif (queue := queue_filled_by(callback)) is not None:
            self._in_loops.setdefault(queue, []).append(task)

    def _children_of(self, task: Task) -> set[Task]:
        children = {*awaited_tasks(task, stack_of(task)), *self._in_groups.get(task, ())}
        for queue in queues_held_by(task) if self._in_loops else ():
            self._iterating[queue] = task
            children.update(self._in_loops.get(queue, ()))
        return children

    def is_wanted(self, task: Task) -> bool:
        """Return whether a coroutine still waits for a task."""
        for callback in filter(is_waiter, live_callbacks(task)):
            # ``as_completed`` leaves its callbacks behind when its loop ends.
            iterating = self._iterating.get(queue_filled_by(callback))
            if iterating is None or not _is_ending(iterating):
                return True
        return False


def _is_ending(task: Task) -> bool:
    return task.done() or task.cancelling() > 0


def _abandoned_references(waits: list[tuple[Task, Any]]) -> list[Reference]:
    """Return the pending references that these waits were for, if all their waiters have been cancelled."""
    ended = [(task, future) for task, future in waits if future is not None and future.cancelled()]
    awaited = (getattr(future, "object_ref", None) for _, future in sorted(ended, key=lambda wait: wait[0].number))
    references = {each.name: each for each in awaited if isinstance(each, Reference)}
    return [each for each in references.values() if not each.answer and all(waiter.done() for waiter in each.waiters)]
