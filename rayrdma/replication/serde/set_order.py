"""Changes the order of the sets in a copy of a state, to find out whether a method depends on that order."""

from __future__ import annotations

import gc
from types import FunctionType, MethodType, ModuleType
from typing import Any

from rayrdma.replication.serde.awaitables import LOOP_TYPES

MAX_SEARCHED_PARTS = 200_000
"""How many objects of a state are searched for sets."""
TABLE_GROWTH_FACTOR = 8
"""By what factor the hash table of a copy's set is enlarged, which changes the order of its elements."""
_SHARED_TYPES = type, ModuleType, FunctionType, MethodType, *LOOP_TYPES


def reorder_sets(copy: Any, original: Any) -> None:
    """Change the order of the sets in a copy, except those that it shares with its original."""
    sets = _sets_in(copy)
    shared = {*map(id, sets and _sets_in(original))}  # for example in an enum's member, which is not copied
    for each in sets:
        if id(each) not in shared:
            _reorder(each)


def _sets_in(value: Any) -> list[set[Any]]:
    seen = {id(value): value}
    level = [value]
    while level and len(seen) < MAX_SEARCHED_PARTS:
        inner = {id(each): each for each in filter(gc.is_tracked, gc.get_referents(*level))}
        skipped = {kind for kind in {*map(type, inner.values())} if issubclass(kind, _SHARED_TYPES)}
        level = [each for key, each in inner.items() if key not in seen and type(each) not in skipped]
        seen |= inner
    return [each for each in seen.values() if type(each) is set and len(each) > 1]


def _reorder(elements: set[Any]) -> None:
    """Change the order of a set in place. Removing elements one by one does not shrink its table."""
    padding = [object() for _ in range(TABLE_GROWTH_FACTOR * len(elements))]
    elements.update(set(padding))
    for each in padding:
        elements.remove(each)
