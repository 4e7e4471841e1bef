"""Checks that a pickled state loads. One that does not would stop every follower and every restore.

Loading costs as much as pickling. It is skipped if it cannot depend on the values: every class in the state has loaded
before, and none runs code of its own for that.
"""

from __future__ import annotations

import copyreg
from collections.abc import Callable
from enum import Enum
from types import MethodType
from typing import Any
from weakref import WeakSet

from rayrdma.framework.core.serde.digest import PICKLE_HOOKS
from rayrdma.framework.core.serde.registered import has_serializer
from rayrdma.framework.core.serde.state import PICKLED_TYPES
from rayrdma.framework.core.serde.values import check_loads, refusing_losses
from rayrdma.process_state import per_process

_LOADING_HOOKS = PICKLE_HOOKS | {
    *("__new__", "__setstate__", "__getattr__", "__getattribute__", "__setattr__", "__hash__"),
    *("__setitem__", "append", "extend"),
}
_DATA_MODULES = "builtins", "abc", "collections", "datetime", "decimal", "enum", "pathlib", "types", "typing", "uuid"
"""The modules whose own hooks load whatever they have written."""
_plain_types: WeakSet[type] = per_process(WeakSet)


def checked_pickle(value: Any, dump: Callable[[], bytes], load: Callable[[bytes], object]) -> bytes:
    """Return what ``dump`` makes of an instance. If that does not load, raise a UsageError that names the attribute."""
    types: set[type] = set()
    token = PICKLED_TYPES.set(types)
    try:
        with refusing_losses(value):
            state = dump()
    finally:
        PICKLED_TYPES.reset(token)
    unproven = [kind for kind in types if kind not in _plain_types or has_serializer(kind)]
    if unproven:
        check_loads(value, state, load)
        _plain_types.update(filter(_is_plain, unproven))
    return state


def _is_plain(kind: type) -> bool:
    # An exception is loaded by its constructor, and a bound method by its name.
    if issubclass(kind, BaseException | MethodType) or kind in copyreg.dispatch_table:
        return False
    # A member is looked up by a copy of its value, which may not equal the original.
    if issubclass(kind, Enum) and not all(type(member._value_) in (int, str) for member in kind):
        return False
    own = [base for base in kind.__mro__ if base.__module__ not in _DATA_MODULES]
    hooks = _LOADING_HOOKS - {"__new__"} if issubclass(kind, Enum) else _LOADING_HOOKS
    # The inherited hook of a container may call the subclass's constructor.
    if kind.__reduce__ is not object.__reduce__:
        hooks |= {"__init__"}
    return all(vars(base).get(hook) is None for base in own for hook in hooks)
