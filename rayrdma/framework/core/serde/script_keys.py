"""Matches the keys of a primitive across edits of a script's classes.

A primitive's code refers to no class of a script, so each edit of one arrives as another class, with unequal instances.
The primitive therefore lists the classes of its keys, and converts each key that it receives to those. An edit that
would change which keys are equal is refused.
"""

from __future__ import annotations

import pickle
from collections.abc import Collection
from contextlib import suppress
from datetime import date
from decimal import Decimal
from enum import Enum
from io import BytesIO
from types import FunctionType
from typing import Any
from uuid import UUID

from rayrdma.framework.core.serde.definitions import is_importable
from rayrdma.framework.core.serde.digest import MARSHAL_TYPES
from rayrdma.framework.core.serde.enum_members import convert_member
from rayrdma.framework.core.serde.records import check_key
from rayrdma.framework.core.serde.references import follows
from rayrdma.framework.core.serde.script_classes import (
    SCRIPT_MODULES,
    has_stable_id,
    is_of_script,
    name_key,
    positional_fields,
)
from rayrdma.framework.earlier import rules
from rayrdma.model.errors import UsageError

CLASSES_ATTRIBUTE = "key_classes"
"""The attribute of a primitive's state that lists those classes, once a key has had one. Stored states contain it."""
_COMMON_TYPES = MARSHAL_TYPES | {UUID, date, Decimal}
_REMEDY = "undo that edit or use a new primitive, and prefer keys of built-in types"


class _Template(pickle.Pickler):
    """A pickle of a key, with gaps for a script's classes and their Enum members."""

    def __init__(self, key: Any) -> None:
        self._file = BytesIO()
        self.gaps: list[Any] = []
        super().__init__(self._file, pickle.HIGHEST_PROTOCOL)
        try:
            self.dump(key)
        except Exception:  # only cloudpickle can copy this key, so it is used as it is
            self.gaps = []

    def persistent_id(self, part: Any) -> int | None:
        definition = _definition_of(part)
        if not isinstance(definition, type | FunctionType) or is_importable(definition):
            return None
        self.gaps.append(part)
        return len(self.gaps) - 1

    def fill(self, parts: list[Any]) -> Any:
        """Return a copy of the key that has these parts in its gaps."""
        return _Filler(self._file.getvalue(), parts).load()


class _Filler(pickle.Unpickler):
    def __init__(self, data: bytes, parts: list[Any]) -> None:
        super().__init__(BytesIO(data))
        self._parts = parts

    def persistent_load(self, index: int) -> Any:
        return self._parts[index]


def stored_key(owner: Any, key: Any, stored: Collection[Any], adds: bool = False) -> Any:
    """Do what `stored_keys` does, for one key."""
    return key if type(key) in _COMMON_TYPES else stored_keys(owner, (key,), stored, adds)[0]


def stored_keys(owner: Any, keys: Collection[Any], stored: Collection[Any], adds: bool = False) -> list[Any]:
    """Return the form in which a primitive holds each of these keys, or would hold it.

    Args:
        owner: the primitive's state.
        stored: the keys that it holds.
        adds: whether the caller is about to add the keys.
    Raises:
        UsageError: a key's class has been edited so that it cannot be compared with the stored keys.
    """
    converted = [*keys]
    if adds and follows(rules.PICKLES_BY_NAME):
        # A new call is checked before it is logged. This fails a replay under a class that has lost a field since.
        check_key(tuple(key for key in converted if type(key) not in _COMMON_TYPES))
    if _is_without_script_classes(converted):
        return converted
    known = None
    for position, key in enumerate(converted):
        template = _Template(key)
        # Calls that a release has stored must replay as they ran, and their classes have random ids.
        if not any(map(has_stable_id, _script_classes_in(template.gaps))):
            continue
        known = known or _classes_of_keys(owner, stored)
        choices = [_counterparts(gap, known) or [gap] for gap in template.gaps]
        # Under a release, each run of a script has added its own version of a class, so try them all.
        fillings = [[each[min(age, len(each) - 1)] for each in choices] for age in range(max(map(len, choices)))]
        candidates = [*map(template.fill, fillings)]
        converted[position] = next((each for each in candidates if each in stored), candidates[0])
        known = _script_classes_in([*known, *fillings[0]])
    if adds and known:
        setattr(owner, CLASSES_ATTRIBUTE, known)
    return converted


