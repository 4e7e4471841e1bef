"""Fits the instances in an upgraded state to their new classes: fills in defaults, and finds what would change meaning.

Only the difference between two versions of a class counts, because an instance may lack an attribute on purpose.
`ClassChanges.fill` must not depend on the checks: only a dry run makes those, and a logged upgrade must never fail.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import is_dataclass
from enum import Enum
from inspect import getattr_static
from typing import Any, NamedTuple

from rayrdma.framework.core.serde.declared import (
    Attribute,
    assign,
    constructor_parameters,
    declared_attributes,
    has_class_default,
    values_of,
)
from rayrdma.framework.core.serde.factories import has_varying_default
from rayrdma.framework.core.serde.paths import attributes_of
from rayrdma.framework.core.serde.records import keeps_order, record_reducer
from rayrdma.framework.core.serde.script_classes import positional_fields
from rayrdma.framework.core.serde.started_tasks import new_task


class _Change(NamedTuple):
    """How the new version of a class differs.

    Attributes:
        added, removed: the attributes that only the new version declares, and those that only the old one does.
        old_parameters: those of the old constructor, for which an instance may have got another value than the default.
        moves_fields: whether a value that is pickled by position would reach another field.
        new_task: the name of a task that only the new constructor starts, if any.
    """

    added: dict[str, Attribute]
    removed: list[str]
    old_parameters: set[str]
    moves_fields: bool
    new_task: str


class ClassChanges:
    """The changes of the attributes of some classes, each given as a pair of its old and its new version.

    Args:
        keeps_old_code: whether waiting functions finish with their old code, which may unpack a tuple by position.
    Attributes:
        by_class: the change of each new class to which old instances may not fit.
    """

    def __init__(self, pairs: Iterable[tuple[type, type]], keeps_old_code: bool = False) -> None:
        self.by_class: dict[type, _Change] = {}
        for old, new in pairs:
            if old is new or not isinstance(new, type) or issubclass(new, Enum):
                continue
            before, after = declared_attributes(old), declared_attributes(new)
            added = {name: each for name, each in after.items() if name not in before and _needs_value(new, name)}
            removed = [name for name in before if name not in after]
            is_named = all(map(record_reducer, (old, new)))
            may_move = is_named and not (keeps_old_code and issubclass(new, tuple))
            moves_fields = not may_move and (not keeps_positions(old, new) or _moves_struct_fields(old, new))
            task = new_task(old, new)
            if added or moves_fields or task:
                self.by_class[new] = _Change(added, removed, constructor_parameters(old), moves_fields, task)

    def fill(self, parts: Iterable[Any]) -> None:
        """Give the instances among some values the defaults of the new attributes that they lack."""
        for part in parts:
            if (change := self.by_class.get(type(part))) is not None:
                for name in _missing(part, change):
                    if (default := change.added[name].default) is not None:
                        assign(part, name, default())

    def find_misfit(self, parts: Iterable[Any]) -> str:
        """Return why `fill` cannot complete an instance among some values, with the remedy, or an empty string."""
        for part in parts:
            change = self.by_class.get(type(part))
            if change is not None and (misfit := _misfit_of(part, change)):
                return misfit
        return ""


def find_dropped(migrated: Any, old_attributes: Collection[str]) -> str:
    """Return which attribute ``migrate`` has left out although its class still declares it, or an empty string."""
    cls, present = type(migrated), attributes_of(migrated)
    for name in declared_attributes(cls):
        if name in old_attributes and name not in present and not has_class_default(cls, name):
            return f"{cls.__name__}.migrate does not set {name}, which __init__ does; copy it from the old state"
    return ""


def keeps_positions(old: type, new: type) -> bool:
    """Return whether each value that is pickled by position reaches the same field, or one that has been renamed."""
    old_fields = positional_fields(old)
    new_fields = positional_fields(new)
    if not new_fields:  # such a class may convert the old state in its own __setstate__
        return True
    required = len(new_fields) - len(getattr(new, "_field_defaults", ()))
    if is_dataclass(new) and new_fields[: len(old_fields)] == old_fields:  # `ClassChanges` fills in the others
        required = len(old_fields) or required
    return required <= len(old_fields) <= len(new_fields) and keeps_order(old_fields, new_fields)


def _moves_struct_fields(old: type, new: type) -> bool:
    """Return whether a class is a ``msgspec.Struct``, which is pickled by position too, and its fields have moved."""
    return not keeps_order(getattr(old, "__struct_fields__", ()), getattr(new, "__struct_fields__", ()))


def _needs_value(cls: type, name: str) -> bool:
    """Return whether an instance needs its own value of a declared attribute."""
    # A field's default is a class attribute too, but the next release could change that under the instance.
    is_field = name in getattr(cls, "__dataclass_fields__", ())
    is_descriptor = hasattr(type(getattr_static(cls, name, None)), "__get__")
    return not has_class_default(cls, name) or (is_field and not is_descriptor)


def _missing(part: Any, change: _Change) -> list[str]:
    present = values_of(part)
    return [name for name in change.added if name not in present]


def _misfit_of(part: Any, change: _Change) -> str:
    cls: type = type(part)
    kind = cls.__name__
    if change.moves_fields:
        return f"{kind} is pickled without the names of its fields; keep its fields in their places"
    if change.new_task:
        return (
            f"{kind}.__init__ starts the new task {change.new_task}, but does not run again; first upgrade to a "
            "version that starts it only in a method, and call that method"
        )
    missing = _missing(part, change)
    for name in missing:
        attribute = change.added[name]
        has_default = attribute.default is not None and attribute.is_certain
        if not has_default and attribute.setter not in ("", "__init__"):  # a default would not help
            return (
                f"{kind}.{name} is new, and {attribute.setter}, which sets it, does not run for existing instances; "
                f"set it in migrate or in {kind}.__setstate__"
            )
        if not has_default or attribute.parameter in change.old_parameters:
            return (
                f"{kind}.{name} is new, and existing instances would lack it; give it a constant or an empty container "
                f"as its default, or set it in migrate or in {kind}.__setstate__"
            )
        if has_varying_default(cls, name):
            return (
                f"{kind}.{name} is new, and its default_factory is not repeatable; give it a constant default, or set "
                f"it in migrate or in {kind}.__setstate__"
            )
    # A default would hide that an attribute has been renamed. Loading has already dropped the value of a removed slot.
    present = values_of(part)
    lost = [name for name in change.removed if name in present or not hasattr(part, "__dict__")]
    if missing and lost:
        return (
            f"{kind} would lose the values of {lost[0]} if {missing[0]} is its new name; set {missing[0]} in migrate "
            f"or in {kind}.__setstate__, or remove the one and add the other in separate upgrades"
        )
    return ""
