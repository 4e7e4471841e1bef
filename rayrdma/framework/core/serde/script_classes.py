"""Keeps the identity of the classes that a script or a notebook defines, across processes and across its runs.

cloudpickle ships such a class by value, under a random id. In the script's next run it would be another class, so that
equal enum members and dataclasses would compare unequal. Two rules prevent that:

* A class's id consists of a hash of its name and a hash of its definition. Equal definitions thus load as one class.
* An argument or a result uses the receiver's class of the same name, as it would if the class were in a module. An
  actor has the classes that its code refers to. A caller has those of its own script.
"""

from __future__ import annotations

import secrets
import sys
from collections.abc import Callable, Iterable, Iterator
from enum import Enum, Flag
from functools import lru_cache, partial, reduce
from hashlib import blake2b
from inspect import getattr_static
from operator import or_
from types import FunctionType
from typing import Any, TypeAlias

from cloudpickle import cloudpickle
from msgspec import Struct

from rayrdma.framework.core.serde.definitions import (
    decompose_definition,
    defined_attributes,
    is_by_value,
    shipped_parts,
)
from rayrdma.framework.core.serde.digest import HEAP_TYPE_FLAG, digest
from rayrdma.framework.core.serde.struct_classes import describe_struct
from rayrdma.transports.blobs.pickles import Unpickler

CLASS_BY_VALUE = b"_make_skeleton_"
"""Occurs in every pickle that contains a class."""
SCRIPT_MODULES = "__main__", "__mp_main__"
ID_PREFIX = "script"
NAME_KEY_CHARS = len(ID_PREFIX) + 10
"""The length of a *name key*: the start of an id, which depends only on the class's name (see `_key_of_class`)."""
_CACHES = frozenset({"__annotations__", "__annotations_cache__", "__annotate_func__", "__msgspec_cache__"})
"""The attributes that a class gets or loses while it is used or copied."""
Table: TypeAlias = dict[str, list[type]]
"""The classes of a receiver by their name keys. The preferred one comes last."""


UPDATE_RECEIVER = "give the receiver the new code: upgrade an actor, or restart the cluster of a stored primitive"
RESTORE_CLASSES = "reinstall the missing module or class, with the fields that it had when the values were stored"


class Misfit(AttributeError):
    """A value of another release does not fit the receiver's version of its class. The message has the remedy."""


class MissingMember(Misfit):
    """A value has an Enum member that the receiver's version of the class lacks."""

    member = ""


def explain_unloadable(error: BaseException) -> str:
    """Return why a stored value cannot be loaded, with the remedy. Newer code would not help, as it does a call."""
    return f"{str(error).partition('; ')[0]}; {RESTORE_CLASSES}"


def is_of_script(cls: type) -> bool:
    """Return whether a class belongs to a script or a notebook, and is identified by its name."""
    # Each call of a function creates another class, which its name does not identify.
    return cls.__module__ in SCRIPT_MODULES and "<locals>" not in cls.__qualname__


def assign_id(cls: type) -> None:
    """Give a script's class its id, unless it has one. Call this before cloudpickle would choose a random one."""
    if is_of_script(cls) and cls not in cloudpickle._DYNAMIC_CLASS_TRACKER_BY_CLASS:
        try:
            definition = digest(cls, _decompose)
        except Exception:  # it refers to a value that only cloudpickle can traverse; its name still identifies it
            definition = secrets.randbits(64)
        class_id = f"{_key_of_class(cls)}{definition:016x}"
        with cloudpickle._DYNAMIC_CLASS_TRACKER_LOCK:
            cloudpickle._DYNAMIC_CLASS_TRACKER_BY_CLASS[cls] = class_id
            cloudpickle._DYNAMIC_CLASS_TRACKER_BY_ID[class_id] = cls


def reduce_by_name(member: Enum) -> Any:
    """Reduce a member of any Enum to its name, and a combination of flags to theirs."""
    cls = type(member)
    if member._name_ in cls.__members__:
        return find_member, (cls, member._name_, member._value_, _member_names(cls))
    if isinstance(member, Flag) and (flags := [*member]) and reduce(or_, flags) == member:
        return reduce, (or_, flags)
    return NotImplemented


@lru_cache(maxsize=256)
def _member_names(cls: type[Enum]) -> tuple[str, ...]:
    """Return the same tuple for each member, so that a pickle contains it only once."""
    return tuple(cls.__members__)


