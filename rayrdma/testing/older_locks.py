"""Finding the real locks and conditions that the test's code can reach, and wrapping them until the simulation ends.

All fibers share one real thread. A real lock would block them all, and a real ``RLock`` would exclude none of them.
"""

from __future__ import annotations

import _thread
import contextlib
import sys
import threading
from collections import OrderedDict, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator
from functools import cache, partial
from itertools import compress
from types import CoroutineType, FunctionType, MemberDescriptorType, MethodType, ModuleType, SimpleNamespace
from typing import Any

from rayrdma.model.errors import UsageError
from rayrdma.testing.user_locks import Lock, WrappedLock, WrappedRLock, is_user_module
from rayrdma.testing.world.linker import Linker

MAX_DEPTH = 5
MAX_CONTAINER_ITEMS = 1000
"""A larger dict, list or tuple is taken for data, and is not searched."""
REAL_ARGUMENT = (
    "a caller's argument is a real RLock, which would not exclude the other callers; "
    "create it inside the `with` block, as threading.RLock()"
)
_WRAPPERS: dict[type, Callable[[Any], Lock]] = {_thread.LockType: WrappedLock, _thread.RLock: WrappedRLock}
_LOCK_FACTORIES = threading.Lock, threading.RLock
_SCALARS = frozenset({str, bytes, int, float, bool, type(None)})
_CONTAINERS = frozenset({dict, defaultdict, OrderedDict, list, tuple})
_CONDITION_METHODS = ("acquire", "release", "_release_save", "_acquire_restore")
_Reference = tuple[Any, Callable[[Any], object] | None]
"""A value, and the function that replaces it in its owner, if it can be replaced."""


class OlderLocks:
    """Wraps the locks that the user's modules lead to at once, and those of other objects on request."""

    def __init__(self, linker: Linker) -> None:
        self._linker = linker
        self._wrappers: dict[object, Lock] = {}
        modules = [m for m in list(sys.modules.values()) if type(m) is ModuleType and is_user_module(vars(m))]
        self._search([vars(module) for module in modules], are_globals=True)

    def wrap_for(self, callers: Iterable[Any]) -> None:
        """Wrap the locks that the callers of ``cluster.run`` lead to. Raise UsageError for an ``RLock`` argument."""
        for caller in callers:
            if any(type(argument) is _thread.RLock for argument in _arguments(caller)):
                raise UsageError(REAL_ARGUMENT)
        self._search(callers)

    def _search(self, roots: Iterable[Any], are_globals: bool = False) -> None:
        """Search breadth-first. Each simulation searches every test module, so most values are ruled out in C."""
        level = [*roots]
        seen: dict[int, object] = {}
        may_lead_to_lock = cache(_may_lead_to_lock)
        for depth in range(-1 if are_globals else 0, MAX_DEPTH + 1):
            found: list[Any] = []
            for owner in level:
                if type(owner) is FunctionType and not (owner.__closure__ or owner.__defaults__):
                    continue
                key = object.__hash__(owner)  # as unique as id(), each call of which runs our audit hook
                if key in seen:
                    continue
                seen[key] = owner
                if issubclass(type(owner), threading.Condition):
                    self._wrap_condition(owner)
                elif depth < MAX_DEPTH:
                    found += self._wrap_inside(owner, is_limited=depth >= 0)
            level = [*compress(found, map(may_lead_to_lock, map(type, found)))]

    def _wrap_inside(self, owner: Any, is_limited: bool) -> Collection[Any]:
        """Wrap the locks that a value refers to directly, and return all that it refers to."""
        kind = type(owner)
        if kind is defaultdict and any(owner.default_factory is each for each in _LOCK_FACTORIES):
            self._wrap_factory(owner)
        if kind in _CONTAINERS:
            if is_limited and len(owner) > MAX_CONTAINER_ITEMS:
                return ()
            values = owner.values() if isinstance(owner, dict) else owner
            if kind is tuple or _WRAPPERS.keys().isdisjoint(map(type, values)):
                return values
            references = [*_items(owner)]
        else:
            references = [*_references(owner)]
        for value, replace in references:
            if replace is not None and type(value) in _WRAPPERS:
                replace(self._wrapper(value))
                self._linker.on_unlink(partial(replace, value))
        return [value for value, _ in references]

    def _wrapper(self, real: object) -> Lock:
        return self._wrappers.setdefault(real, _WRAPPERS[type(real)](real))

    def _wrap_factory(self, locks: defaultdict[Any, Any]) -> None:
        factory: Any = locks.default_factory

        def unwrap() -> None:
            reals = {id(wrapper): real for real, wrapper in self._wrappers.items()}
            locks.update({key: reals[id(lock)] for key, lock in locks.items() if id(lock) in reals})
            locks.default_factory = factory

        locks.default_factory = lambda: self._wrapper(factory())
        self._linker.on_unlink(unwrap)

    def _wrap_condition(self, condition: Any) -> None:
        if type(real := vars(condition).get("_lock")) in _WRAPPERS:
            self._linker.patch(condition, "_lock", wrapper := self._wrapper(real))
            for name in vars(condition).keys() & _CONDITION_METHODS:
                self._linker.patch(condition, name, getattr(wrapper, name))


