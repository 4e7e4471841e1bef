"""Keeps the meaning of a record that one release of the user's code pickles, and another loads.

An upgrade converts only an actor's attributes. The arguments of timers, retained results, the items of primitives and
the calls of older jobs are loaded without their old classes, so each pickle must say what its values mean:

* A record that Python pickles by position is pickled with the names of its fields.
* A pydantic model that holds the numbers of Enum members is pickled with those members.
* An attrs class with slots is pickled so that its loading notices a renamed field.
* A record that arrives without a field gets its default, unless a pydantic model has lacked it at its sender too.
"""

from __future__ import annotations

import copyreg
import pickle
import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from copy import copy
from enum import Enum
from functools import lru_cache, partial
from inspect import getattr_static
from types import FunctionType
from typing import Any, TypeAlias, get_args

from msgspec import Struct

from rayrdma.framework.core.serde.declared import (
    Attribute,
    assign,
    declared_attributes,
    fields_of,
    has_class_default,
    is_constant,
    may_stay_unset,
    values_of,
)
from rayrdma.framework.core.serde.digest import HEAP_TYPE_FLAG, PICKLE_HOOKS, cached_property_names, digest
from rayrdma.framework.core.serde.factories import check_repeatable
from rayrdma.framework.core.serde.references import IS_NEW_CALL, RECEIVER, RUNNING_METHOD, follows
from rayrdma.framework.core.serde.registered import has_serializer
from rayrdma.framework.core.serde.script_classes import UPDATE_RECEIVER, Misfit, positional_fields
from rayrdma.framework.core.serde.structs import has_post_init, new_struct
from rayrdma.framework.earlier import rules
from rayrdma.transports.blobs.pickles import Unpickler

Names: TypeAlias = tuple[str, ...]
_RECORD_MARKS = "__dataclass_fields__", "__attrs_attrs__", "__pydantic_fields__"
_RECORD_LIBRARIES = "builtins", "collections", "dataclasses", "attr", "pydantic", "msgspec"
_EXCLUDED = "excluded "
"""Precedes a field's name in ``model_fields_set`` from the sender to the receiver. Stored pickles contain it."""
_is_repacking = ContextVar("whether values are pickled that were loaded without their defaults", default=False)


def reduce_record(part: Any) -> Any:
    """Reduce a record whose ordinary pickle would depend on its release. Return NotImplemented for any other value."""
    cls: type = type(part)
    reducer = record_reducer(cls)
    # A reducer can be registered at any time, so that is not cached.
    if reducer is None or cls in copyreg.dispatch_table or not follows(rules.PICKLES_BY_NAME):
        return NotImplemented
    return reducer(part)


@lru_cache(maxsize=1024)
def record_reducer(cls: type) -> Callable[[Any], Any] | None:
    """Return the function that `reduce_record` uses for the instances of a class, if any."""
    package = str(cls.__module__).partition(".")[0]
    if package == "rayrdma" or package in sys.stdlib_module_names or pickles_itself(cls):
        return None
    if names := _positions(cls):
        return partial(_reduce_tuple if issubclass(cls, tuple | Struct) else _reduce_slots, names)
    if hasattr(cls, "__attrs_attrs__") and hasattr(cls, "__setstate__") and not issubclass(cls, BaseException):
        return _reduce_attrs
    if hasattr(cls, "__pydantic_fields__") and getattr(cls, "model_config", {}).get("use_enum_values"):
        annotations = (info.annotation for info in cls.__pydantic_fields__.values())
        if numbers := tuple((type(each), each.name, each.value) for each in _numbered_members(annotations)):
            return partial(_reduce_model, numbers)
    return None


@lru_cache(maxsize=1024)
def pickles_itself(cls: type) -> bool:
    """Return whether a class has its own way of pickling, which may omit or convert its fields on purpose."""
    hooks = {"__setstate__", *PICKLE_HOOKS} - {"__slots__", "__class__", "__getattribute__"}
    # attrs gives its hooks the name of the user's module, so only their globals show where they come from.
    functions = (
        vars(base)[name] for base in cls.__mro__ if "_fields" not in vars(base) for name in hooks & {*vars(base)}
    )
    modules = (getattr(getattr(each, "__func__", each), "__globals__", {}).get("__name__") for each in functions)
    return any(module is not None and module.partition(".")[0] not in _RECORD_LIBRARIES for module in modules)


