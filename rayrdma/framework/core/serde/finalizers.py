"""Keeps Python from calling ``__del__`` on an actor's instances, each of which is only one of its copies.

Python finalizes an object at most once. An instance is *disarmed* by using that up, so its class stays as it is, and
an instance that a unit test creates behaves as usual. The leader calls the finalizers itself when the actor ends.
"""

from __future__ import annotations

import ctypes
import pickle
from _thread import RLock
from collections.abc import Callable
from gc import is_finalized
from typing import Any, TypeVar
from weakref import WeakSet, finalize, getweakrefs, ref

from rayrdma.framework.core.serde.local_values import forget
from rayrdma.framework.core.serde.plain_data import is_of_library
from rayrdma.interrupts import InterruptSafe
from rayrdma.model.source_location import is_library_file

T = TypeVar("T")

FINALIZERS = "__ray_shutdown__", "__del__"
"""The methods that run when an actor ends gracefully, in this order."""
FINALIZER_TIMEOUT_S = 30.0
"""How long those of a stand-alone actor may take together. Ray allows the same."""
DISARMED_CLASSES: WeakSet[type] = WeakSet()
"""The classes with ``__del__`` of the actors that this process has held."""
_lock = InterruptSafe(RLock())


def finalizers_of(cls: type) -> list[str]:
    """Return those of `FINALIZERS` that a class has."""
    return [name for name in FINALIZERS if hasattr(cls, name)]


def is_users_finalizer(finalizer: finalize[Any, Any]) -> bool:
    """Return whether a ``weakref.finalize`` is pending and does more than free what belongs to a library's object."""
    owner, callback, *_ = finalizer.peek() or (None, forget)
    kind: type = type(owner)
    code = getattr(callback, "__code__", None)
    is_users_callback = code is not None and not is_library_file(code.co_filename)
    return callback is not forget and (is_users_callback or not is_of_library(kind))


def has_users_finalizer(part: Any) -> bool:
    """Return whether the user has registered a ``weakref.finalize`` for an object, even without keeping it."""
    callbacks = (getattr(each, "__callback__", None) for each in getweakrefs(part) if type(each) is ref)
    return any(isinstance(each, finalize) and is_users_finalizer(each) for each in callbacks)


def disarm(instance: T) -> T:
    """Make sure that Python never calls ``__del__`` on an actor's instance, or on a copy of it. Return the instance."""
    cls: Any = type(instance)
    if not hasattr(cls, "__del__") or is_finalized(instance):
        return instance
    DISARMED_CLASSES.add(cls)
    with _lock:
        finalizer = cls.__del__
        is_inherited = "__del__" not in vars(cls)
        cls.__del__ = lambda self: self is instance or finalizer(self)
        try:
            ctypes.pythonapi.PyObject_CallFinalizer(ctypes.py_object(instance))
        finally:
            if is_inherited:
                del cls.__del__
            else:
                cls.__del__ = finalizer
    return instance


def create_disarmed(create: Callable[..., T], args: tuple[Any, ...]) -> T:
    """Create a copy of an actor's instance, before it gets its attributes. Stored pickles name this function."""
    return disarm(create(*args))


def reduce_disarmed(reducer: Callable[[Any], Any] | None, instance: Any) -> Any:
    """Pickle an instance as ``reducer`` or its class would, but so that its copies are disarmed."""
    reduced = NotImplemented if reducer is None else reducer(instance)
    if reduced is NotImplemented:
        reduced = instance.__reduce_ex__(pickle.HIGHEST_PROTOCOL)
    return create_disarmed, reduced[:2], *reduced[2:]
