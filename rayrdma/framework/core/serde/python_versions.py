"""Hides how the pickles of the standard library's classes differ between versions of Python.

A state that Python 3.11 has stored must work under a later one, and have the same digest there.
"""

from __future__ import annotations

import asyncio
import queue
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from pathlib import PurePath
from typing import Any

from rayrdma.framework.earlier.early_pickles import as_imitated

HAS_OTHER_PICKLES = sys.version_info >= (3, 12)
ADDED_ATTRIBUTES: dict[type, dict[str, Any]] = (
    {asyncio.Queue: {"_is_shutdown": False}, queue.Queue: {"is_shutdown": False}} if sys.version_info >= (3, 13) else {}
)
"""The attributes that this Python has and Python 3.11 lacks, with their initial values."""
_is_native = ContextVar("the digest is that of this Python's own pickles", default=False)

# An instance that an earlier Python has pickled finds the attribute on its class.
for _class, _attributes in ADDED_ATTRIBUTES.items():
    for _name, _value in _attributes.items():
        setattr(_class, _name, _value)


def differs_between_pythons(kind: type) -> bool:
    """Return whether `as_in_oldest_python` may change how an instance of a class is reduced."""
    return HAS_OTHER_PICKLES and issubclass(kind, (PurePath, *ADDED_ATTRIBUTES))


def as_in_oldest_python(part: Any, reduced: tuple[Any, ...]) -> tuple[Any, ...]:
    """Return what Python 3.11 would reduce a value to, given what this Python has reduced it to."""
    if not differs_between_pythons(type(part)) or _is_native.get():
        return as_imitated(part, reduced)
    if isinstance(part, PurePath):
        return reduced[0], part.parts, *reduced[2:]
    if len(reduced) < 3 or type(reduced[2]) is not dict:
        return reduced
    added = next(attributes for kind, attributes in ADDED_ATTRIBUTES.items() if isinstance(part, kind))
    state = {name: value for name, value in reduced[2].items() if name not in added or value is not added[name]}
    return *reduced[:2], state, *reduced[3:]


@contextmanager
def native_digests() -> Iterator[None]:
    """Compute digests in the ``with`` block as release b1d32aa9 did under this Python, to compare with a stored one."""
    token = _is_native.set(True)
    try:
        yield
    finally:
        _is_native.reset(token)
