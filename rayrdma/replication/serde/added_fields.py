"""Hides from digests the fields that rayrdma's own classes have gained since a release.

A user's state can hold instances of those classes, for example inside a handle. If a new field changed their digest, a
stored actor would seem to replay differently, and could not be opened.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

from msgspec import Struct

T = TypeVar("T")

ADDED_FIELDS: dict[type, tuple[str, ...]] = {}


def hashed_without(*fields: str) -> Callable[[type[T]], type[T]]:
    """Return a decorator for a dataclass or a `Struct`, whose digest then ignores these fields."""

    def register(kind: type[T]) -> type[T]:
        ADDED_FIELDS[kind] = fields
        return kind

    return register


def without_added_fields(kind: type, reduced: tuple[Any, ...]) -> tuple[Any, ...]:
    """Remove the added fields from what ``__reduce_ex__`` has returned for an instance of a registered class."""
    added = ADDED_FIELDS[kind]
    function, arguments = reduced[:2]
    if issubclass(kind, Struct):
        fields = zip(kind.__struct_fields__, arguments, strict=True)
        return function, tuple(value for name, value in fields if name not in added)
    return function, arguments, {name: value for name, value in reduced[2].items() if name not in added}
