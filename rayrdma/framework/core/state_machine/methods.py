"""Rules for which methods of a user's class can be replicated, and which of them are read-only."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator
from functools import lru_cache
from itertools import compress
from types import CodeType
from typing import Any

from rayrdma.framework.core.consensus.interface import CLASS_VERSION, REFUSE
from rayrdma.model.errors import RayrdmaError

READ_ONLY_MARKER = "_rayrdma_reads"
"""The attribute that ``@rayrdma.read`` sets on a read-only method. Stored classes have it, so it must never change."""
BY_STATE_MARKER = "_rayrdma_by_state"
"""The attribute that ``@rayrdma.by_state`` sets on a method. Stored classes have it, so it must never change."""
SUSPENDING_FUNCTION_TESTS = (inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction)
"""Predicates that detect functions that can suspend. Only an event loop can run an async one, and none a generator."""
_STARTS_TASKS, _RUNS_OWN_LOOP = (
    {"create_task", "ensure_future"},
    {"run_until_complete", "run_forever", "new_event_loop"},
)
CALLABLE_SPECIAL_METHODS = frozenset(
    {"__call__", "__len__", "__contains__", "__getitem__", "__setitem__", "__delitem__"}
)
"""The special methods that a handle offers. Pickle, copy and debuggers look others up on the handle itself."""
RAY_METHODS: dict[str, Callable[..., Any]] = {
    "__ray_ready__": lambda self: True,
    "__ray_call__": lambda self, fn, /, *args, **kwargs: fn(self, *args, **kwargs),
}
"""The methods that Ray adds to every actor. They are commands, so stored logs have their names."""


class NoLongerReadOnly(RayrdmaError, RuntimeError):
    """A method was called as a read, but an upgrade has made it a command. It was not executed. Exit code 65."""

    exit_code = 65

    def __init__(self, method: str) -> None:
        super().__init__(f"{method} is no longer read-only after an upgrade; get a new handle with rayrdma.get_actor()")


def is_command(member: Any) -> bool:
    """Return whether a class attribute is a method that cannot suspend: it is neither async nor a generator."""
    return inspect.isroutine(member) and not any(suspends(member) for suspends in SUSPENDING_FUNCTION_TESTS)


@lru_cache(maxsize=4096)
def uses_event_loop(cls: type) -> bool:
    """Return whether a class has a public async method, or private ones that its other methods start as tasks.

    Released versions accepted private async methods, which the others could only run on a loop of their own.
    """
    names = _async_names(cls)
    if any(not name.startswith("_") or name == "__call__" for name in names):
        return True
    return bool(names and (used := _names_in_commands(cls)) & _STARTS_TASKS and not used & _RUNS_OWN_LOOP)


@lru_cache(maxsize=4096)
def offers_async_methods(cls: type) -> bool:
    """Return whether handles can call a class's async methods, so that its actor needs an event loop.

    A private one that no ordinary method names, even indirectly, exists for callers. Without `uses_event_loop`,
    ordinary methods run outside the loop unless it has tasks.
    """
    if not (unused := _async_names(cls)) or uses_event_loop(cls):
        return bool(unused)
    functions = [(name, inspect.unwrap(each)) for base in cls.__mro__ for name, each in _routines(base)]
    named = _names_in_commands(cls)
    while reached := unused & named:
        unused -= reached
        codes = (each.__code__ for name, each in functions if name in reached and inspect.isfunction(each))
        named = set().union(*map(_names_in, codes))
    return bool(unused)


def _async_names(cls: type) -> set[str]:
    return {name for base in cls.__mro__ for name, _ in _routines(base) if async_method(cls, name) is not None}


def _names_in_commands(cls: type) -> set[str]:
    functions = [inspect.unwrap(each) for base in cls.__mro__ for _, each in _routines(base) if is_command(each)]
    return set().union(*(_names_in(each.__code__) for each in functions if inspect.isfunction(each)))


@lru_cache(maxsize=4096)
def async_method(cls: type, method: str) -> Any:
    """Return an async method of a class, unbound, or None if the class has no such method that a handle can call."""
    member = inspect.getattr_static(cls, method, None) if is_callable_name(method) else None
    return member if inspect.iscoroutinefunction(getattr(member, "__func__", member)) else None


def function_of(member: Any) -> Any:
    """Return the getter of a property, and any other class attribute itself."""
    return member.fget if isinstance(member, property) else member


def is_callable_name(name: str) -> bool:
    """Return whether a method of this name can be called through a handle."""
    return not (name.startswith("__") and name.endswith("__")) or name in CALLABLE_SPECIAL_METHODS


def is_marked_read_only(cls: type, method: str) -> bool:
    """Return whether a method or property of a class has ``@rayrdma.read``."""
    return bool(getattr(function_of(inspect.getattr_static(cls, method, None)), READ_ONLY_MARKER, False))


@lru_cache(maxsize=4096)
def find_method(cls: type, method: str) -> Any:
    """Return a method of a class, or a property's getter, unbound. Raise AttributeError if it cannot be replicated."""
    if method in RAY_METHODS:
        return RAY_METHODS[method]
    if async_method(cls, method) is not None and offers_async_methods(cls) and not uses_event_loop(cls):
        raise AttributeError(f"{cls.__name__}.{method} is async, so create its actor without pool= and atomic=True")
    if not (is_callable_name(method) and is_command(function_of(getattr(cls, method, None)))):
        available = [name for name in dir(cls) if not name.startswith("_") and is_command(getattr(cls, name, None))]
        raise AttributeError(
            f"{cls.__name__} has no method {method!r} that can be replicated; it has "
            f"{', '.join(available) or 'none'} (a method must be neither async nor a generator)"
        )
    return function_of(inspect.getattr_static(cls, method))


@lru_cache(maxsize=4096)
def by_state_methods(cls: type) -> frozenset[str]:
    """Return the names of a class's methods that have ``@rayrdma.by_state``, or whose code names one that has."""
    members = [(name, each, inspect.unwrap(each)) for base in cls.__mro__ for name, each in _routines(base)]
    is_marked = [hasattr(each, BY_STATE_MARKER) or hasattr(inner, BY_STATE_MARKER) for _, each, inner in members]
    if not any(is_marked):
        return frozenset()
    named = [_names_in(inner.__code__) if inspect.isfunction(inner) else set() for _, _, inner in members]
    names: set[str] = set()
    while names != (names := {member[0] for member in compress(members, is_marked)}):  # also those of base classes
        is_marked = [marked or not names.isdisjoint(used) for marked, used in zip(is_marked, named, strict=True)]
    resolved = {member[0]: marked for member, marked in reversed([*zip(members, is_marked, strict=True)])}
    return frozenset(compress(resolved, resolved.values()))


def _routines(cls: type) -> Iterator[tuple[str, Any]]:
    return ((name, each) for name, member in vars(cls).items() if inspect.isroutine(each := function_of(member)))


def _names_in(code: CodeType) -> set[str]:
    return {*code.co_names}.union(*(_names_in(inner) for inner in code.co_consts if isinstance(inner, CodeType)))


def check_read_only(value: Any, method: str) -> None:
    """Raise `NoLongerReadOnly` unless a method of ``value`` is read-only.

    A handle from before an upgrade may still call the method as a read, which would change the state outside the log.
    """
    if method not in (CLASS_VERSION, REFUSE) and not is_marked_read_only(type(value), method):
        raise NoLongerReadOnly(method)
