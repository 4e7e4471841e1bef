"""Finds the methods of a user's class that handles offer, and rejects members that cannot be replicated."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from functools import lru_cache
from typing import Any

from rayrdma.model.errors import UsageError
from rayrdma.replication.state_machine.methods import READ_ONLY_MARKER, is_command

RESERVED_NAMES = frozenset({"join", "status", "stop"})
"""The public methods of an actor's `Handle`, which would hide members of the same name in a user's class.

Handles also have ``upgrade``. It is not reserved, because users' classes could define it before handles did. If a class
has its own ``upgrade``, its handles call that one.
"""


@lru_cache(maxsize=256)
def methods_of(cls: type) -> dict[str, bool]:
    """Map the name of each public method of a class to whether the method is marked ``@rayrdma.read``.

    Raises:
        UsageError: a public member cannot be replicated, or has one of the `RESERVED_NAMES`.
    """
    return dict(_public_methods(cls))


def _public_methods(cls: type) -> Iterator[tuple[str, bool]]:
    for name, member in inspect.getmembers_static(cls):
        if name.startswith("_") or isinstance(member, type):
            continue
        if isinstance(member, property) or (callable(member) and not is_command(member)):
            what, fix = _diagnose(name, member)
            raise UsageError(f"{cls.__name__}.{name} is {what} and cannot be replicated. {fix}.")
        if name in RESERVED_NAMES:
            raise UsageError(f"{cls.__name__}.{name} clashes with the {name}() method of every handle. Rename it.")
        if callable(member):
            yield name, getattr(member, READ_ONLY_MARKER, False)


def _diagnose(name: str, member: Any) -> tuple[str, str]:
    """Return a description of a member that cannot be replicated, and the fix to suggest."""
    if isinstance(member, property):
        return "a property", "Replace @property with @rayrdma.read, and call it as a method"
    if inspect.isasyncgenfunction(member):
        return "an async generator", "Define it with def, and return a list"
    if inspect.iscoroutinefunction(member):
        return "an async method", "Define it with def instead of async def"
    if inspect.isgeneratorfunction(member):
        return "a generator", "Return a list instead of using yield"
    return f"a callable {type(member).__name__} object", f"Rename it to _{name}"
