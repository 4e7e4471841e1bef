"""Holds the values of ``@rayrdma.local`` properties outside their instances, where no pickle finds them."""

from __future__ import annotations

import weakref
from typing import Any

_by_instance: dict[int, dict[str, Any]] = {}


def local_values(instance: Any) -> dict[str, Any]:
    """Return an instance's values by name. They are dropped with the instance."""
    key = id(instance)
    if key not in _by_instance:
        weakref.finalize(instance, forget, _by_instance, key)
    return _by_instance.setdefault(key, {})


def forget(table: dict[Any, Any], key: int) -> None:
    """Remove an instance's entry. This function tells the finalizer from a user's, which a call may not leave."""
    table.pop(key, None)


def is_local_value(part: Any) -> bool:
    """Return whether an object is the value of such a property."""
    return any(part is value for values in [*_by_instance.values()] for value in [*values.values()])
