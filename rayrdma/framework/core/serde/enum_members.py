"""Pickles the members of the user's Enums by name, and a combination of flags by the names of its single flags.

Python pickles a member by its value, which ``auto()`` gives to another member as soon as a release inserts one. A
caller, a message or a primitive's state may well be from another release than the process that loads it.
"""

from __future__ import annotations

import sys
from enum import Enum, Flag
from functools import lru_cache, reduce
from operator import or_
from typing import Any

from rayrdma.framework.core.serde.definitions import is_importable
from rayrdma.framework.core.serde.references import follows
from rayrdma.framework.core.serde.script_classes import (
    assign_id,
    find_member,
    has_stable_id,
    members_with_aliases,
    reduce_by_name,
)
from rayrdma.framework.earlier import rules


def reduce_module_member(member: Enum) -> Any:
    """Reduce a member of an Enum in one of the user's modules to its name. Return NotImplemented for any other."""
    cls = type(member)
    if not _is_users(cls) or not follows(rules.PICKLES_BY_NAME):
        return NotImplemented
    if combination := split_flags(member):
        return join_flags, (cls, *combination)
    return (
        (find_member, (cls, member._name_, member._value_, ())) if member._name_ in cls._member_map_ else NotImplemented
    )


def reduce_member(member: Enum) -> Any:
    """Reduce a member of a script's Enum to its name. Its value may be another member's in the receiver's version."""
    cls = type(member)
    assign_id(cls)
    if not has_stable_id(cls):  # upgrades that a release has stored must replay as they ran
        return NotImplemented
    return reduce_by_meaning(member) if follows(rules.PICKLES_BY_NAME) else reduce_by_name(member)


def reduce_by_meaning(member: Enum) -> Any:
    """Reduce a combination of flags to its single flags, and any other member to its name."""
    combination = split_flags(member)
    return (join_flags, (type(member), *combination)) if combination else reduce_by_name(member)


def split_flags(member: Enum) -> tuple[list[Flag], int] | None:
    """Return the single flags in a combination, and its bits that have no name. Return None for any other member.

    A combination's own name does not identify it, because the next release may add a flag to one such as ``ALL``.
    """
    if not isinstance(member, Flag):
        return None
    bits = member._value_
    flags = [each for each in type(member) if each._value_ & bits == each._value_ > 0]
    unnamed_bits = bits - sum(each._value_ for each in flags)
    # A single flag has only its name, and so has a mask whose bits have no names of their own.
    if member._name_ in type(member)._member_map_ and (unnamed_bits or len(flags) == 1):
        return None
    return flags, unnamed_bits


def join_flags(cls: type[Flag], flags: list[Flag], unnamed_bits: int) -> Flag:
    """Return the combination that `split_flags` has split. Stored pickles refer to this function."""
    return cls(reduce(or_, (each._value_ for each in flags), unnamed_bits))


def convert_member(member: Enum, cls: Any) -> Any:
    """Return the member of another version of a script's Enum that stands for ``member``."""
    reduced = reduce_member(member)
    function, arguments = (None, []) if reduced is NotImplemented else reduced
    if function is join_flags:
        return join_flags(cls, [convert_member(flag, cls) for flag in arguments[1]], arguments[2])
    for name, each in members_with_aliases(type(member)).items():  # the other version may know it by an alias
        if each is member and name in cls.__members__ and member._name_ not in cls.__members__:
            return cls[name]
    if function is None:
        return cls(member._value_)
    if function is find_member:
        return find_member(cls, *arguments[1:])
    return reduce(or_, [convert_member(flag, cls) for flag in arguments[1]])


@lru_cache(maxsize=1024)
def _is_users(cls: type[Enum]) -> bool:
    package = cls.__module__.partition(".")[0]
    has_own_reducer = getattr(cls.__reduce_ex__, "__qualname__", "") not in ("Enum.__reduce_ex__", "Flag.__reduce_ex__")
    return (
        package != "rayrdma" and package not in sys.stdlib_module_names and not has_own_reducer and is_importable(cls)
    )
