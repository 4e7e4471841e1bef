"""Lists the objects that a waiting task can reach through its variables, in order to find those with a finalizer.

The search is short, because it may follow each step.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from contextvars import Context
from gc import get_referents, is_tracked
from types import CoroutineType, FunctionType, GeneratorType, ModuleType
from typing import Any
from weakref import getweakrefcount, ref

from rayrdma.replication.coroutines.event_loop.loop import ReplicatedLoop
from rayrdma.replication.coroutines.event_loop.origins import Origin
from rayrdma.replication.coroutines.event_loop.tasks import Task, state_of
from rayrdma.replication.serde.finalizers import has_users_finalizer
from rayrdma.replication.serde.state import has_own_finalizer

MAX_OBJECTS = 500
"""How many objects one search looks into."""
_CONTAINERS = list, tuple, dict, set, frozenset, deque
_SHARED = type, ModuleType, Task, ReplicatedLoop, Context
"""The classes whose instances lead to everything else."""


def reachable_from(task: Task, cls: type) -> tuple[list[Any], bool]:
    """Return the objects that a task holds, the nearest first, and whether those are all.

    Args:
        cls: the actor's class. Its instance is left out, because a state with such an object is refused.
    """
    state = state_of(task)
    objects: list[Any] = [state.origin if type(state.origin) is Origin else None, state.coroutine]
    while type(objects[-1]) is CoroutineType:  # the variables of all frames come before what is inside them
        objects.append(objects[-1].cr_await)
    seen, is_complete = set(map(id, objects)), True
    for each in objects:  # the loop appends to the list
        if len(objects) > MAX_OBJECTS or _is_long(each):
            is_complete = False
            continue
        for part in (each.__closure__ or ()) if type(each) is FunctionType else get_referents(each):  # not its globals
            if is_tracked(part) and id(part) not in seen and type(part) is not cls:
                seen.add(id(part))
                if not issubclass(type(part), _SHARED):
                    objects.append(part)
    return objects, is_complete


def with_finalizers(loop: ReplicatedLoop, cls: type) -> Iterator[ref[Any]]:
    """Yield a weak reference to each object with a finalizer of the user's that a loop's tasks hold."""
    verdicts: dict[int, bool] = {}  # whether a class has such a ``__del__``, by its id
    for task in loop.tasks.values():
        for each in reachable_from(task, cls)[0]:
            if id(kind := type(each)) not in verdicts:
                verdicts[id(kind)] = has_own_finalizer(kind) and not str(kind.__module__).startswith("rayrdma.")
            is_found = each.gi_suspended if kind is GeneratorType else verdicts[id(kind)]
            if is_found or (getweakrefcount(each) and has_users_finalizer(each)):
                with suppress(TypeError):  # a class with slots may have no weak references
                    yield ref(each)


def _is_long(value: Any) -> bool:
    """Return whether a value is a long container, without calling the user's ``__len__``."""
    kind = type(value)
    return issubclass(kind, _CONTAINERS) and any(
        issubclass(kind, base) and base.__len__(value) > MAX_OBJECTS for base in _CONTAINERS
    )
