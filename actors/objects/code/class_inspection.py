"""Finds the methods and properties of a user's class that handles offer, and rejects what cannot be replicated."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from functools import lru_cache
from typing import Any, TypeAlias

from rayrdma.model.errors import UsageError
from rayrdma.replication.state_machine.methods import function_of, is_callable_name, is_command, is_marked_read_only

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
        UsageError: a public method is async, or has an option of ``@ray.method`` that cannot be honoured.
    """
    for name, member in _members(cls):
        function = getattr(member, "__func__", member) if inspect.isroutine(member) else None
        if not name.startswith("_") and inspect.iscoroutinefunction(function):
            raise UsageError(
                f"{cls.__name__}.{name} is an async method and cannot be replicated. "
                "Define it with def instead of async def."
            )
        check_method_options(
            f"{cls.__name__}.{name}",
            getattr(function, "__ray_num_returns__", None) if is_command(member) else None,
            getattr(function, "__ray_retry_exceptions__", None),
        )
    return {name: is_marked_read_only(cls, name) for name, member in _members(cls) if is_command(function_of(member))}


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
