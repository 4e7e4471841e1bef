"""Matches the keys of a primitive across edits of a script's classes.

A primitive's code refers to no class of a script, so each edit of one arrives as another class, with unequal instances.
The primitive therefore lists the classes of its keys, and converts each key that it receives to those. An edit that
would change which keys are equal is refused.
"""

from __future__ import annotations

import pickle
from collections.abc import Collection
from contextlib import suppress
from enum import Enum
from io import BytesIO
from types import FunctionType
from typing import Any

from rayrdma.model.errors import UsageError
from rayrdma.replication.serde.definitions import is_importable
from rayrdma.replication.serde.digest import MARSHAL_TYPES
from rayrdma.replication.serde.script_classes import convert_member, has_stable_id, is_of_script, name_key

CLASSES_ATTRIBUTE = "key_classes"
"""The attribute of a primitive's state that lists those classes, once a key has had one. Stored states contain it."""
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
    return key if type(key) in MARSHAL_TYPES else stored_keys(owner, (key,), stored, adds)[0]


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
    known = None
    for position, key in enumerate(converted):
        if _is_builtin(key):
            continue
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
    return _script_classes_in([gap for key in stored if not _is_builtin(key) for gap in _Template(key).gaps])


def _is_builtin(key: Any) -> bool:
    return type(key) in MARSHAL_TYPES or (type(key) is tuple and all(map(_is_builtin, key)))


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
    versions = [each for each in known if name_key(each) == name_key(cls)]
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


def _breaking_change(old: type, new: type) -> str:
    """Return how an edit has changed which instances of a class are equal; empty if it has not."""
    if [*getattr(old, "__dataclass_fields__", ())] != [*getattr(new, "__dataclass_fields__", ())]:
        return f"{new.__name__} has other fields now"
    # The members of such an Enum equal their values, and so also the other version's members with those values.
    if issubclass(old, Enum) and issubclass(new, Enum) and new.__eq__ is not object.__eq__:
        for name, member in new.__members__.items():
            if old.__members__.get(name, member).value != member.value:
                return f"{new.__name__}.{name} has another value now"
    return ""