@lru_cache(maxsize=1024)
def _positions(cls: type) -> Names:
    if issubclass(cls, Struct):
        return () if cls.__dictoffset__ and not has_post_init(cls) else cls.__struct_fields__
    return () if issubclass(cls, Enum) else positional_fields(cls)


def _numbered_members(annotations: Iterable[Any]) -> Iterator[Enum]:
    for annotation in annotations:
        if isinstance(annotation, type(Enum)):
            yield from (each for each in annotation.__members__.values() if type(each.value) is int)
        yield from _numbered_members(get_args(annotation))


def _reduce_tuple(names: Names, part: Any) -> Any:
    if isinstance(part, Struct):
        return new_record, (type(part), names, *(getattr(part, name) for name in names)), _dict_of(part)
    return new_record, (type(part), names, *part), part.__getstate__()


def _dict_of(part: Struct) -> dict[str, Any] | None:
    return getattr(part, "__dict__", None) or None


def _reduce_slots(names: Names, part: Any) -> Any:
    return *part.__reduce_ex__(pickle.HIGHEST_PROTOCOL)[:2], (names, *part.__getstate__()), None, None, set_fields


def _reduce_attrs(part: Any) -> Any:
    return *(*part.__reduce_ex__(pickle.HIGHEST_PROTOCOL), None, None, None)[:5], set_attrs_state


def _reduce_model(numbers: tuple[Any, ...], part: Any) -> Any:
    function, arguments, state, *_ = part.__reduce_ex__(pickle.HIGHEST_PROTOCOL)
    return function, arguments, (numbers, state), None, None, set_model_state


def reduce_sent_model(part: Any) -> Any:
    """Reduce a pydantic model so that the receiver does not fill in a field that it lacks on purpose."""
    cls: Any = type(part)
    if cls.__pydantic_fields__.keys() <= vars(part).keys() or _is_repacking.get() or not follows(rules.PICKLES_BY_NAME):
        return NotImplemented
    # A primitive fills in nothing, so its items may just be older than their class.
    context = RUNNING_METHOD.get(None)
    if cls in copyreg.dispatch_table or (context is not None and is_primitive(type(context.value))):
        return NotImplemented
    marked = copy(part)
    missing = (cls.__pydantic_fields__.keys() & _expected_fields(cls).keys()) - vars(part).keys()
    marked.model_fields_set.update(_EXCLUDED + name for name in missing)
    reduced = reduce_record(marked)
    return marked.__reduce_ex__(pickle.HIGHEST_PROTOCOL) if reduced is NotImplemented else reduced


@contextmanager
def repacking() -> Iterator[None]:
    """Leave it to the receiver to fill in the fields that the models which are pickled in this block lack."""
    token = _is_repacking.set(True)
    try:
        yield
    finally:
        _is_repacking.reset(token)


def is_primitive(cls: type) -> bool:
    """Return whether an actor's class is that of a primitive."""
    return cls.__module__.startswith("rayrdma.")


def new_record(cls: Any, names: Names, *values: Any) -> Any:
    """Create a named tuple or a ``msgspec.Struct``. Stored pickles refer to this function."""
    if issubclass(cls, tuple) and getattr(cls, "_fields", names) == names:
        return cls.__new__(cls, *values)
    named = _by_current_names(cls, names, values)
    for name in _positions(cls):
        if name not in named:
            check_repeatable(cls, name)
    if has_post_init(cls):
        return new_struct(cls, named)
    try:
        return cls(**named)
    except TypeError as error:
        raise Misfit(f"a {cls.__name__} of another release lacks a field ({error}); give it a default") from None


def set_fields(part: Any, state: tuple[Any, ...]) -> None:
    """Set the fields of a frozen dataclass with slots. Stored pickles refer to this function."""
    cls: type = type(part)
    names, *values = state
    # A __setstate__ of the user's converts the list that pickle would pass.
    if names == _positions(cls) or (pickles_itself(cls) and hasattr(cls, "__setstate__")):
        part.__setstate__(values)
        return
    named = _by_current_names(cls, names, values)
    for name, value in named.items():
        object.__setattr__(part, name, value)
    _fill_slots(part, named)


def _fill_slots(part: Any, present: Collection[str]) -> None:
    """Fill in defaults at once, because a record with an empty slot could not be hashed or pickled again."""
    cls: type = type(part)
    for name, attribute in _expected_fields(cls).items():
        if name not in present and attribute.default is not None and attribute.is_certain:
            check_repeatable(cls, name)
            assign(part, name, attribute.default())


