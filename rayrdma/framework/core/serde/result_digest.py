"""Hashes the value of a result, because equal values may be pickled to different bytes."""

from __future__ import annotations

import gc
import sys
from marshal import dumps
from operator import length_hint
from typing import Any
from zlib import crc32

from rayrdma.framework.core.serde.array_digests import has_plain_elements
from rayrdma.framework.core.serde.digest import MARSHAL_TYPES, MARSHAL_VERSION, MAX_ROUNDS, decompose_part, digest

_CONTAINERS = frozenset({list, tuple, dict, set, frozenset})
_BUILT_IN = _CONTAINERS | MARSHAL_TYPES
MAX_ITEMS = 1 << 17
"""Bounds the walk of a value with shared parts or cycles, which marshal would repeat."""
MAX_COPIED_LENGTH = 1 << 24
"""The total length of strings from which marshal's copy of them, one for each occurrence, takes too much memory."""


def result_digest(value: Any) -> int:
    """Return a hash that is equal for equal results. Callers wait for it, so it avoids `digest` where it can."""
    if _is_built_in_tree(value):
        return crc32(dumps(value, MARSHAL_VERSION))  # marshal sorts the elements of sets
    # The bytes of a large result take much longer to digest than their checksum.
    return digest(value, _decompose_without_copies, opens_plain_parts=False, replace_bytes=crc32)


def _is_built_in_tree(value: Any) -> bool:
    """Return whether marshal can hash the value. Equal values get the same answer, whichever parts they share."""
    max_items = MAX_ITEMS
    level = [value]
    for _ in range(MAX_ROUNDS):
        kinds = {*map(type, level)}
        if not kinds <= _BUILT_IN or sum(map(length_hint, level)) > MAX_COPIED_LENGTH:
            return False
        if kinds <= MARSHAL_TYPES:
            return True
        containers = [each for each in level if type(each) in _CONTAINERS]
        max_items -= sum(map(len, containers))
        if max_items < 0:
            return False
        level = gc.get_referents(*containers)
    return False


def _decompose_without_copies(part: Any) -> tuple[str, Any]:
    """Decompose a part of a result. An array yields the checksum that would replace a copy of its bytes."""
    is_array = type(part) is getattr(sys.modules.get("numpy"), "ndarray", None)
    if is_array and part.flags.c_contiguous and has_plain_elements(part):
        return "array", [part.dtype, part.shape, crc32(part)]
    return decompose_part(part)
