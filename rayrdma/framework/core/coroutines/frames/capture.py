"""Pickles an instance together with its whole event loop, and finds the variables that prevent that (rule F3)."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import partial
from typing import Any

from rayrdma.framework.core.coroutines.event_loop.loop import ReplicatedLoop
from rayrdma.framework.core.coroutines.event_loop.tasks import Task, state_of
from rayrdma.framework.core.coroutines.frames import layout, loading
from rayrdma.framework.core.coroutines.frames.pickler import (
    DeferredVariables,
    EndOfState,
    FramePickler,
    as_wakeup,
    callbacks_of,
    live_frame,
)
from rayrdma.framework.core.coroutines.frames.set_order import variable_names
from rayrdma.framework.core.serde.awaitables import WithTasks, attributes_of
from rayrdma.framework.core.serde.digest import MARSHAL_TYPES
from rayrdma.framework.core.serde.refusals import CannotKeep
from rayrdma.framework.core.serde.state import state_pieces, trial_pickler
from rayrdma.framework.core.serde.values import find_lost_part
from rayrdma.model.regions import Piece

DEFAULT_ADVICE = "do not keep it across an await, and use connections only in a @rayrdma.step"
TASK_ATTRIBUTES = (
    *("began", "children", "coroutine", "gate", "is_doomed"),
    *("label", "last_step", "origin", "restarts", "ticket"),
)


class WithLoop(WithTasks):
    """An instance and its loop. The pickle lists the tasks side by side, so a long chain of them needs no recursion."""

    def __init__(self, value: Any, loop: ReplicatedLoop) -> None:
        super().__init__(value, [])
        self._loop = loop

    def __reduce__(self) -> tuple[Any, ...]:
        loop = self._loop
        tasks = [(task, task.get_name(), _parts_of(task)) for task in loop.tasks.values()]
        ready = [as_wakeup(handle._callback) or handle for handle in loop.ready]  # type: ignore[attr-defined]
        parked = [*loop.parked.values()]
        markers = EndOfState(), DeferredVariables()
        content = loop.semaphores, tasks, parked, loop.timers, ready
        return loading.fill_loop, (self.value, markers, *content, *loop.collected)


def _parts_of(task: Task) -> tuple[dict[str, Any], tuple[dict[str, Any], list[Any]]]:
    """Return the attributes of a task's `TaskState`, and what it has in common with any future."""
    own = {name: getattr(state_of(task), name) for name in TASK_ATTRIBUTES}
    if generators := state_of(task).open_generators():
        own["generators"] = generators
    return own, (attributes_of(task), callbacks_of(task))


def frame_pieces(value: Any, loop: ReplicatedLoop) -> list[Piece]:
    """Return the pickle of an instance and its loop, as `state_pieces` does. It loads as the instance."""
    return state_pieces(WithLoop(value, loop), partial(FramePickler, type(value), loop))


def find_obstacles(value: Any, loop: ReplicatedLoop) -> dict[int, str]:
    """Return why a task cannot be pickled, with the remedy, for each such task's number."""
    dump = trial_pickler(value, partial(FramePickler, type(value), loop)).dump
    try:
        dump((value, EndOfState()))
    except Exception:  # no task is at fault
        return {}
    obstacles = {}
    for number, task in loop.tasks.items():
        parts = (
            *_named_parts(task.coroutine, set()),
            # The pickler may have seen the context itself in the instance, without its variables.
            (f"the context of {task.label}", task.context.copy()),
            (f"the task {task.label}", (task, _parts_of(task))),
        )
        for name, part in parts:
            try:
                dump(part)
            except Exception as error:
                advice = error.advice if isinstance(error, CannotKeep) else DEFAULT_ADVICE
                obstacles[number] = f"{name} cannot be copied ({error}); {advice}"
                break
    return obstacles


def lost_variable(value: Any, tasks: Iterable[Task]) -> str:
    """Return which variable of some tasks has a part that its copy would lack, with the remedy; empty if none has."""
    seen = {id(value)}
    for name, part in (each for task in tasks for each in _named_parts(task.coroutine, set())):
        if type(part) not in MARSHAL_TYPES and id(part) not in seen:
            seen.add(id(part))
            if loss := find_lost_part(part):
                return f"in {name}, {loss}"
    return ""


def _named_parts(owner: Any, seen: set[int]) -> Iterator[tuple[str, Any]]:
    """Yield each value in a coroutine and in those that it awaits, after a description of where it is."""
    if type(owner) not in layout.PREFIXES or layout.is_finished(owner) or id(owner) in seen:
        return
    seen.add(id(owner))
    code = layout.code_of(owner)
    names = iter(variable_names(code))
    for part in live_frame(owner).slots:
        name = next(names, "")
        yield from _named_parts(part, seen)
        if type(part) in layout.PREFIXES and not name:
            yield f"the call of {part.__qualname__}", part
        else:
            yield f"{f'the variable {name}' if name else 'a for or with statement'} in {code.co_qualname}", part