def _classes_of_keys(owner: Any, stored: Collection[Any]) -> list[type]:
    listed: list[type] | None = getattr(owner, CLASSES_ATTRIBUTE, None)
    if listed is not None and stored:  # a release kept no list, and an empty primitive accepts any edit
        return listed
    if _is_without_script_classes([*stored]):
        return []
    return _script_classes_in([gap for key in stored for gap in _Template(key).gaps])


def _is_without_script_classes(keys: list[Any]) -> bool:
    """Return True if a quick test shows that no key contains a class of a script."""
    if _COMMON_TYPES.issuperset(map(type, keys)):
        return True
    try:
        data = pickle.dumps(keys)
    except Exception:  # a class that has arrived by value cannot be pickled by name
        return False
    return not any(module.encode() in data for module in SCRIPT_MODULES)


def _definition_of(part: Any) -> Any:
    return type(part) if isinstance(part, Enum) else part


def _script_classes_in(gaps: list[Any]) -> list[type]:
    definitions = dict.fromkeys(map(_definition_of, gaps))
    return [each for each in definitions if isinstance(each, type) and is_of_script(each)]


def _counterparts(gap: Any, known: list[type]) -> list[Any]:
    """Return what stands for a class or an Enum member in each known version of that class, oldest first."""
    cls = _definition_of(gap)
    if not (isinstance(cls, type) and is_of_script(cls)):
        return []
    versions = [each for each in known if _are_versions(each, cls)]
    changes = [_breaking_change(each, cls) for each in versions]
    # The newest version decides, because a release may have stored versions that conflict with each other.
    if changes and changes[-1]:
        raise UsageError(f"the key cannot be compared with the stored ones, because {changes[-1]}; {_REMEDY}")
    versions = [each for each, change in zip(versions, changes, strict=True) if not change]
    if gap is cls:
        return versions
    members = []
    for version in versions:
        with suppress(AttributeError, ValueError):  # the member is newer than this version
            members.append(convert_member(gap, version))
    return members


def _are_versions(old: type, new: type) -> bool:
    # Positional fields are part of a name key. Named tuples need no conversion, because they compare as tuples.
    if (positional_fields(old) or positional_fields(new)) and not issubclass(new, tuple):
        return old.__name__ == new.__name__
    return name_key(old) == name_key(new)


def _fields_of(cls: type) -> tuple[Any, ...]:
    declared: Any = getattr(cls, "__dataclass_fields__", None) or getattr(cls, "model_fields", ())
    return *declared, bool(getattr(cls, "__slots__", ()))


def _equality_of(cls: type) -> tuple[Any, ...]:
    """Return the code of a class's ``__eq__``, without its position in the file."""
    code = getattr(cls.__eq__, "__code__", None)
    if code is None:
        return ()
    return code.co_code, code.co_names, [each for each in code.co_consts if type(each) in MARSHAL_TYPES]


def _breaking_change(old: type, new: type) -> str:
    """Return how an edit has changed which instances of a class are equal; empty if it has not."""
    if old is new:
        return ""
    if _fields_of(old) != _fields_of(new):
        return f"{new.__name__} has other fields now"
    if _equality_of(old) != _equality_of(new):
        return f"{new.__name__} has another __eq__ now"
    # The members of such an Enum equal their values, and so also the other version's members with those values.
    if issubclass(old, Enum) and issubclass(new, Enum) and new.__eq__ is not object.__eq__:
        for name, member in new.__members__.items():
            if old.__members__.get(name, member).value != member.value:
                return f"{new.__name__}.{name} has another value now"
    return ""
