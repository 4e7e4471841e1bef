"""Converts an instance from one version of its class to another, for upgrades.

The instance is pickled while the old modules are loaded, and unpickled while the new ones are. So all values in it,
such as enums and dataclasses, get the new versions of their classes too.
"""

from __future__ import annotations

import pickle
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from dataclasses import fields, is_dataclass
from functools import partial
from inspect import getattr_static, getclosurevars
from types import FunctionType, MethodType
from typing import Any
from weakref import WeakSet

from rayrdma.model.errors import UsageError
from rayrdma.replication.coroutines.event_loop.origins import name_of
from rayrdma.replication.serde.definitions import is_importable
from rayrdma.replication.serde.finalizers import disarm
from rayrdma.replication.serde.pickling import CloudPickler
from rayrdma.replication.serde.script_classes import (
    find_member,
    find_upgraded_member,
    has_stable_id,
    positional_fields,
    successor_of,
)
from rayrdma.replication.serde.state import state_pieces


class SerializedInstance:
    """An instance that has been serialized for conversion. Create this while the old class version is loaded.

    Args:
        value: the instance of the old version.
        kind: the new version of the class. If it has a class method ``migrate``, that gets the old state, as
            ``__getstate__`` returns it, and must return the new instance. Otherwise the instance is simply unpickled.
        wrap: adds the tasks of an actor with an event loop to its state. Bound methods are then converted too.
    Attributes:
        keeps_old_instance: after `rebuild`, whether the result of ``migrate`` or a task may refer to a copy of the
            instance that ``migrate`` replaces. Writes through such a reference would be lost.
    """

    def __init__(self, value: Any, kind: type, wrap: Callable[[Any], Any] | None = None) -> None:
        self._new_class = kind
        self._migrates = uses_migrate(value, kind)
        self._classes = [type(value)]
        state = value.__getstate__() or {} if self._migrates else value
        stored = state if wrap is None else wrap(state)
        self.keeps_old_instance = self._migrates and refers_to(stored, value)
        # A task always keeps its reference. Without tasks, migrate may replace it, which `rebuild` checks on the copy.
        self._has_old_instance = self.keeps_old_instance and wrap is None
        writer = partial(_Writer if wrap is None else MethodWriter, classes=self._classes)
        self._pickle = b"".join(state_pieces((stored, value) if self._has_old_instance else stored, writer))

    def rebuild(self) -> Any:
        """Return an instance of the new class version. Call this after that version's modules have been loaded."""
        value = load_with_classes(self._pickle, self._new_class, self._classes[1:])
        value, old = value if self._has_old_instance else (value, None)
        if self._migrates:
            value = self._new_class.migrate(value)  # type: ignore[attr-defined]
        if self._has_old_instance:
            self.keeps_old_instance = value is not old and refers_to(value, old)
        check_migrated(value, self._new_class)
        return value


def uses_migrate(value: Any, kind: type) -> bool:
    """Return whether an instance's upgrade to a class calls its ``migrate``. Raise UsageError if that loses items."""
    migrates = isinstance(getattr_static(kind, "migrate", None), classmethod) and kind not in _ALREADY_MIGRATED
    if migrates and isinstance(value, dict | list | set):
        raise UsageError(
            f"{kind.__name__} is a dict, list or set, whose items migrate would lose; define __setstate__ instead"
        )
    return migrates


def check_migrated(value: Any, kind: type) -> None:
    """Raise UsageError unless the result of a class's ``migrate`` is an instance of that class, and disarm it."""
    if type(value) is not kind:
        raise UsageError(f"{kind.__name__}.migrate returned a {type(value).__name__}; return the new instance")
    disarm(value)


def with_classes_of(kind: type, value: Any) -> Any:
    """Return a copy of a value that uses the current versions of a script's classes.

    Each non-importable class in the value is replaced by the class of the same name that the methods of ``kind``, the
    actor's class, refer to.
    """
    classes = [kind]
    data = b"".join(state_pieces(value, partial(_Writer, classes=classes)))
    return load_with_classes(data, kind, classes[1:])


def load_with_classes(data: bytes, kind: type, others: list[type]) -> Any:
    """Load a pickle that a `_Writer` wrote, substituting classes.

    Args:
        kind: the actor's class, which replaces the class with index 0.
        others: the writer's other classes. Each is replaced by the class of the same name that the methods of ``kind``
            refer to.
    """
    named = dict(_referenced_names(kind))
    successors = [(successor_of(each, kind), each) for each in others]
    token = _CLASSES.set([kind, *(_counterpart(named, old) if new is None else new for new, old in successors)])
    try:
        return pickle.loads(data)
    finally:
        _CLASSES.reset(token)


def set_migrates(kind: type, migrates: bool) -> None:
    """Record whether an upgrade to a class that was just loaded calls its ``migrate``."""
    (_ALREADY_MIGRATED.discard if migrates else _ALREADY_MIGRATED.add)(kind)


_ALREADY_MIGRATED: WeakSet[type] = WeakSet()
_CLASSES: ContextVar[list[type]] = ContextVar("the new version's non-importable classes")


