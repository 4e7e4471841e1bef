"""When two decided values are the same.

They are if they are equal, whatever the order of their keys or members, with three exceptions. 1, 1.0 and True differ,
as they do on the wire. A NaN is the same as another. A tuple is the same as a list, because it can arrive as one.
"""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import fields, is_dataclass
from enum import Enum
from typing import Any

import msgspec

from .regions import ENCODE
from .trace import is_numpy_number


def same_value(one: Any, other: Any) -> bool:
    """Return whether two values are the same."""
    try:
        if one is other or (ENCODE(one) == ENCODE(other) and one == other):  # usual, and faster for a large value
            return True
    except (TypeError, OverflowError):
        pass
    return value_key(one) == value_key(other)


def swap_matches(held: Any, expected: Any) -> bool:
    """Return whether a compare-and-swap succeeds. A real memory compares bytes first, so a NaN matches another."""
    if held == expected:
        return True
    return held is not None and type(held) is type(expected) and ENCODE(held) == ENCODE(expected)


def value_key(value: Any) -> Hashable:
    """Return a key that is equal for exactly those values that are the same."""
    match value:
        case str() | None:
            return value
        case bool():
            return bool, value
        case _ if is_numpy_number(value):
            return value_key(value.item())
        case Enum():
            return value_key(value.value)
        case int():
            return int, value
        case float():
            return float, repr(value + 0.0)  # the sum turns -0.0 into 0.0
        case bytes() | bytearray() | memoryview():
            return bytes(value)
        case list() | tuple():
            return list, *map(value_key, value)
        case set() | frozenset():
            return set, frozenset(map(value_key, value))
        case dict():
            return dict, frozenset(map(value_key, value.items()))
        case msgspec.Struct():
            return type(value).__name__, *map(value_key, msgspec.structs.astuple(value))
        case _ if is_dataclass(value):
            return type(value).__name__, *(value_key(getattr(value, each.name)) for each in fields(value))
    return value if isinstance(value, Hashable) else repr(value)
