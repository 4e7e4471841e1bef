"""Hashes the value of a result, because equal values may be pickled to different bytes."""

from __future__ import annotations

import gc
from marshal import dumps
from typing import Any
from zlib import crc32

from rayrdma.replication.serde.digest import MARSHAL_TYPES, MARSHAL_VERSION, MAX_ROUNDS, decompose_part, digest

_CONTAINERS = frozenset({list, tuple, dict, set, frozenset})
_BUILT_IN = _CONTAINERS | MARSHAL_TYPES
MAX_ITEMS_PER_BYTE = 4
"""A value with more items than this for each byte of its pickle has shared parts or cycles, which marshal repeats."""


def result_digest(value: Any, pickled_bytes: int) -> int:
    """Return a hash that is equal for equal results. Callers wait for it, so it avoids `digest` where it can."""
    if _is_built_in_tree(value, MAX_ITEMS_PER_BYTE * pickled_bytes):
        return crc32(dumps(value, MARSHAL_VERSION))  # marshal sorts the elements of sets
    return digest(value, _decompose_with_checksums)


def _is_built_in_tree(value: Any, max_items: int) -> bool:
    level = [value]
    for _ in range(MAX_ROUNDS):
        kinds = {*map(type, level)}
        if kinds <= MARSHAL_TYPES:
            return True
        if not kinds <= _BUILT_IN:
            return False
        containers = [each for each in level if type(each) in _CONTAINERS]
        max_items -= sum(map(len, containers))
        if max_items < 0:
            return False
        level = gc.get_referents(*containers)
    return False


def _decompose_with_checksums(part: Any) -> tuple[str, Any]:
    """Decompose a part of a result. The bytes of a large one take much longer to digest than their checksum."""
    tag, content = decompose_part(part)
    if bytes in map(type, content):
        content = [crc32(each) if type(each) is bytes else each for each in content]
    return tag, content


def unordered_digest(value: Any) -> int:
    """Return a digest that ignores the order within all lists, tuples and dicts."""
    return digest(value, _decompose_without_order)


def _decompose_without_order(part: Any) -> tuple[str, Any]:
    if type(part) not in (list, tuple, dict):
        return decompose_part(part)
    items = [*part.items()] if type(part) is dict else part
    scalars = sorted(dumps(each, MARSHAL_VERSION) for each in items if type(each) in MARSHAL_TYPES)
    return "set", [type(part).__name__, *scalars, *(each for each in items if type(each) not in MARSHAL_TYPES)]
