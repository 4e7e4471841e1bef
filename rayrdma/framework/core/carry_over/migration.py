"""Migrates an instance to which frames refer, and finds what a migration has changed (rule D5)."""

from __future__ import annotations

from asyncio import Future
from collections.abc import Callable
from enum import Enum
from functools import cache
from inspect import getattr_static
from types import FunctionType, MethodType, ModuleType
from typing import Any

from rayrdma.framework.core.carry_over.class_version import ClassVersion
from rayrdma.framework.core.carry_over.frozen_actor import Thawed
from rayrdma.framework.core.serde.awaitables import LOOP_TYPES
from rayrdma.framework.core.serde.conversion import call_migrate, check_migrated, refers_to
from rayrdma.framework.core.serde.decimal_settings import keep_settings, kept_settings
from rayrdma.framework.core.serde.definitions import is_by_value
from rayrdma.framework.core.serde.digest import MARSHAL_TYPES, decompose_part
from rayrdma.framework.core.serde.paths import attributes_of
from rayrdma.model.errors import UsageError

_UNCOMPARED_TYPES = type, FunctionType, MethodType, ModuleType, Enum, *LOOP_TYPES
_MISSING = object()


def migrate_in_place(copy: Thawed, original: Any) -> None:
    """Give a copy's empty instance the attributes of the one that ``migrate`` returns, because frames refer to it."""
    cls = type(copy.value)
    try:
        migrated = call_migrate(cls, copy.withheld[0])
    except RuntimeError as error:
        if "no running event loop" not in str(error):
            raise
        raise UsageError(
            "nothing was upgraded, because migrate cannot start a task; if __init__ starts one, create the instance "
            "with cls.__new__(cls)"
        ) from None
    check_migrated(migrated, cls)
    for name, value in attributes_of(migrated).items():
        object.__setattr__(copy.value, name, value)
    if kept_settings(copy.value) is None:
        keep_settings(copy.value, kept_settings(original))
    if migrated is not copy.value and refers_to(attributes_of(migrated), migrated):
        raise UsageError(
            "nothing was upgraded, because an attribute refers to the instance that migrate returns, while waiting "
            "code refers to the old one; set the new attributes in __setstate__ instead"
        )


def find_lost_class(originals: list[Any], copy: Thawed, old: ClassVersion, new: ClassVersion) -> str:
    """Return which class with instances the new version no longer ships, with the remedy, or an empty string."""
    for before, after in class_pairs(originals, copy):
        if before is after and before in old.classes and after not in new.classes and is_by_value(after):
            return f"the new version lacks {before.__name__}, which has instances; keep it, and refer to it in a method"
    return ""


def class_pairs(originals: list[Any], copy: Thawed) -> list[tuple[type, type]]:
    """Return the class of each original part, with that of its copy."""
    return [*dict.fromkeys(zip(map(type, originals), map(type, copy.parts), strict=True))]


def may_convert(copy: Thawed, version: ClassVersion) -> bool:
    """Return whether the user's code has taken part in loading a copy."""
    hooks = (getattr_static(kind, "__setstate__", None) for kind in {*map(type, copy.parts)})
    return bool(copy.withheld) or any(type(hook) is FunctionType and version.is_own(hook.__globals__) for hook in hooks)


def changed_attribute(before: Thawed, after: Thawed, old: ClassVersion) -> str:
    """Return the name of an attribute that differs between the old version's copy and the new one's, if there is any.

    New attributes do not count. An equal copy of a mutable value does, because a frame may hold the original.
    """
    comparison = _Comparison(before, after, old)
    for instance, successor in zip(before.parts, after.parts, strict=True):
        if comparison.is_own_class(type(instance)) and not isinstance(instance, Enum):
            attributes = attributes_of(successor)
            for name, value in attributes_of(instance).items():
                # Special names, such as the set of assigned fields in a pydantic model, are not the user's data.
                if not name.startswith("__") and comparison.differs(value, attributes.get(name, _MISSING)):
                    return f"{type(instance).__name__}.{name}"
    return ""


class _Comparison:
    def __init__(self, before: Thawed, after: Thawed, old: ClassVersion) -> None:
        self.is_own_class: Callable[[type], bool] = cache(old.is_own_class)
        self._indexes = {id(part): index for copy in (before, after) for index, part in enumerate(copy.parts)}
        self._seen: dict[tuple[int, int], Any] = {}  # also keeps temporary parts alive, so that their ids stay unique

    def differs(self, first: Any, second: Any) -> bool:
        """Return whether two values differ, apart from the attributes of the user's instances in them."""
        pairs = [(first, second)]
        for old, new in pairs:  # the loop appends to the list
            if type(old) in MARSHAL_TYPES or type(new) in MARSHAL_TYPES or new is _MISSING:
                if type(old) is not type(new) or (old != new and repr(old) != repr(new)):  # NaN differs from itself
                    return True
            elif (id(old), id(new)) not in self._seen:
                self._seen[id(old), id(new)] = old, new
                old_content = self._content(old)
                new_content = self._content(new)
                if self._index(old) != self._index(new) or len(old_content) != len(new_content):
                    return True
                pairs += zip(old_content, new_content, strict=True)
        return False

    def _index(self, part: Any) -> int:
        return self._indexes.get(id(part), -1)

    def _content(self, part: Any) -> list[Any]:
        if isinstance(part, dict):
            return [*dict.keys(part), *dict.values(part)]
        if isinstance(part, list | tuple):
            return [*part]
        if isinstance(part, set | frozenset):
            return sorted(part, key=lambda each: (self._index(each), repr(each) if self._index(each) < 0 else ""))
        if isinstance(part, Future) and part.done() and not part.cancelled():
            return [part.exception() or part.result()]
        if isinstance(part, _UNCOMPARED_TYPES) or self.is_own_class(type(part)):
            return []
        try:
            return [*decompose_part(part)[1]]
        except Exception:  # a __setstate__ has created it, since no pickle could hold it
            return []