def _may_lead_to_lock(kind: type) -> bool:
    """Return whether the search looks into the instances of a class."""
    is_known = kind in (*_CONTAINERS, partial, MethodType, CoroutineType, FunctionType, SimpleNamespace)
    return is_known or issubclass(kind, type | threading.Condition) or _is_user_class(kind)


def _references(value: Any) -> Iterator[_Reference]:
    """Yield what a function, or a class or instance of the user's refers to. This runs no user code."""
    kind = type(value)
    if kind in (partial, MethodType, CoroutineType):
        yield from ((argument, None) for argument in _arguments(value))
    elif kind is FunctionType:
        if is_user_module(value.__globals__):
            yield from ((argument, None) for argument in _arguments(value))
            for cell in value.__closure__ or ():
                with contextlib.suppress(ValueError):  # the variable is unbound
                    yield cell.cell_contents, partial(setattr, cell, "cell_contents")
    elif issubclass(kind, type):
        if _is_user_class(value):
            for name, item in vars(value).items():
                yield item, partial(type.__setattr__, value, name) if type(item) in _WRAPPERS else None
            yield from ((base, None) for base in value.__bases__)
    elif kind is SimpleNamespace or _is_user_class(kind):
        yield kind, None
        with contextlib.suppress(AttributeError):
            yield from _items(object.__getattribute__(value, "__dict__"))
        for slot in (each for base in kind.__mro__ for each in vars(base).values()):
            if type(slot) is MemberDescriptorType:
                with contextlib.suppress(AttributeError):
                    yield slot.__get__(value), partial(slot.__set__, value)


def _items(container: Any) -> Iterator[_Reference]:
    """Yield the items of a dict or a list."""

    def replace(key: object, value: object) -> None:
        with contextlib.suppress(LookupError):  # the test may have removed or moved the lock since
            current = container.get(key, container) if isinstance(container, dict) else container[key]
            if current is getattr(value, "_real", None) or getattr(current, "_real", None) is value:
                container[key] = value

    items = list(enumerate(container) if type(container) is list else container.items())
    return ((value, partial(replace, key)) for key, value in items if type(value) not in _SCALARS)


def _arguments(function: Any) -> tuple[object, ...]:
    """Return the values that are bound to a callable or a coroutine."""
    if (kind := type(function)) is partial:
        return function.func, *function.args, *function.keywords.values()
    if kind is MethodType:
        return function.__self__, function.__func__
    if kind is CoroutineType and function.cr_frame is not None:
        return (tuple(function.cr_frame.f_locals.values()),)  # coroutines share a thread on a real cluster too
    return function.__defaults__ or () if kind is FunctionType else ()


def _is_user_class(kind: type) -> bool:
    module = sys.modules.get(str(vars(kind).get("__module__")))
    return type(module) is ModuleType and is_user_module(vars(module))
