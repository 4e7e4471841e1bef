"""Hides from digests the fields that rayrdma's own classes have gained since a release.

A user's state can hold instances of those classes, for example inside a handle. If a new field changed their digest, a
stored actor would seem to replay differently, and could not be opened.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, TypeVar

from msgspec import Struct

T = TypeVar("T")

ADDED_FIELDS: dict[type, tuple[str, ...]] = {}
EARLIER_FORMS: dict[type, Callable[[Any], Any]] = {}
"""For a class whose fields have changed their values, a function that returns an instance as release 0.5.0 had it."""

_USES_EARLIER_FORMS = ContextVar("whether digests apply EARLIER_FORMS", default=False)


@contextmanager
def earlier_forms() -> Iterator[None]:
    """Compute the digests that releases up to 0.5.0 have stored, in the ``with`` block."""
    token = _USES_EARLIER_FORMS.set(True)
    try:
        yield
    finally:
        _USES_EARLIER_FORMS.reset(token)


def form_to_hash(part: Any) -> Any:
    """Return what is hashed for an instance of a class in `EARLIER_FORMS`."""
    return EARLIER_FORMS[type(part)](part) if _USES_EARLIER_FORMS.get() else part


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
