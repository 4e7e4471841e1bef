"""Converts an instance from one version of its class to another, for upgrades.

The instance is pickled while the old modules are loaded, and unpickled while the new ones are. So all values in it,
such as enums and dataclasses, get the new versions of their classes too.
"""

from __future__ import annotations

import pickle
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import fields, is_dataclass
from enum import Enum
from functools import lru_cache, partial
from inspect import getattr_static, getclosurevars
from io import BytesIO
from traceback import extract_tb
from types import FunctionType, MethodType
from typing import Any, TypeAlias
from weakref import WeakSet

from rayrdma.framework.core.coroutines.event_loop.origins import name_of
from rayrdma.framework.core.serde.definitions import is_importable
from rayrdma.framework.core.serde.digest import HEAP_TYPE_FLAG
from rayrdma.framework.core.serde.enum_members import join_flags, reduce_by_meaning
from rayrdma.framework.core.serde.finalizers import disarm
from rayrdma.framework.core.serde.fitting import ClassChanges, find_dropped, keeps_positions
from rayrdma.framework.core.serde.paths import attributes_of
from rayrdma.framework.core.serde.pickling import CloudPickler
from rayrdma.framework.core.serde.records import fill_fields, set_state
from rayrdma.framework.core.serde.script_classes import (
    Misfit,
    MissingMember,
    find_member,
    find_upgraded_member,
    has_stable_id,
    reduce_by_name,
    successor_of,
)
from rayrdma.framework.core.serde.state import PICKLED_TYPES, state_pieces
from rayrdma.model.errors import UsageError

MigrationCheck: TypeAlias = Callable[[Any, Any], Any]
"""Calls the ``migrate`` of a class with an old state."""
_MIGRATION_CHECK: ContextVar[MigrationCheck | None] = ContextVar("what watches migrate", default=None)


class SerializedInstance:
    """An instance that has been serialized for conversion. Create this while the old class version is loaded.

    Args:
        value: the instance of the old version.
        kind: the new version of the class. If it has a class method ``migrate``, that gets the old state, as
            ``__getstate__`` returns it, and must return the new instance. Otherwise the instance is simply unpickled.
        wrap: adds the tasks of an actor with an event loop to its state. Bound methods are then converted too.
        fits: whether to match all Enum members by name and to fill in defaults, as releases up to 0.5.0 did not.
        migrates: the result of `uses_migrate`, if it is known.
    Attributes:
        misfit: after `rebuild`, why an instance does not fit its new class, with the remedy; empty if all do.
        keeps_old_instance: after `rebuild`, whether the result of ``migrate`` or a task may refer to a copy of the
            instance that ``migrate`` replaces. Writes through such a reference would be lost.
    """

    def __init__(
        self,
        value: Any,
        kind: type,
        wrap: Callable[[Any], Any] | None = None,
        fits: bool = True,
        migrates: bool | None = None,
    ) -> None:
        self._new_class = kind
        self._migrates = uses_migrate(value, kind) if migrates is None else migrates
        self._fits = fits
        self._old_attributes = {*attributes_of(value)}
        self.misfit = ""
        self._classes = [type(value)]
        state = value.__getstate__() or {} if self._migrates else value
        stored = state if wrap is None else wrap(state)
        self.keeps_old_instance = self._migrates and refers_to(stored, value)
        # A task always keeps its reference. Without tasks, migrate may replace it, which `rebuild` checks on the copy.
        self._has_old_instance = self.keeps_old_instance and wrap is None
        writer = partial(_Writer if wrap is None else MethodWriter, classes=self._classes, by_name=fits)
        types = {type(value)}
        token = PICKLED_TYPES.set(types)
        try:
            self._pickle = b"".join(state_pieces((stored, value) if self._has_old_instance else stored, writer))
        finally:
            PICKLED_TYPES.reset(token)
            PICKLED_TYPES.get(set()).update(types)
        own = (each for each in types if fits and (each is type(value) or _may_change(each)))
        self._old_types = sorted(own, key=lambda each: (str(each.__module__), each.__qualname__))
        self._pickled_types = [b"".join(state_pieces([each], writer)) for each in self._old_types]

    def rebuild(self) -> Any:
        """Return an instance of the new class version. Call this after that version's modules have been loaded."""
        parts: list[Any] = []
        value = load_with_classes(self._pickle, self._new_class, self._classes[1:], parts)
        value, old = value if self._has_old_instance else (value, None)
        if self._migrates:
            value = call_migrate(self._new_class, value)
        if self._has_old_instance:
            self.keeps_old_instance = value is not old and refers_to(value, old)
        check_migrated(value, self._new_class)
        if self._fits:
            self._fit(value, parts)
        return value

    def _fit(self, value: Any, parts: list[Any]) -> None:
        """Fill in the defaults that the loaded parts lack. This follows ``migrate``, which may compute other values."""
        changes = ClassChanges(self._class_pairs())
        if self._migrates:
            self.misfit = find_dropped(value, self._old_attributes)
        if not changes.by_class:
            return
        kept = parts
        if self._migrates:  # it may have dropped some instances, and copied others
            kept = []
            state_pieces(value, partial(_Finder, lambda part: type(part) in changes.by_class, kept, type(value)))
        self.misfit = self.misfit or changes.find_misfit(kept)
        changes.fill([*kept, *parts] if self._migrates else parts)

    def _class_pairs(self) -> Iterator[tuple[type, type]]:
        for old, pickled in zip(self._old_types, self._pickled_types, strict=True):
            # The state has loaded, so a class that is missing has only served to pickle something else.
            with suppress(UsageError):
                yield old, load_with_classes(pickled, self._new_class, self._classes[1:])[0]


