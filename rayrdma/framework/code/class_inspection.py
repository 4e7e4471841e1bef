"""Finds the methods and properties of a user's class that handles offer, and rejects what cannot be replicated."""

from __future__ import annotations

import inspect
from collections.abc import Iterator, Mapping
from functools import lru_cache
from math import inf
from typing import Any, TypeAlias

from rayrdma.framework.core.coroutines.call_table import MAX_SUSPENDED_CALLS
from rayrdma.framework.core.serde.awaitables import PRIMITIVE_TYPES
from rayrdma.framework.core.serde.definitions import used_globals
from rayrdma.framework.core.state_machine.methods import (
    async_method,
    function_of,
    is_callable_name,
    is_command,
    is_marked_read_only,
    offers_async_methods,
    uses_event_loop,
)
from rayrdma.model.errors import UsageError

Returns: TypeAlias = tuple[tuple[str, int], ...]
"""The members that do not return one ObjectRef, each with its ``num_returns``, `PROPERTY` or `GENERATOR`."""
PROPERTY, GENERATOR = -1, -2
"""The values in `Returns` for a member that a handle evaluates, and for one that it refuses. They are stored."""


def _members(cls: type) -> Iterator[tuple[str, Any]]:
    return ((name, member) for name, member in inspect.getmembers_static(cls) if is_callable_name(name))


@lru_cache(maxsize=256)
def methods_of(cls: type) -> dict[str, bool]:
    """Map the name of each method and property of a class to whether it is marked ``@rayrdma.read``.

    Raises:
        UsageError: an async method is read-only, a method has an option of ``@ray.method`` that cannot be honoured, or
            a class attribute or a global is one of asyncio's locks or queues.
    """
    waiting = async_methods_of(cls)
    for name, member in _members(cls):
        function = getattr(member, "__func__", member) if inspect.isroutine(member) else None
        if name in waiting and is_marked_read_only(cls, name):
            raise UsageError(f"{cls.__name__}.{name} is async, and a read cannot wait. Remove @rayrdma.read from it.")
        if waiting and isinstance(member, PRIMITIVE_TYPES):
            raise UsageError(f"{cls.__name__}.{name} is a class attribute, and is not replicated. Set it in __init__.")
        for used, value in used_globals(function).items() if waiting and inspect.isfunction(function) else ():
            if isinstance(value, PRIMITIVE_TYPES):
                raise UsageError(
                    f"{cls.__name__}.{name} uses the global {used}, which is not replicated. Keep it in self."
                )
        check_method_options(
            f"{cls.__name__}.{name}",
            getattr(function, "__ray_num_returns__", None) if is_command(member) or name in waiting else None,
            getattr(function, "__ray_retry_exceptions__", None),
        )
    callable_names = (name for name, member in _members(cls) if name in waiting or is_command(function_of(member)))
    return {name: is_marked_read_only(cls, name) for name in callable_names}


def async_methods_of(cls: type) -> tuple[str, ...]:
    """Return the names of the async methods that a class's handles offer."""
    return tuple(name for name, _ in _members(cls) if async_method(cls, name)) if offers_async_methods(cls) else ()


def check_supports_event_loop(cls: type, is_pooled: bool, is_atomic: bool) -> None:
    """Raise UsageError if a class has async methods, and its actor is pooled or atomic."""
    if uses_event_loop(cls) and is_pooled:
        raise UsageError(f"{cls.__name__} has async methods, which a pool cannot run. Create the actor without pool=.")
    if uses_event_loop(cls) and is_atomic:
        raise UsageError(
            f"{cls.__name__} has async methods, whose calls overlap and so cannot be rolled back one by one. "
            "Create the actor without atomic=True."
        )


def concurrency_limits(cls: type, limits: Mapping[str, int]) -> dict[str, int]:
    """Return those of Ray's limits on concurrent calls, by concurrency group, that a class's async methods can reach.

    Raises:
        UsageError: a limit of 1 would have to keep an ordinary write from running while an async one waits.
    """
    waiting = async_methods_of(cls)
    # A read changes nothing, so it cannot disturb the call that holds the only place.
    writes = [name for name, is_read in methods_of(cls).items() if name in waiting or not is_read]
    groups = {name: getattr(getattr(cls, name), "__ray_concurrency_group__", "") for name in writes}
    limited = {
        groups[name]: limits[groups[name]] for name in waiting if limits.get(groups[name], inf) < MAX_SUSPENDED_CALLS
    }
    for name, group in groups.items():
        if limited.get(group) == 1 and name not in waiting and not name.startswith("_"):
            raise UsageError(
                f"a concurrency of 1 cannot hold back {cls.__name__}.{name} while an async method waits. "
                "Define it with async def, or mark it @rayrdma.read if it changes nothing."
            )
    return limited


def check_method_options(method: str, num_returns: object, retry_exceptions: object) -> None:
    """Raise UsageError if these options of a Ray method cannot be honoured."""
    if num_returns is not None and not (type(num_returns) is int and num_returns >= 0):
        raise UsageError(f"{method} cannot have num_returns={num_returns!r}. Pass a number, or return a list.")
    if retry_exceptions:
        raise UsageError(
            f"{method} cannot have retry_exceptions=, because each call is executed once. Retry in the caller instead."
        )


def returns_of(cls: type) -> Returns:
    """Return the members of a class that handles must treat specially."""
    return tuple((name, returns) for name, member in _members(cls) if (returns := _returns(member)) != 1)


def _returns(member: Any) -> int:
    if isinstance(member, property):
        return PROPERTY if is_command(member.fget) else 1
    if not inspect.isroutine(member):
        return 1
    if inspect.isgeneratorfunction(member) or inspect.isasyncgenfunction(member):
        return GENERATOR
    count = getattr(getattr(member, "__func__", member), "__ray_num_returns__", None)
    return count if type(count) is int else 1
