"""Names the parts of a value as a user would write them, such as ``Trainer.losses[3]``."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from types import MemberDescriptorType
from typing import Any

MAX_SEARCHED_PARTS, MAX_PARTS_PER_CONTAINER = 10_000, 1_000
"""The maximum number of nested values among which `path_to` looks for a part: in all, and in one container."""


def named_parts(name: str, value: Any) -> Iterator[tuple[str, Any]]:
    """Yield each item and attribute of a value, with a path such as ``name['key']`` or ``name.attribute``."""
    if isinstance(value, dict):
        yield from ((f"{name}[{key!r}]", part) for key, part in value.items())
    if isinstance(value, list | tuple):
        yield from ((f"{name}[{index}]", part) for index, part in enumerate(value))
    yield from ((f"{name}.{attribute}", part) for attribute, part in attributes_of(value).items())


def attributes_of(value: Any) -> dict[str, Any]:
    """Return an instance's slots and ``__dict__``. This bypasses its ``__getattr__``, which may raise anything."""
    attributes = {}
    for cls in type(value).__mro__:
        for name, slot in vars(cls).items() if "__slots__" in vars(cls) else ():
            if type(slot) is MemberDescriptorType:
                with suppress(AttributeError, TypeError):  # the slot is empty, or belongs to another class
                    attributes[name] = slot.__get__(value)
    with suppress(Exception):
        attributes.update(object.__getattribute__(value, "__dict__"))
    return attributes


def path_to(part: Any, value: Any) -> str:
    """Return the shortest path from a value to one of its parts; empty if the search does not reach the part."""
    found, seen = [(type(value).__name__, value)], {id(value)}
    # Breadth-first: the loop appends to the list that the generator reads.
    candidates = (each for path, inner in found for each in islice(named_parts(path, inner), MAX_PARTS_PER_CONTAINER))
    for path, candidate in islice(candidates, MAX_SEARCHED_PARTS):
        if candidate is part:
            return path
        if id(candidate) not in seen:
            seen.add(id(candidate))
            found.append((path, candidate))
    return ""
