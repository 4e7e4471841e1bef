"""States of replicated objects, as a program may make them; run as a module, it digests those that come by stdin."""

from __future__ import annotations

import pickle
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass, field
from datetime import date
from decimal import Decimal
from enum import Enum
from typing import Any

import msgspec
from hypothesis import strategies as st

from rayrdma.framework.core.serde.digest import digest

TOO_DEEP = 1_200 if sys.version_info < (3, 12) else 30_000
"""A nesting depth that pickle refuses. Python 3.14 allows what fits on the stack, which usually has 8 MiB."""


class Colour(Enum):
    RED = "red"
    BLUE = "blue"


@dataclass
class Order:
    name: str
    parts: Any = None
    tags: set[str] = field(default_factory=set)


@dataclass(frozen=True, slots=True)
class Point:
    x: float
    y: Any


class Price(msgspec.Struct):
    amount: int
    of: Any = None


class Slots:
    __slots__ = ("a", "b")

    def __init__(self, a: Any) -> None:
        self.a = a  # and b stays without a value


class Cache:
    """Leaves out what it can make anew."""

    def __init__(self, content: Any) -> None:
        self.content = content
        self.seen = object()

    def __getstate__(self) -> dict[str, Any]:
        return {"content": self.content}


PLAIN = (
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats()
    | st.text(max_size=5)
    | st.binary(max_size=5)
    | st.sampled_from([*Colour, Decimal("1.0"), date(2020, 2, 29), range(3), len, Order, 1j])
)
KEYS = st.text(max_size=5) | st.integers() | st.frozensets(st.text(max_size=3)) | st.sampled_from(Colour)


def _holders(inner: st.SearchStrategy[Any]) -> st.SearchStrategy[Any]:
    lists, dicts = st.lists(inner, max_size=4), st.dictionaries(KEYS, inner, max_size=4)
    return (
        lists
        | dicts
        | lists.map(tuple)
        | lists.map(deque)
        | st.sets(KEYS, max_size=8)
        | st.lists(KEYS).map(Counter)
        | dicts.map(OrderedDict)
        | dicts.map(lambda content: defaultdict(list, content))
        | st.builds(Order, st.text(max_size=5), inner, st.sets(st.text(max_size=3)))
        | st.builds(Point, st.floats(), inner)
        | st.builds(Price, st.integers(), inner)
        | inner.map(Slots)
        | inner.map(Cache)
    )


STATES = st.recursive(PLAIN, _holders, max_leaves=20)

if __name__ == "__main__":
    while data := sys.stdin.buffer.readline():
        print(digest(pickle.loads(bytes.fromhex(data.decode()))), flush=True)