def members_with_aliases(cls: type[Enum]) -> dict[str, Enum]:
    """Return an Enum's members by all their names."""
    # In cloudpickle's copy of an Enum, an alias is only a class attribute.
    return {name: each for name, each in vars(cls).items() if type(each) is cls} | dict(cls.__members__)


def find_member(cls: type[Enum], name: str, value: Any, senders_names: tuple[str, ...]) -> Enum:
    """Return the member that stands for one of another version of an Enum. Stored pickles refer to this function."""
    members = cls.__members__ if name in cls.__members__ else members_with_aliases(cls)
    if name in members:
        return members[name]
    # The member may have been renamed. An equal number is no sign of that, because auto() passes numbers on.
    if not isinstance(value, int):
        for member in cls.__members__.values():
            if member._value_ == value and member._name_ not in senders_names:
                return member
    error = MissingMember(
        f"the receiver's {cls.__name__} has no member {name}; keep that member, if only as an alias, or "
        f"{UPDATE_RECEIVER}"
    )
    error.member = f"{cls.__name__}.{name}"
    raise error


def find_upgraded_member(cls: type[Enum], name: str, old_values: dict[str, Any]) -> Enum:
    """Do what `find_member` does, for an upgrade up to 0.5.0, which also followed a renamed member by its number."""
    members = members_with_aliases(cls)
    value = old_values[name]
    if name not in members and isinstance(value, int):
        # If auto() has passed the number on, another member's value has changed, or a value has been added.
        keeps_values = all(members[each]._value_ == old for each, old in old_values.items() if each in members)
        new_values = [each._value_ for each in members.values()]
        if keeps_values and value in new_values and all(each in old_values.values() for each in new_values):
            return cls(value)
    return find_member(cls, name, value, tuple(old_values))


def _decompose(part: Any) -> tuple[str, Any]:
    """Return the parts of a definition that do not change while a class is used, or when Ray copies it."""
    if not (isinstance(part, type) and is_by_value(part)):
        return decompose_definition(part)
    attributes = {name: value for name, value in defined_attributes(part).items() if name not in _CACHES}
    if issubclass(part, Enum):  # its private tables grow with each combination of flags
        members = {name: member.value for name, member in part.__members__.items()}
        attributes = members | {name: value for name, value in attributes.items() if type(value) is FunctionType}
        attributes.pop("_generate_next_value_", None)
    elif issubclass(part, Struct):  # its defaults and options are not attributes
        attributes["__struct_config__"] = describe_struct(part)
    return "class", [part.__name__, type(part), part.__bases__, attributes]


@lru_cache(maxsize=1024)
def _key_of_name(qualified_name: str) -> str:
    return f"{ID_PREFIX}{blake2b(qualified_name.encode()).hexdigest()}"[:NAME_KEY_CHARS]


def positional_fields(cls: type) -> tuple[str, ...]:
    """Return a class's fields if its pickles omit their names, as for a named tuple or a frozen, slotted dataclass."""
    if issubclass(cls, tuple):
        return tuple(map(str, getattr(cls, "_fields", ())))
    if getattr(cls.__getstate__, "__module__", None) == "dataclasses":
        return tuple(getattr(cls, "__dataclass_fields__", ()))
    return ()


def _key_of_class(cls: type) -> str:
    # With other positional fields, it has to be another class, or it would mix up the values.
    return _key_of_name(" ".join((cls.__qualname__, *positional_fields(cls))))


def has_stable_id(cls: type) -> bool:
    """Return whether a class has an id from `assign_id`. The classes that releases have stored have random ones."""
    return _id_of(cls).startswith(ID_PREFIX)


def was_pickled(cls: type) -> bool:
    """Return whether cloudpickle has written or loaded a class by value, and so keeps track of its identity."""
    return bool(_id_of(cls))


def _id_of(cls: type) -> str:
    return cloudpickle._DYNAMIC_CLASS_TRACKER_BY_CLASS.get(cls, "")  # type: ignore[no-any-return]


def name_key(cls: type) -> str:
    """Return a class's name key. A copy of a nested class has lost its qualified name, but not its id."""
    class_id = _id_of(cls)
    return class_id[:NAME_KEY_CHARS] if class_id.startswith(ID_PREFIX) else _key_of_class(cls)


def _table(classes: Iterable[type]) -> Table:
    table: Table = {}
    for cls in filter(is_of_script, classes):
        table.setdefault(name_key(cls), []).append(cls)
    return table


