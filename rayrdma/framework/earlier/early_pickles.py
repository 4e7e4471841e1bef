"""Lets a restore compute digests as the patch release of Python did that has stored them.

A digest covers what pickle sees of a value. The first releases of Python 3.11 pickle the member of an enum by its name,
and later ones by its value. Both kinds of digest are in storage, so a snapshot records which classes had the early
form.

Releases up to 0.3.0 have recorded nothing. Their digests cover the whole buffers behind an Arrow slice, and ignore
``ray.util.register_serializer``, so their commands are replayed with such pickles.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from enum import Enum, Flag
from ipaddress import IPv6Address
from operator import or_
from types import SimpleNamespace
from typing import Any

from rayrdma.process_state import per_process

_IS_EARLY = {
    "Enum": "getattr" in Enum.__reduce_ex__.__code__.co_names,
    "Flag": "__reduce_ex__" in vars(Flag),
    "IPv6Address": "__reduce__" not in vars(IPv6Address),
}
EARLY_PICKLES = tuple(name for name, is_early in _IS_EARLY.items() if is_early)
"""The classes whose instances this Python pickles in the early form."""
_imitated: Collection[str] | None = None
_process = per_process(lambda: SimpleNamespace(imitates_release=False))
_IMITATES_RELEASE = ContextVar("whether values are pickled and hashed as in release 0.3.0", default=False)


def imitate(early_pickles: tuple[str, ...] | None, ignores_serializers: bool = False) -> None:
    """Compute this process's digests as a Python with these `EARLY_PICKLES` does, and optionally as release 0.3.0."""
    global _imitated
    _imitated = None if early_pickles == EARLY_PICKLES else early_pickles
    _process.imitates_release = ignores_serializers


@contextmanager
def imitating_release(is_needed: bool) -> Iterator[None]:
    """Pickle and hash values as release 0.3.0 does, in the ``with`` block.

    Even after a restore, a replica may replay one of that release's commands to recreate a coroutine.
    """
    token = _IMITATES_RELEASE.set(is_needed)
    try:
        yield
    finally:
        _IMITATES_RELEASE.reset(token)


def imitates_release() -> bool:
    """Return whether values must be pickled and hashed as in release 0.3.0."""
    return bool(_process.imitates_release) or _IMITATES_RELEASE.get()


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
