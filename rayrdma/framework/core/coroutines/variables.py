"""Lists the objects that a waiting task can reach through its variables, in order to find those with a finalizer."""

from __future__ import annotations

import gc
import math
from collections import deque
from collections.abc import Callable, Iterator
from contextvars import Context
from gc import get_referents, is_tracked
from sys import modules
from types import CoroutineType, FunctionType, GeneratorType, ModuleType
from typing import Any
from weakref import getweakrefcount, ref

from rayrdma.framework.core.coroutines.event_loop.loop import ReplicatedLoop
from rayrdma.framework.core.coroutines.event_loop.origins import Origin
from rayrdma.framework.core.coroutines.event_loop.tasks import Task, state_of
from rayrdma.framework.core.serde.awaitables import user_variables
from rayrdma.framework.core.serde.finalizers import has_users_finalizer
from rayrdma.framework.core.serde.state import has_own_finalizer

MAX_OBJECTS = 500
"""How many objects `reachable_from` looks into."""
_CONTAINERS = list, tuple, dict, set, frozenset, deque
_SHARED = type, ModuleType, Task, ReplicatedLoop, Context
"""The classes whose instances lead to everything else."""


def reachable_from(task: Task, cls: type) -> tuple[list[Any], bool]:
    """Return the objects that a task holds, the nearest first, and whether those are all.

    This search is short, because it may follow each step. What it misses costs its caller a search of the heap.

    Args:
        cls: the actor's class. Its instance is left out, because a state with such an object is refused.
    """
    return _search(_roots_of(task), cls, MAX_OBJECTS)


def with_finalizers(loop: ReplicatedLoop, cls: type) -> Iterator[Callable[[], Any]]:
    """Yield a reference, weak if possible, to every object with a finalizer of the user's that a loop's tasks hold."""
    verdicts: dict[int, bool] = {}  # whether a class has such a ``__del__``, by its id
    for each in _search([root for task in loop.tasks.values() for root in _roots_of(task)], cls, math.inf)[0]:
        if id(kind := type(each)) not in verdicts:
            verdicts[id(kind)] = has_own_finalizer(kind) and not str(kind.__module__).startswith("rayrdma.")
        is_found = each.gi_suspended if kind is GeneratorType else verdicts[id(kind)]
        if is_found or (getweakrefcount(each) and has_users_finalizer(each)):
            yield ref(each) if kind.__weakrefoffset__ else [each].pop  # a class with slots may have no weak references


def free_with_cycles(objects: list[object]) -> None:
    """Free some objects and their cycles. The collector's callbacks are left out, because a guard would stop them."""
    callbacks = modules["gc"].callbacks  # the simulator gives this module a list that the collector does not use
    removed, callbacks[:] = callbacks[:], []
    try:
        objects.clear()
        gc.collect()
    finally:
        callbacks[:0] = removed


def has_ended(task: Task) -> bool:
    """Return whether a task's coroutine has returned or raised. asyncio learns of that a little later."""
    return task.done() or getattr(task.coroutine, "cr_frame", True) is None


def _roots_of(task: Task) -> list[Any]:
    """Return a task's arguments, frames and context. All variables thus come before what is inside them."""
    state = state_of(task)
    if has_ended(task):
        return []
    roots: list[Any] = [state.origin if type(state.origin) is Origin else None, state.coroutine]
    while type(roots[-1]) is CoroutineType:
        roots.append(roots[-1].cr_await)
    return [*roots, user_variables(state.context)]


def _search(objects: list[Any], cls: type, max_objects: float) -> tuple[list[Any], bool]:
    """Extend a list by what its objects refer to. Return it, and whether the search has covered all."""
    seen, is_complete = set(map(id, objects)), True
    for each in objects:  # the loop appends to the list
        if len(objects) > max_objects or _is_longer(each, max_objects):
            is_complete = False
            continue
        for part in (each.__closure__ or ()) if type(each) is FunctionType else get_referents(each):  # not its globals
            if is_tracked(part) and id(part) not in seen and type(part) is not cls:
                seen.add(id(part))
                if not issubclass(type(part), _SHARED):
                    objects.append(part)
    return objects, is_complete


def _is_longer(value: Any, length: float) -> bool:
    """Return whether a value is a long container, without calling the user's ``__len__``."""
    kind = type(value)
    return issubclass(kind, _CONTAINERS) and any(
        issubclass(kind, base) and base.__len__(value) > length for base in _CONTAINERS
    )
