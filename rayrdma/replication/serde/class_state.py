"""What belongs to a class, and looks like the state of its objects: no replica that begins anew would have it."""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from copy import deepcopy
from typing import Any
from warnings import warn

from rayrdma.model.errors import UsageError
from rayrdma.replication.serde.digest import digest
from rayrdma.replication.serde.values import PLAIN

HOLDS = (*PLAIN, dict, list, set, deque, bytearray)
"""Types of attributes of a class that may be meant as state."""


def of_class(kind: type) -> list[tuple[type, str, Any]]:
    """Attributes of the class that a method could take for those of its object, and what they hold now."""
    found, members = [], ((owner, *its) for owner in kind.__mro__ for its in vars(owner).items())
    for owner, name, value in members:
        if name[:2] != "__" and isinstance(value, HOLDS) and "cache" not in name.lower():
            with suppress(Exception):  # what can not be copied, as a lock, holds no state
                found.append((owner, name, deepcopy(value)))
    return found


def expect_same(shared: list[tuple[type, str, Any]]) -> None:
    """See that a method has left them alone: no replica that begins anew would have what it did.

    Those with an underscore may be caches, which do no harm.
    """
    for owner, name, value in shared:
        now = getattr(owner, name)
        if now is not value and digest(now) != digest(value):
            setattr(owner, name, value)
            why = f"{owner.__name__}.{name} belongs to the class, and is not kept; make it in __init__"
            if not name.startswith("_"):
                raise UsageError(why)
            with suppress(UserWarning):  # which is an error where somebody wants that, but never a replica's
                warn(f"{why}, or if it is a cache, say so in its name", stacklevel=2)
