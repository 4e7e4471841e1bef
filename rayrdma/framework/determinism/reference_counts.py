"""Counts the references to a class or a generator's code, which is a cheap sign of new objects with a finalizer.

The collector can run at any time, and free unrelated references. Those stay in the count, or they would hide new ones.
"""

from __future__ import annotations

from functools import partial
from sys import getrefcount
from types import CodeType
from weakref import ref


class _Count:
    def __init__(self, kind: type | CodeType) -> None:
        self.kind = ref(kind, partial(_counts.pop, id(kind)))
        self.collected = self.before_collection = 0


_counts: dict[int, _Count] = {}  # by id, because the code of a class that is loaded again is equal


def count_references(kind: type | CodeType) -> int:
    """Return the number of references, plus those that collections have freed since the first call."""
    if (count := _counts.get(id(kind))) is None:
        count = _counts[id(kind)] = _Count(kind)
    return getrefcount(kind) + count.collected


def record_collection(is_starting: bool) -> None:
    """Record the start or the end of a collection."""
    for count in [*_counts.values()]:
        references = getrefcount(count.kind())
        if is_starting:
            count.before_collection = references
        else:
            count.collected += max(0, count.before_collection - references)