def set_attrs_state(part: Any, state: dict[str, Any]) -> None:
    """Set the state of an attrs class with slots. Stored pickles refer to this function."""
    cls: type = type(part)
    _check_not_renamed(cls, state)
    # attrs ignores an unknown name. A caller may do that, but an actor would lose the value.
    receiver = RECEIVER.get(None)
    if (IS_NEW_CALL.get() or (receiver and is_primitive(receiver))) and not pickles_itself(cls):
        for name in (name for name in state if not hasattr(cls, name) and name not in dict(fields_of(cls))):
            raise _has_no_field(cls, name)
    set_state(part, state)
    _fill_slots(part, values_of(part))


def _check_not_renamed(cls: type, names: Collection[str]) -> None:
    """Raise Misfit if a record may have renamed a slot. Once the value is dropped, `fill_fields` cannot see that."""
    if missing := [name for name in _expected_fields(cls) if name not in names]:
        for name in (name for name in names if not hasattr(cls, name)):
            raise _lacks(cls, missing[0], f"which may be another name for its {name}")


def set_model_state(part: Any, both: tuple[Any, Any]) -> None:
    """Set the state of a pydantic model with ``use_enum_values``. Stored pickles refer to this function."""
    numbers, state = both
    for enum, name, number in numbers:
        member = enum.__members__.get(name) or enum._value2member_map_.get(number)
        if member is not None and member.value != number:
            raise Misfit(
                f"{type(part).__name__} holds numbers (use_enum_values), and {enum.__name__}.{name} is no longer "
                f"{number}; keep the members' numbers, and add new members at the end"
            )
    set_state(part, state)


def set_state(part: Any, state: Any) -> None:
    """Give a new instance its state as pickle would, but skip the value of a slot that its class no longer has."""
    cls: type = type(part)
    if hasattr(cls, "__setstate__"):
        part.__setstate__(state)
        return
    in_dict, in_slots = state if type(state) is tuple else (state, {})
    if cls.__dictoffset__:
        vars(part).update(in_dict or {})
    else:
        in_slots = (in_dict or {}) | in_slots
        _check_not_renamed(cls, in_slots)
    for name, value in in_slots.items():
        if cls.__dictoffset__ or hasattr(cls, name):
            setattr(part, name, value)


def _by_current_names(cls: type, names: Names, values: Sequence[Any]) -> dict[str, Any]:
    """Return the values of another release's record by the fields of this one."""
    current = _positions(cls) or names
    if current != names and keeps_order(names, current):  # an unknown name in the same place is a renamed field
        names = (*current[: len(names)], *names[len(current) :])
    named = dict(zip(names, values, strict=True))
    for name in [name for name in names if name not in current]:
        if RECEIVER.get(...) is not None:  # a caller may ignore a field, but an actor would lose its value
            raise _has_no_field(cls, name)
        del named[name]
    return named


def _has_no_field(cls: type, name: str) -> Misfit:
    return Misfit(f"the receiver's {cls.__name__} has no field {name}; keep that field, or {UPDATE_RECEIVER}")


def check_key(key: Any) -> None:
    """Raise Misfit if a record in a key has a field that its class lacks, and so would equal a different key."""
    parts, seen = [key], set()
    for part in parts:  # the loop appends to the list
        if id(part) in seen:
            continue
        seen.add(id(part))
        cls: type = type(part)
        if isinstance(part, tuple | frozenset):
            parts += part
        elif (known := _known_names(cls)) is not None:
            # A private attribute is usually a cache.
            values = {name: value for name, value in values_of(part).items() if not name.startswith("_")}
            for name in (name for name in values if name not in known):
                raise _has_no_field(cls, name)
            parts += values.values()


@lru_cache(maxsize=1024)
def _known_names(cls: type) -> set[Any] | None:
    """Return the attributes that a record declares, or that its methods may set. Return None for any other class."""
    if str(cls.__module__).startswith("rayrdma.") or not is_record(cls):
        return None
    members = (getattr(each, "fget", each) for base in cls.__mro__ for each in vars(base).values())
    functions = (getattr(each, "__func__", each) for each in members)
    codes = [each.__code__ for each in functions if isinstance(each, FunctionType)]
    return {*dir(cls), *declared_attributes(cls), *(name for each in codes for name in each.co_names + each.co_consts)}


def keeps_order(old_fields: Names, new_fields: Names) -> bool:
    """Return whether the fields that two versions of a class share have the same positions in both."""
    return all(old_fields.index(name) == position for position, name in enumerate(new_fields) if name in old_fields)


