"""Detects methods that keep state in global variables. Snapshots omit those, so a restarted replica would lose it."""

from __future__ import annotations

from collections import deque
from functools import lru_cache
from inspect import unwrap
from itertools import chain, islice
from operator import is_not
from types import CodeType, FunctionType
from typing import Any, NamedTuple

from rayrdma.replication.serde.refusals import warn_safely
from rayrdma.replication.serde.values import MSGPACK_TYPES, global_names

MAX_COMPARED_ITEMS = 1000
"""How many items of a container are compared. A global may be a large table, and checks are frequent."""
_CONTAINERS = dict, list, set, deque


class GlobalValue(NamedTuple):
    """A global variable, and the identities of its value and first items before a call."""

    namespace: dict[str, Any]
    name: str
    length: int
    parts: list[Any]


@lru_cache(maxsize=4096)
def _names_in(code: CodeType) -> list[str]:
    return [name for name in sorted(global_names(code)) if name[:2] != "__" and "cache" not in name.lower()]


def _globals_of(kind: type) -> list[tuple[dict[str, Any], str]]:
    # Not cached, because cloudpickle gives the methods of a script's class new globals whenever it loads the class.
    members = (getattr(member, "__func__", member) for owner in kind.__mro__[:-1] for member in vars(owner).values())
    functions = (unwrap(member) for member in members if isinstance(member, FunctionType))
    found = {
        (id(function.__globals__), name): (function.__globals__, name)
        for function in functions
        if isinstance(function, FunctionType)
        for name in _names_in(function.__code__)
    }
    return [*found.values()]


def _read(namespace: dict[str, Any], name: str) -> GlobalValue:
    if not isinstance(value := namespace.get(name), _CONTAINERS):
        return GlobalValue(namespace, name, 0, [value if type(value) in MSGPACK_TYPES else None])
    items = chain.from_iterable(value.items()) if isinstance(value, dict) else value
    return GlobalValue(namespace, name, len(value), [value, *islice(items, MAX_COMPARED_ITEMS)])


def read_globals(kind: type) -> list[GlobalValue]:
    """Return the global scalars and containers that a class's methods name. Names that contain "cache" are left out."""
    return [_read(*each) for each in _globals_of(kind)]


def warn_if_globals_changed(kind: type, before: list[GlobalValue]) -> None:
    """Warn about each of these globals that has changed. Released programs rely on them, so this is no error."""
    for namespace, name, length, parts in before:
        now = _read(namespace, name)
        if now.length != length or any(map(is_not, now.parts, parts)):
            warn_safely(
                f"a method of {kind.__name__} changes the global {name}, which is not replicated; keep the value "
                "in self, or put 'cache' in its name if it is a cache"
            )
