"""Pickles the members of the user's Enums by name, as `script_classes` does for those of a script.

Python pickles a member by its value, which ``auto()`` gives to another member as soon as a release inserts one. A
caller, a message or a primitive's state may well be from another release than the process that loads it.
"""

from __future__ import annotations

import sys
from contextvars import ContextVar
from enum import Enum, Flag
from functools import lru_cache, reduce
from operator import or_
from typing import Any

from rayrdma.replication.serde.definitions import is_importable
from rayrdma.replication.serde.script_classes import find_member

RUNNING_METHOD: ContextVar[Any] = ContextVar("the context of the running replicated method")
"""The `MethodContext` of the replicated method that this thread is running. Unset outside of such a method."""
FORMAT_WITH_NAMES = 8
"""Release 0.6.0. An earlier command must pickle by value again, because its replay compares the bytes of its result."""


def reduce_module_member(member: Enum) -> Any:
    """Reduce a member of an Enum in one of the user's modules to its name. Return NotImplemented for any other."""
    cls = type(member)
    context = RUNNING_METHOD.get(None)
    if not _is_users(cls) or (context is not None and context.moment.format < FORMAT_WITH_NAMES):
        return NotImplemented
    if member._name_ in cls._member_map_:
        return find_member, (cls, member._name_, member._value_, ())
    if isinstance(member, Flag) and (flags := [*member]) and reduce(or_, flags) == member:
        return reduce, (or_, flags)
    return NotImplemented


@lru_cache(maxsize=1024)
def _is_users(cls: type[Enum]) -> bool:
    package = cls.__module__.partition(".")[0]
    has_own_reducer = getattr(cls.__reduce_ex__, "__qualname__", "") not in ("Enum.__reduce_ex__", "Flag.__reduce_ex__")
    return (
        package != "rayrdma" and package not in sys.stdlib_module_names and not has_own_reducer and is_importable(cls)
    )