def _may_change(kind: type) -> bool:
    """Return whether a class may be shipped with an actor. An installed package is if it defines the actor's class."""
    package = str(kind.__module__).partition(".")[0]
    is_fixed = package == "rayrdma" or package in sys.stdlib_module_names
    return (
        bool(kind.__flags__ & HEAP_TYPE_FLAG) and not issubclass(kind, type) and not (is_fixed and is_importable(kind))
    )


def call_migrate(kind: Any, old: Any) -> Any:
    """Call a class's ``migrate``."""
    check = _MIGRATION_CHECK.get()
    return kind.migrate(old) if check is None else check(kind, old)


@contextmanager
def migrating_through(check: MigrationCheck | None) -> Iterator[None]:
    """Leave each `call_migrate` in the ``with`` block to a function that watches it, if there is one."""
    token = _MIGRATION_CHECK.set(check)
    try:
        yield
    finally:
        _MIGRATION_CHECK.reset(token)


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


def load_with_classes(data: bytes, kind: type, others: list[type], parts: list[Any] | None = None) -> Any:
    """Load a pickle that a `_Writer` wrote, substituting classes.

    Args:
        kind: the actor's class, which replaces the class with index 0.
        others: the writer's other classes. Each is replaced by the class of the same name that the methods of ``kind``
            refer to.
        parts: receives the loaded objects, in the order of the pickle.
    Raises:
        UsageError: the pickle names a class, a function or an Enum member that the loaded version lacks.
    """
    named = dict(_referenced_names(kind))
    successors = [(successor_of(each, kind), each) for each in others]
    token = _CLASSES.set([kind, *(_counterpart(named, old) if new is None else new for new, old in successors)])
    try:
        value = (reader := _Reader(BytesIO(data))).load()
    except MissingMember as error:
        raise UsageError(
            f"nothing was upgraded, because the new version lacks {error.member}, which the state holds; keep that "
            "member, or make it an alias of the one that replaces it"
        ) from None
    except Misfit as error:
        raise UsageError(f"nothing was upgraded, because {error}") from None
    except AttributeError as error:
        if extract_tb(error.__traceback__)[-1].name != "__hash__":
            raise
        raise UsageError(
            f"nothing was upgraded, because a key of a dict or a set cannot be hashed ({error}); set that attribute in "
            "__setstate__ of the key's class"
        ) from None
    finally:
        _CLASSES.reset(token)
    if parts is not None:
        parts += reader.memo.copy().values()
    return value


class _Reader(pickle.Unpickler):
    def find_class(self, module: str, name: str) -> Any:
        try:
            return super().find_class(module, name)
        except (ModuleNotFoundError, AttributeError) as error:
            raise UsageError(
                f"nothing was upgraded, because the new version lacks {module}.{name}, which the state holds "
                f"({error}); keep that name in that module for this upgrade, if only as an import of its successor"
            ) from None


def set_migrates(kind: type, migrates: bool) -> None:
    """Record whether an upgrade to a class that was just loaded calls its ``migrate``."""
    (_ALREADY_MIGRATED.discard if migrates else _ALREADY_MIGRATED.add)(kind)


_ALREADY_MIGRATED: WeakSet[type] = WeakSet()
_CLASSES: ContextVar[list[type]] = ContextVar("the new version's non-importable classes")