class _Writer(CloudPickler):
    """A pickler that writes non-importable classes as indexes into ``classes``. Index 0 is the actor's class."""

    def __init__(self, file: Any, protocol: int, classes: list[type] | None = None) -> None:
        super().__init__(file, protocol)
        self.classes = classes or []

    @property
    def omitted_class(self) -> type:
        """The actor's class, whose sentinels `state_pieces` writes by name."""
        return self.classes[0]

    def reducer_override(self, part: Any) -> Any:
        if not isinstance(part, type) or (part is not self.classes[0] and is_importable(part)):
            reduced = super().reducer_override(part)
            if type(reduced) is tuple and reduced[0] is find_member:
                values = {name: member._value_ for name, member in type(part).__members__.items()}
                return find_upgraded_member, (type(part), part._name_, values)
            return reduced
        if part not in self.classes:
            self.classes.append(part)
        return _class, (self.classes.index(part),)


class MethodWriter(_Writer):
    """A `_Writer` that writes bound methods by name, so that they load as the new version's."""

    def reducer_override(self, part: Any) -> Any:
        if type(part) is MethodType and not is_importable(type(part.__self__)) and (name := name_of(part)):
            return getattr, (part.__self__, name)
        return super().reducer_override(part)


class _Finder(MethodWriter):
    """A pickler that only records whether it has reached ``wanted``."""

    def __init__(self, wanted: Any, found: list[Any], file: Any, protocol: int) -> None:
        self._wanted, self._found = wanted, found
        super().__init__(file, protocol, [type(wanted)])

    def reducer_override(self, part: Any) -> Any:
        if part is self._wanted:
            self._found.append(part)
        return super().reducer_override(part)


def refers_to(value: Any, wanted: Any) -> bool:
    """Return whether a value contains an instance, for example in a bound method or a closure."""
    found: list[Any] = []
    state_pieces(value, partial(_Finder, wanted, found))
    return bool(found)


def _class(place: int) -> type:
    return _CLASSES.get()[place]


def _referenced_names(kind: type) -> Iterator[tuple[str, Any]]:
    """Yield the name and value of each global and closure variable that a class's methods use, then the class's own."""
    for value in vars(kind).values():
        value = value.__func__ if isinstance(value, classmethod | staticmethod) else value
        if isinstance(value, FunctionType):
            variables = getclosurevars(value)
            yield from (*variables.globals.items(), *variables.nonlocals.items())
    yield kind.__name__, kind


def _counterpart(named: dict[str, Any], kind: type) -> type:
    """Return the class in ``named`` with the same name as ``kind``, or ``kind`` itself if there is none."""
    first, *others = kind.__qualname__.rpartition("<locals>.")[2].split(".")
    found = named.get(first)
    for name in others:
        found = getattr(found, name, None)
    if not isinstance(found, type):
        return kind
    # Upgrades that a release has stored must replay as they ran, and their classes have random ids.
    if has_stable_id(found) and not keeps_positions(kind, found):
        raise UsageError(
            f"{kind.__name__} is pickled without the names of its fields, so its instances do not fit the new "
            "version; keep its fields, or give the new class another name and convert the instances in migrate"
        )
    return found


def keeps_positions(old: type, new: type) -> bool:
    """Return whether each value that is pickled by position reaches the same field, or one that has been renamed."""
    old_fields = positional_fields(old)
    new_fields = positional_fields(new)
    if not new_fields:  # such a class may convert the old state in its own __setstate__
        return True
    required = len(new_fields) - len(getattr(new, "_field_defaults", ()))
    if not required <= len(old_fields) <= len(new_fields):
        return False
    return all(old_fields.index(name) == position for position, name in enumerate(new_fields) if name in old_fields)


def missing_field_error(value: Any) -> str:
    """Return an error message from `missing_field_of` for any part of a value, or an empty string."""
    found = [""]
    state_pieces(value, partial(_MissingFieldFinder, found))
    return found[-1]


class _MissingFieldFinder(CloudPickler):
    """A pickler that only searches for dataclass instances with a missing field.

    Unpickling creates such instances if the new version of a dataclass has added a field.
    """

    def __init__(self, found: list[str], file: Any, protocol: int) -> None:
        self.found = found
        super().__init__(file, protocol)

    def reducer_override(self, part: Any) -> Any:
        if isinstance(part, type | FunctionType):  # skip classes and functions, which may not be importable
            return len, ("",)
        if missing := missing_field_of(part):
            self.found.append(missing)
        return super().reducer_override(part)


def missing_field_of(part: Any) -> str:
    """Return an error message if an instance of a dataclass or a pydantic model lacks a field, or an empty string."""
    kind = type(part)
    if is_dataclass(kind):
        missing = [field.name for field in fields(kind) if field.init and not hasattr(part, field.name)]
        remedy = f"give it a plain default (not a default_factory), or set it in {kind.__name__}.__setstate__"
    elif hasattr(kind, "__pydantic_fields__"):  # unlike a dataclass, a model keeps no defaults on its class
        missing = [name for name in kind.__pydantic_fields__ if name not in vars(part)]
        remedy = f"define {kind.__name__}.__setstate__, and after calling super() set it with vars(self).setdefault"
    else:
        return ""
    if not missing:
        return ""
    return f"{kind.__name__}.{missing[0]} is a new field, which existing {kind.__name__} instances would lack; {remedy}"
