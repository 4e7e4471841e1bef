"""An object of one version of a class made into one of another version.

What pickle writes of it while the old modules are there is read while the new ones are. So all of its parts, as enums
and dataclasses, are of the new version, too.
"""

from __future__ import annotations

import pickle
import sys
from collections.abc import Iterator
from contextvars import ContextVar
from dataclasses import fields, is_dataclass
from inspect import getattr_static, getclosurevars
from types import FunctionType, SimpleNamespace
from typing import Any
from weakref import WeakSet

from rayrdma.model.errors import UsageError
from rayrdma.replication.serde.pickling import CloudPickler


class TakenApart:
    """An object, as long as its present version is loaded.

    Args:
        kind: the other version of its class. If that has a class method ``migrate``, this is given the old state, as
            ``__getstate__`` returns it, and returns the object. Else the object is made as pickle does it.
    """

    def __init__(self, value: Any, kind: type) -> None:
        self._kind = kind
        has_migrate = isinstance(getattr_static(kind, "migrate", None), classmethod)
        self._migrates = has_migrate and kind not in _ALREADY_MIGRATED
        if self._migrates and isinstance(value, dict | list | set):
            raise UsageError(f"{kind.__name__} has more than attributes: give it __setstate__ instead of migrate")
        writer = _Writer(type(value))
        writer.dump(value.__getstate__() or {} if self._migrates else value)
        self._classes, self._parts = writer.classes, writer.parts

    def made_anew(self) -> Any:
        """The object, as soon as the other version is loaded."""
        value = _read(self._parts, self._kind, self._classes[1:])
        if self._migrates:
            value = self._kind.migrate(value)  # type: ignore[attr-defined]
        if type(value) is not self._kind:
            raise UsageError(f"{self._kind.__name__}.migrate returned a {type(value).__name__}; return the object")
        return value


def with_classes_of(kind: type, value: Any) -> Any:
    """Return a copy of a value in which each class that no module has is the one of that name that ``kind`` uses."""
    writer = _Writer(kind)
    writer.dump(value)
    return _read(writer.parts, kind, writer.classes[1:])


def _read(parts: list[bytes], kind: type, others: list[type]) -> Any:
    """Load what a `_Writer` wrote, with ``kind`` as its first class and the counterparts of the others."""
    named = dict(_named(kind))
    before = _CLASSES.set([kind, *(_counterpart(named, each) for each in others)])
    try:
        return pickle.loads(b"".join(parts))
    finally:
        _CLASSES.reset(before)


def set_migrates(kind: type, migrates: bool) -> None:
    """Record whether an upgrade to a class that was just loaded calls its ``migrate``."""
    (_ALREADY_MIGRATED.discard if migrates else _ALREADY_MIGRATED.add)(kind)


_ALREADY_MIGRATED: WeakSet[type] = WeakSet()
_CLASSES: ContextVar[list[type]] = ContextVar("classes that no module has, in the version that is made")


class _Writer(CloudPickler):
    """Writes classes that no module has by their place in a list. The first is that of the object."""

    def __init__(self, kind: type) -> None:
        self.classes = [kind]
        self.parts: list[bytes] = []
        super().__init__(SimpleNamespace(write=self.parts.append))

    def reducer_override(self, part: Any) -> Any:
        if not isinstance(part, type) or (part is not self.classes[0] and has_module(part)):
            return super().reducer_override(part)
        if part not in self.classes:
            self.classes.append(part)
        return _class, (self.classes.index(part),)


def _class(place: int) -> type:
    return _CLASSES.get()[place]


def has_module(kind: type | FunctionType) -> bool:
    """Whether a class or function is found by its name, so that no copy of it has to travel."""
    found: Any = sys.modules.get(kind.__module__) if kind.__module__ != "__main__" else None
    for name in kind.__qualname__.split("."):
        found = getattr(found, name, None)
    return found is kind


def _named(kind: type) -> Iterator[tuple[str, Any]]:
    """What a class and its methods know by name."""
    for value in vars(kind).values():
        value = value.__func__ if isinstance(value, classmethod | staticmethod) else value
        if isinstance(value, FunctionType):
            known = getclosurevars(value)
            yield from (*known.globals.items(), *known.nonlocals.items())
    yield kind.__name__, kind


def _counterpart(named: dict[str, Any], kind: type) -> type:
    """The class of this name in the other version; if that does not use it, it stays as it is."""
    first, *others = kind.__qualname__.rpartition("<locals>.")[2].split(".")
    found = named.get(first)
    for name in others:
        found = getattr(found, name, None)
    return found if isinstance(found, type) else kind


def lacking_field(value: Any) -> str:
    """Which dataclass in an object that was made anew lacks a field, and what to do about that; empty: none does."""
    search = _LackingFields(SimpleNamespace(write=len))
    search.dump(value)
    return search.found


class _LackingFields(CloudPickler):
    """Looks in an object for dataclasses without one of their fields, as pickle makes them from an older version's."""

    found = ""

    def reducer_override(self, part: Any) -> Any:
        if isinstance(part, type | FunctionType):  # which may be in no module
            return len, ("",)
        if is_dataclass(part):
            for field in fields(part):
                if field.init and not hasattr(part, field.name):
                    kind = type(part).__name__
                    self.found = (
                        f"{kind}.{field.name} is new, and would be missing in each {kind} that there is; give it a "
                        f"plain default instead of a default_factory, or {kind} a __setstate__ that sets it"
                    )
        return super().reducer_override(part)