class _Writer(CloudPickler):
    """A pickler that writes non-importable classes as indexes into ``classes``. Index 0 is the actor's class.

    Attributes:
        by_name: whether the members of all Enums are written by name. Otherwise only those of a script's are.
    """

    def __init__(self, file: Any, protocol: int, classes: list[type] | None = None, by_name: bool = False) -> None:
        super().__init__(file, protocol)
        self.by_name = by_name
        self.classes = classes or []

    @property
    def omitted_class(self) -> type:
        """The actor's class, whose sentinels `state_pieces` writes by name."""
        return self.classes[0]

    def reducer_override(self, part: Any) -> Any:
        if self.by_name and issubclass(type(part), Enum) and _may_change(type(part)):
            return reduce_by_meaning(part)
        if not isinstance(part, type) or (part is not self.classes[0] and is_importable(part)):
            reduced = super().reducer_override(part)
            kind: type = type(part)
            if self.by_name and _has_slots_or_hash(kind) and kind not in self.dispatch_table:
                return _with_converting_setter(part, reduced)
            if type(reduced) is tuple and reduced[0] is join_flags:  # releases up to 0.5.0 kept a combination's name
                reduced = reduce_by_name(part)
            if type(reduced) is tuple and reduced[0] is find_member:
                values = {name: member._value_ for name, member in type(part).__members__.items()}
                return find_upgraded_member, (type(part), part._name_, values)
            return reduced
        if part not in self.classes:
            self.classes.append(part)
        return _class, (self.classes.index(part),)


@lru_cache(maxsize=1024)
def _has_slots_or_hash(kind: type) -> bool:
    """Return whether pickle may fail to load an instance of a class that has gained or lost an attribute."""
    return _may_change(kind) and (type(kind.__hash__) is FunctionType or bool(getattr(kind, "__slots__", ())))


def _with_converting_setter(part: Any, reduced: Any) -> Any:
    if reduced is NotImplemented:
        reduced = part.__reduce_ex__(pickle.HIGHEST_PROTOCOL)
    if isinstance(reduced, str):
        return reduced
    function, arguments, state, items, pairs, setter = (*reduced, None, None, None, None)[:6]
    return function, arguments, state, items, pairs, _converting(setter or set_state)


@lru_cache(maxsize=16)
def _converting(setter: Callable[[Any, Any], None]) -> Callable[[Any, Any], None]:
    """Return the same object for each instance, so that a pickle contains it only once."""
    return partial(_set_converted_state, setter)


def _set_converted_state(setter: Callable[[Any, Any], None], part: Any, state: Any) -> None:
    setter(part, state)
    try:
        hash(part)
    except AttributeError as error:
        if error.obj is part:  # pickle may hash it as a key, long before `ClassChanges` fills in the defaults
            with suppress(Misfit):  # unless it is a key, migrate may still set the field
                fill_fields([part])
    except Exception:  # it is not a key
        pass


class MethodWriter(_Writer):
    """A `_Writer` that writes bound methods by name, so that they load as the new version's."""

    def reducer_override(self, part: Any) -> Any:
        if type(part) is MethodType and not is_importable(type(part.__self__)) and (name := name_of(part)):
            return getattr, (part.__self__, name)
        return super().reducer_override(part)


class _Finder(MethodWriter):
    """A pickler that only collects the parts that are wanted."""

    def __init__(
        self, is_wanted: Callable[[Any], bool], found: list[Any], kind: type, file: Any, protocol: int
    ) -> None:
        self._is_wanted, self._found = is_wanted, found
        super().__init__(file, protocol, [kind])

    def reducer_override(self, part: Any) -> Any:
        if self._is_wanted(part):
            self._found.append(part)
        return super().reducer_override(part)


def refers_to(value: Any, wanted: Any) -> bool:
    """Return whether a value contains an instance, for example in a bound method or a closure."""
    found: list[Any] = []
    state_pieces(value, partial(_Finder, lambda part: part is wanted, found, type(wanted)))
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
            f"nothing was upgraded, because {kind.__name__} is pickled without the names of its fields, so its "
            "instances do not fit the new version; keep its fields, "
            "or give the new class another name and convert the instances in migrate"
        )
    return found


def members_in(value: Any) -> list[Enum]:
    """Return the Enum members in a value, in the order of its pickle."""
    return [part for part in parts_of(value) if issubclass(type(part), Enum)]


def parts_of(value: Any) -> list[Any]:
    """Return the objects in a value, apart from built-in scalars and containers."""
    found: list[Any] = []
    state_pieces(value, partial(_Finder, lambda part: True, found, _Finder))
    return found


def missing_field_error(value: Any) -> str:
    """Return which field a part of a pending message lacks, or an empty string."""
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
        if missing := _missing_field_of(part):
            self.found.append(missing)
        return super().reducer_override(part)


def _missing_field_of(part: Any) -> str:
    """Return an error message if an instance of a dataclass or a pydantic model lacks a field, or an empty string."""
    kind = type(part)
    if is_dataclass(kind):
        missing = [field.name for field in fields(kind) if field.init and not hasattr(part, field.name)]
    elif hasattr(kind, "__pydantic_fields__"):  # unlike a dataclass, a model keeps no defaults on its class
        missing = [name for name in kind.__pydantic_fields__ if name not in vars(part)]
    else:
        return ""
    if not missing:
        return ""
    remedy = f"give it a default, or set it in {kind.__name__}.__setstate__ if the class has one"
    return f"{kind.__name__}.{missing[0]} is a new field, which existing {kind.__name__} instances would lack; {remedy}"