def is_record(cls: type) -> bool:
    """Return whether a class lists its fields, and leaves its pickling to the library that has created it."""
    return any(hasattr(cls, mark) for mark in _RECORD_MARKS) and not pickles_itself(cls)


@lru_cache(maxsize=1024)
def _expected_fields(cls: type) -> dict[str, Attribute]:
    """Return the fields with defaults that each instance of one of the user's records has."""
    if str(cls.__module__).startswith("rayrdma.") or not is_record(cls):
        return {}
    declared = declared_attributes(cls)
    # A dataclass leaves such a field's constant default in its class.
    optional = {name for name, field in getattr(cls, "__dataclass_fields__", {}).items() if not field.init}
    return {
        name: declared[name]
        for name, default in fields_of(cls)
        if default is not None and not (has_class_default(cls, name) and (name in optional or _is_managed(cls, name)))
        if not may_stay_unset(cls, name)
    }


def _is_managed(cls: type, name: str) -> bool:
    return hasattr(type(getattr_static(cls, name)), "__get__")


def fill_fields(parts: Iterable[Any]) -> None:
    """Give the records among some values the defaults of the fields that they lack.

    Raises:
        Misfit: a default would stand in for another value.
    """
    for part in parts:
        cls: type = type(part)
        expected = _expected_fields(cls)
        if not expected or _has_all(part, expected):
            continue
        present = values_of(part)
        for name in [name for name in expected if name not in present]:
            attribute = expected[name]
            if _EXCLUDED + name in present.get("__pydantic_fields_set__", ()):
                part.model_fields_set.remove(_EXCLUDED + name)
                continue
            if attribute.default is None or not attribute.is_certain:
                reason = f"which {attribute.setter} sets"
            elif unknown := [each for each in present if not (hasattr(cls, each) or each in declared_attributes(cls))]:
                reason = f"which may be another name for its {unknown[0]}"
            else:
                check_repeatable(cls, name)
                assign(part, name, attribute.default())
                continue
            raise _lacks(cls, name, reason)


def _has_all(part: Any, expected: dict[str, Attribute]) -> bool:
    """Return True if a quick test shows that an instance has these fields."""
    if type(part).__dictoffset__:
        return bool(expected.keys() <= vars(part).keys())
    return all(map(partial(hasattr, part), expected))


def _lacks(cls: type, name: str, reason: str) -> Misfit:
    return Misfit(f"a {cls.__name__} of another release lacks {name}, {reason}; set it in {cls.__name__}.__setstate__")


def chosen_fields(part: Any) -> dict[str, Any] | None:
    """Return the values of a record that are not constant defaults, by name. Return None for any other value.

    A release that adds a field with a default does not change the result.
    """
    cls: type = type(part)
    if str(cls.__module__).startswith("rayrdma.") or has_serializer(cls):
        return None
    # A built-in base, such as list, has content besides the attributes.
    if is_record(cls) and all(base.__flags__ & HEAP_TYPE_FLAG for base in cls.__mro__[:-1]):
        # Of pydantic's own attributes, the set of assigned fields would only repeat what the values say.
        values = {
            name: value
            for name, value in values_of(part).items()
            if name not in ("__pydantic_fields_set__", "__pydantic_private__", *cached_property_names(cls))
        }
        defaults = {name: default() for name, default in fields_of(cls) if default and is_constant(default)}
    elif isinstance(part, tuple) and record_reducer(cls) is not None:
        values = dict(zip(_positions(cls), part, strict=True)) | values_of(part)
        defaults = getattr(cls, "_field_defaults", {})
    else:
        return None
    return {
        name: value for name, value in values.items() if name not in defaults or not _is_same(value, defaults[name])
    }


def _is_same(value: Any, default: Any) -> bool:
    # Unlike ==, a digest tells 1 from True, and can compare arrays.
    return value is default or (type(value) is type(default) and digest(value) == digest(default))


class RecordUnpickler(Unpickler):
    """An unpickler that calls `fill_fields`. It searches the loaded objects only if it has met a record's class."""

    _has_records = False

    def find_class(self, module: str, name: str) -> Any:
        found = super().find_class(module, name)
        self._has_records |= isinstance(found, type) and bool(_expected_fields(found))
        return found

    def load(self) -> Any:
        value = super().load()
        if self._has_records:
            fill_fields(self.memo.copy().values())
        return value
