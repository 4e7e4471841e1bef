"""Finds the pending references of a call in an actor's state, so that its answer can be moved into them."""

from __future__ import annotations

import gc
from collections.abc import Iterator, Sequence
from functools import lru_cache
from types import FrameType, FunctionType
from typing import Any

from rayrdma.framework.core.serde.linked import inner_parts
from rayrdma.framework.core.serde.references import Reference

_STATE_MODULES = tuple(
    f"rayrdma.framework.{name}"
    for name in (
        "core.serde",
        "earlier",
        *(f"core.coroutines.{each}" for each in ("event_loop", "frames", "call_table")),
    )
)
"""The parts of rayrdma whose objects can hold a user's values."""


class ReferenceTable:
    """The pending references in one copy of a state.

    Loading a state registers nothing, because most copies are only inspected. The first answer searches it instead.
    """

    def __init__(self) -> None:
        self._by_name: dict[str, list[Reference]] = {}
        self._has_searched = False

    def add(self, name: str, references: Sequence[Reference]) -> None:
        """Register the references of a new call."""
        self._by_name[name] = [*references]

    def search(self, roots: list[Any]) -> None:
        """Register the references that were loaded, unless that is done. ``roots`` lead to all that the actor holds."""
        if not self._has_searched:
            self._has_searched = True
            self._by_name = pending_references(roots) | self._by_name

    def take(self, name: str, roots: list[Any]) -> list[Reference]:
        """Remove and return the references of a call."""
        if name not in self._by_name:
            self.search(roots)
        return self._by_name.pop(name, [])

    def has_fewer(self, count: int) -> bool:
        """Return whether the references of fewer calls than this are registered."""
        return len(self._by_name) < count


def pending_references(roots: list[Any]) -> dict[str, list[Reference]]:
    """Return the pending references that some objects lead to, by name, in the order of their call's results."""
    references: dict[str, list[Reference]] = {}
    for reference in find_references(roots):
        if not reference.answer:
            references.setdefault(reference.name, []).append(reference)
    return {name: sorted(group, key=lambda each: each.index) for name, group in references.items()}


def find_references(roots: list[Any]) -> Iterator[Reference]:
    """Yield all references that some objects lead to."""
    seen = {id(roots)}
    found: list[Any] = [roots]
    for part in found:  # the loop appends to the list
        if issubclass(type(part), Reference):
            yield part
        functions = (each for each in gc.get_referents(part) if type(each) is FunctionType)
        captured = (inner for each in functions for inner in (each.__closure__, each.__defaults__, each.__kwdefaults__))
        for inner in (*inner_parts(part), *captured):
            kind: type = type(inner)
            if id(inner) not in seen and not _leads_outside(kind):
                seen.add(id(inner))
                found.append(inner)


@lru_cache(maxsize=1024)
def _leads_outside(kind: type) -> bool:
    """Return whether an object belongs to the runtime, which leads to the references in other copies."""
    module = str(kind.__module__)
    if module.startswith("rayrdma."):
        return not (module.startswith(_STATE_MODULES) or issubclass(kind, Reference))
    return kind is FrameType  # a traceback leads to the runtime's variables
