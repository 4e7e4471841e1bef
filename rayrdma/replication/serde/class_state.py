"""Detects methods that keep state in class attributes. Snapshots omit those, so a restarted replica would lose it."""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from copy import deepcopy
from typing import Any

from rayrdma.model.errors import UsageError
from rayrdma.replication.serde.digest import digest
from rayrdma.replication.serde.refusals import warn_safely
from rayrdma.replication.serde.values import MSGPACK_TYPES

STATE_LIKE_TYPES = (*MSGPACK_TYPES, dict, list, set, deque, bytearray)
"""The types of class attributes that a user might mistake for instance state."""


def copy_class_attributes(kind: type) -> list[tuple[type, str, Any]]:
    """Return the owning class, the name and a deep copy of each class attribute that might be used as state.

    Inherited attributes are included. Names that start with two underscores or contain "cache" are not.
    """
    copies, members = [], ((owner, *item) for owner in kind.__mro__ for item in vars(owner).items())
    for owner, name, value in members:
        if name[:2] != "__" and isinstance(value, STATE_LIKE_TYPES) and "cache" not in name.lower():
            with suppress(Exception):  # a value that cannot be copied, such as a lock, is not state
                copies.append((owner, name, deepcopy(value)))
    return copies


def check_class_attributes_unchanged(shared: list[tuple[type, str, Any]], resets: bool) -> None:
    """Raise UsageError if a method has changed one of the class attributes that `copy_class_attributes` copied.

    With ``resets``, the changed attribute is reset to its copy. An attribute whose name starts with an underscore may
    be a harmless cache, so changing it causes a warning instead of an error.
    """
    for owner, name, value in shared:
        current = getattr(owner, name)
        if current is not value and digest(current) != digest(value):
            if resets:
                setattr(owner, name, value)
            message = f"{owner.__name__}.{name} is a class attribute, which is not replicated; set it in __init__"
            if not name.startswith("_"):
                raise UsageError(message)
            warn_safely(f"{message}, or put 'cache' in its name if it is a cache")
