"""Lets a restore compute digests as the patch release of Python did that has stored them.

A digest covers what pickle sees of a value. The first releases of Python 3.11 pickle the member of an enum by its name,
and later ones by its value. Both kinds of digest are in storage, so a snapshot records which classes had the early
form.
"""

from __future__ import annotations

from collections.abc import Collection
from enum import Enum, Flag
from ipaddress import IPv6Address
from operator import or_
from typing import Any

_IS_EARLY = {
    "Enum": "getattr" in Enum.__reduce_ex__.__code__.co_names,
    "Flag": "__reduce_ex__" in vars(Flag),
    "IPv6Address": "__reduce__" not in vars(IPv6Address),
}
EARLY_PICKLES = tuple(name for name, is_early in _IS_EARLY.items() if is_early)
"""The classes whose instances this Python pickles in the early form."""
_imitated: Collection[str] | None = None


def imitate(early_pickles: tuple[str, ...] | None) -> None:
    """Compute this process's digests as a Python with these `EARLY_PICKLES` does; for None, as this Python does."""
    global _imitated
    _imitated = None if early_pickles == EARLY_PICKLES else early_pickles


def as_imitated(part: Any, reduced: tuple[Any, ...]) -> tuple[Any, ...]:
    """Return what the imitated Python would reduce a value to, given what this Python has reduced it to."""
    if _imitated is None:
        return reduced
    cls: Any = type(part)
    if cls is IPv6Address:
        return cls, (int(part) if "IPv6Address" in _imitated else str(part),)
    # An enum with a reducer of its own is pickled alike everywhere.
    if not isinstance(part, Enum) or cls.__reduce_ex__ not in (Enum.__reduce_ex__, Flag.__reduce_ex__):
        return reduced
    if isinstance(part, Flag) and "Flag" in _imitated:
        return _reduce_early_flag(part)
    return (getattr, (cls, part._name_)) if "Enum" in _imitated else (cls, (part._value_,))


def _reduce_early_flag(flag: Any) -> tuple[Any, ...]:
    cls = type(flag)
    known = flag._value_ & cls._flag_mask_
    lowest = known & -known
    if known and known != flag._value_:
        return or_, (cls(known), flag._value_ ^ known)
    if known != lowest:
        return or_, (cls(known ^ lowest), cls._value2member_map_.get(lowest))
    return (cls, (flag._value_,)) if flag._name_ is None else (getattr, (cls, flag._name_))
