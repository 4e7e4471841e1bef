"""Selects the reducers for the parts of a state that pickle rejects or does not copy faithfully, and reduces locks."""

from __future__ import annotations

import dis
import sys
import threading
from _thread import RLock, allocate_lock
from collections import Counter, defaultdict
from collections.abc import Callable
from functools import cache
from io import TextIOWrapper
from types import FunctionType
from typing import Any

from rayrdma.framework.core.coroutines.event_loop.origins import name_of
from rayrdma.framework.core.serde.awaitables import awaitable_reducer, new_future
from rayrdma.framework.core.serde.pandas_objects import is_pandas, pandas_content
from rayrdma.framework.core.serde.python_versions import as_in_oldest_python
from rayrdma.framework.core.serde.references import ray_reducer
from rayrdma.framework.core.serde.refusals import CannotKeep, LosesDetail
from rayrdma.framework.core.serde.registered import reduce_unpicklable
from rayrdma.framework.core.serde.tensors import new_tensor, storage_content, tensor_content, torch_reducer
from rayrdma.framework.earlier.early_pickles import imitates_release

LOCK_TYPES: dict[type, bool] = {type(allocate_lock()): False, RLock: True}
"""Whether each kind of lock is reentrant. The simulation adds its own kinds."""
# A simulation substitutes a global that is one of these, but not the items of a tuple.
_THREADING_TYPES, _LOCK_FACTORIES = (threading.Condition, threading.Thread), (allocate_lock, RLock)
_PICKLE_METHODS = "__getstate__", "__reduce__", "__reduce_ex__"

Reducer = Callable[[Any], Any]


@cache
def reducer_for(kind: type) -> Reducer | None:
    """Return the function that replaces ``__reduce__`` for this type, or None if it needs no replacement.

    The function may return NotImplemented, or raise `CannotKeep`.
    """
    condition, thread = _THREADING_TYPES
    if kind in LOCK_TYPES:
        return _reduce_lock
    if kind is TextIOWrapper:
        return _refuse_text_file
    if kind is condition:
        return _reduce_condition
    if issubclass(kind, thread) and all(getattr(kind, name) is getattr(thread, name) for name in _PICKLE_METHODS):
        return _refuse_thread
    return awaitable_reducer(kind) or torch_reducer(kind) or ray_reducer(kind)


def reduce_if_needed(part: Any) -> Any:
    """Reduce a part with the user's serializer, or return NotImplemented if a state can hold it without."""
    return reduce_unpicklable(part, lambda kind: reducer_for(kind) not in (None, _refuse_text_file, _refuse_thread))


def new_lock(is_reentrant: bool) -> Any:
    """Return a lock that nobody holds. Stored pickles refer to this function by name."""
    return _LOCK_FACTORIES[is_reentrant]()


def _reduce_lock(lock: Any) -> Any:
    is_reentrant = LOCK_TYPES[type(lock)]
    if (is_reentrant and lock._is_owned()) or not lock.acquire(blocking=False):
        raise CannotKeep("it is a lock that is held", "release it before the method returns")
    lock.release()
    return new_lock, (is_reentrant,)


def _reduce_condition(condition: Any) -> Any:
    if condition._waiters:
        raise CannotKeep("a thread waits for it", "give the actor a Condition of its own")
    return type(condition), (condition._lock,)


def _refuse_text_file(file: Any) -> Any:
    """Report a file that cloudpickle would replace by a ``StringIO``. It rejects other files itself."""
    if file not in (sys.stdout, sys.stderr) and not file.closed and file.readable():
        raise LosesDetail(
            "it is an open file, and its copies hold only the text that it has now",
            "store its path and position, and open it in a @rayrdma.step",
        )
    return NotImplemented


def _refuse_thread(thread: Any) -> Any:
    raise CannotKeep("it is a thread", "schedule background work with rayrdma.send(self.method, every=seconds)")


def drops_attributes(kind: type) -> bool:
    """Return whether a class inherits a ``__reduce__`` that omits the attributes of an instance."""
    if (metrics := sys.modules.get("ray.util.metrics")) and issubclass(kind, metrics.Metric):
        return bool(kind.__reduce__.__module__ == metrics.__name__)
    return issubclass(kind, dict) and any(
        kind is not base and all(getattr(kind, name) is getattr(base, name) for name in _PICKLE_METHODS)
        for base in (Counter, defaultdict)
    )


def reduce_with_attributes(part: Any) -> Any:
    """Reduce an instance of a class for which `drops_attributes` is true."""
    reduced, state = part.__reduce__(), part.__getstate__()
    if not isinstance(part, dict):  # a metric of Ray, whose constructor creates its compiled part
        state = {name: value for name, value in state.items() if type(value).__module__ != "ray._raylet"}
    return *reduced[:2], state, *reduced[3:]


def reduce_renamed_method(method: Any) -> Any:
    """Reduce a bound method that pickle would not find by its ``__name__``, such as a private one."""
    is_found = hasattr(type(method.__self__), getattr(method, "__name__", "__class__"))
    return NotImplemented if is_found or (name := name_of(method)) is None else (getattr, (method.__self__, name))


def rebound_variables(function: FunctionType) -> set[str]:
    """Return the closure variables to which a function assigns."""
    return {step.argval for step in dis.get_instructions(function) if step.opname in ("STORE_DEREF", "DELETE_DEREF")}


def kept_content(part: Any) -> list[Any] | None:
    """Return what a digest covers of a lock or a part from asyncio, PyTorch, pandas or Ray; None for other parts."""
    kind: type = type(part)
    if (reduce := reducer_for(kind)) is None:
        if is_pandas(kind):
            return pandas_content(part)
        if kind.__module__ == "ray.data.dataset":
            return _dataset_content(part)
        return storage_content(part) if kind.__module__ == "torch.storage" else None
    try:
        reduced = reduce(part)
    except LosesDetail:
        return None
    if reduced is NotImplemented:
        return None
    if reduce is ray_reducer(kind):  # the pickles of equal values differ between processes
        return [*reduced[1][0]]
    if reduced[0] is new_future:  # a task's number depends on the version of asyncio
        return [*reduced[2][:4]]
    if reduced[0] is new_tensor:
        return tensor_content(part, reduced)
    reduced = as_in_oldest_python(part, reduced)
    return [*reduced[1], *reduced[2:3]]


def _dataset_content(part: Any) -> list[Any] | None:
    """Return what a digest covers of a Ray ``Dataset``. Each copy draws a new id, which is in its statistics too."""
    if not isinstance(part, sys.modules["ray.data.dataset"].Dataset) or imitates_release():
        return None
    return [value for name, value in part.__getstate__().items() if name not in ("uuid", "in_stats")]