@lru_cache(maxsize=256)
def _classes_of_actor(kind: type) -> Table:
    """Return the script's classes that are shipped with an actor's class."""
    return _table(part for part in reversed(shipped_parts(kind)) if isinstance(part, type))


def _classes_of_caller() -> Table:
    """Return the classes of this process's script. In a task or an actor, Ray has loaded them."""
    from_ray = getattr(sys.modules.get("ray.cloudpickle.cloudpickle"), "_DYNAMIC_CLASS_TRACKER_BY_CLASS", {})
    return _table([*from_ray]) | _table(_defined_in(sys.modules["__main__"], ""))


def _defined_in(owner: Any, prefix: str) -> Iterator[type]:
    for name, value in [*vars(owner).items()]:
        cls = value if issubclass(type(value), type) else _decorated_class(value)
        if cls is not None and cls.__qualname__ == f"{prefix}{name}" and is_of_script(cls):
            yield cls
            yield from _defined_in(cls, f"{cls.__qualname__}.")


def _decorated_class(value: Any) -> type | None:
    """Return the class that a value stands for, if the value is what ``@rayrdma.replicated`` has made of it."""
    if not type(value).__flags__ & HEAP_TYPE_FLAG:  # each result searches all globals, and the lookup below is slow
        return None
    kind = getattr_static(value, "_kind", None)
    return kind if issubclass(type(kind), type) else None


def successor_of(cls: type, kind: type) -> type | None:
    """Return the class of the same name that is shipped with the actor's class ``kind``, if there is one."""
    candidates = _classes_of_actor(kind).get(name_key(cls), []) if is_of_script(cls) else []
    # Upgrades that a release has stored must replay as they ran, and their classes have random ids.
    return next((each for each in reversed(candidates) if has_stable_id(each)), None)


class ReceivingUnpickler(Unpickler):
    """Loads arguments or a result with the receiver's classes, whose code it leaves unchanged.

    Args:
        kind: the class of the actor that receives the value; None if a caller does.
    """

    def __init__(self, data: bytes, kind: type | None) -> None:
        super().__init__(data)
        self._is_caller = kind is None
        self._table = _classes_of_caller() if kind is None else _classes_of_actor(kind)
        self._own: set[type] = set()

    def find_class(self, module: str, name: str) -> Any:
        found = super().find_class(module, name)
        wrappers: dict[str, Callable[..., Any]] = {
            "_make_skeleton_class": self._make_class,
            "_make_skeleton_enum": self._make_enum,
            "_class_setstate": self._fill_class,
        }
        return partial(wrappers[name], found) if module == cloudpickle.__name__ and name in wrappers else found

    def _make_class(self, make: Callable[..., type], *args: Any) -> type:
        _, name, bases, members, class_id, *_ = args
        own = self._find_own(class_id, members.get("__module__"), name, bases)
        return make(*args) if own is None else own

    def _make_enum(self, make: Callable[..., type], *args: Any) -> type:
        bases, _, qualified_name, _, module, class_id, *_ = args
        own = self._find_own(class_id, module, qualified_name, bases)
        return make(*args) if own is None else own

    def _fill_class(self, fill: Callable[[type, Any], type], cls: type, state: Any) -> type:
        return cls if cls in self._own else fill(cls, state)

    def _find_own(self, class_id: str, module: str, name: str, bases: tuple[Any, ...]) -> type | None:
        if class_id.startswith(ID_PREFIX):
            key = class_id[:NAME_KEY_CHARS]
        # A release has pickled this class. An actor must replay such a call as it ran, but a caller need not.
        elif self._is_caller and module in SCRIPT_MODULES and class_id not in cloudpickle._DYNAMIC_CLASS_TRACKER_BY_ID:
            key = _key_of_name(name)
        else:
            return None
        # Another script may use the name for something else.
        alike = [cls for cls in self._table.get(key, ()) if _base_names(cls) == _names(bases)]
        if not alike:
            return None
        same = [cls for cls in alike if _id_of(cls) == class_id]
        own = (same or alike)[-1]
        self._own.add(own)
        return own


def _base_names(cls: type) -> list[str]:
    return _names(cloudpickle._get_bases(cls))


def _names(bases: Iterable[Any]) -> list[str]:
    return [str(getattr(base, "__name__", "")) for base in bases]
