"""Finds the sets in a value, without running any of its code. Callers wait for this search, so its loop is in C."""

from __future__ import annotations

from types import FunctionType, MethodType, ModuleType
from typing import Any

from rayrdma.framework.core.serde.awaitables import LOOP_TYPES
from rayrdma.framework.core.serde.set_kernel import open_level

MAX_SEARCHED_PARTS = 200_000
"""How many containers and instances are opened. The search is breadth-first, and opens only whole levels."""
FIELDS_SET = "__pydantic_fields_set__"
_SHARED_TYPES = type, ModuleType, FunctionType, MethodType, *LOOP_TYPES


def sets_in(value: Any) -> list[set[Any]]:
    """Return a value's sets that have several elements."""
    return [each for each in _search(value, skipped="") if len(each) > 1]


def has_own_set(value: Any) -> bool:
    """Return whether a value has a set of several elements, besides those that pydantic gives each model."""
    return max(map(len, _search(value, skipped=FIELDS_SET)), default=0) > 1


class _Rules(dict[type, str | None]):
    """The ``rules`` of `open_level`, which skip one slot in every class that has it."""

    def __init__(self, skipped: str) -> None:
        self._skipped = skipped

    def __missing__(self, cls: type) -> str | None:
        self[cls] = None if issubclass(cls, _SHARED_TYPES) else self.skipped_in(cls)
        return self[cls]

    def skipped_in(self, cls: type) -> str:
        """Return the slot's name if a class has it, or else an empty string."""
        return self._skipped if any(self._skipped in vars(base) for base in cls.__mro__) else ""


def _search(value: Any, skipped: str) -> list[set[Any]]:
    rules = _Rules(skipped)
    rules[type(value)] = rules.skipped_in(type(value))  # an actor may derive from one of the shared types
    seen = {id(value)}
    sets: list[set[Any]] = []
    level = [value]
    room = MAX_SEARCHED_PARTS
    while 0 < len(level) < room:
        room -= len(level)
        level = open_level(level, rules, seen, sets, room)
    return sets
