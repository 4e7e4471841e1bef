"""A digest of any Python value: 64 bits that are equal in all processes that hold an equal value.

Equal is what a program can not tell apart by looking. The order of a dict counts, for a loop over it shows it; that is
how the order of a set, another in every process, gets into a state. What does not count: the order within a set, where
objects lie in memory, whether two equal parts are one object, and what `functools.cached_property` keeps. An object is
what pickle sees of it, so its digest survives a copy.

Digests are stored, and a later release compares them when it restores an actor. They therefore ignore what a release
may change freely: the names of rayrdma's own classes and functions, the messages of its own exceptions, and the notes
that it adds to any exception.

Objects may lead back to each other, so this is colour refinement: a part's first colour is its own plain content; then
its colour comes from those of the parts in it, again and again, until that tells no more parts from each other.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from copyreg import dispatch_table
from functools import cache, cached_property
from hashlib import blake2b
from itertools import chain
from marshal import dumps
from types import FunctionType, ModuleType
from typing import Any

PLAIN = frozenset({int, float, complex, str, bytes, bool, type(None)})
"""Types whose values marshal writes alike in every process."""
NAMED = (type, FunctionType)
MANY = 100
"""So many things are written at a time: all of them together would take as much memory again."""
FORMAT = 2
"""Of marshal: the last one that does not write whether two parts are one object."""


def digest(value: Any, opener: Callable[[Any], tuple[str, Any]] | None = None) -> int:
    """64 bits, equal for equal values, whatever PYTHONHASHSEED is.

    Args:
        opener: replaces `open_part`.
    Raises:
        TypeError: a part can not be pickled.
    """
    opener = opener or open_part
    found: list[Any] = [[value]]  # the parts that are not plain; those that pickle makes up for its view are kept alive
    places = {id(found[0]): 0}
    parts: list[tuple[int, list[int], bool]] = []
    for part in found:  # which grows on the way
        kind, content = opener(part)
        inner: list[Any] = []
        if not PLAIN.issuperset(map(type, content)):
            inner = [each for each in content if type(each) not in PLAIN]
            content = [each if type(each) in PLAIN else ... for each in content]
            for each in inner:
                if places.setdefault(id(each), len(found)) == len(found):
                    found.append(each)
        own = blake2b(digest_size=8)
        for start in range(0, len(content) or 1, MANY):
            own.update(dumps((kind, content[start : start + MANY]), FORMAT))
        parts.append((int.from_bytes(own.digest(), "big"), [places[id(each)] for each in inner], kind == "set"))

    colours = [own for own, _, _ in parts]
    told_apart, before = len(set(colours)), 0
    while told_apart > before:
        # The hash of numbers, unlike that of text, is the same everywhere.
        colours = [
            hash((own, *(sorted if unordered else iter)([colours[i] for i in inner]))) if inner else own
            for own, inner, unordered in parts
        ]
        told_apart, before = len(set(colours)), told_apart
    return hash((colours[0], sum(set(colours)))) & 0xFFFF_FFFF_FFFF_FFFF


@cache
def cached_names(kind: type) -> frozenset[str]:
    """The attributes that `functools.cached_property` makes, in whichever copies somebody looks at them."""
    members = (member for each in kind.__mro__ for member in vars(each).values())
    return frozenset(str(member.attrname) for member in members if isinstance(member, cached_property))


def open_part(part: Any) -> tuple[str, Any]:
    """Return what kind of thing a part is, and what is in it."""
    kind: type = type(part)
    if kind is dict:
        return "dict", [*part, *part.values()]
    if kind is list or kind is tuple:
        return kind.__name__, part
    if kind is set or kind is frozenset:
        plain = sorted(dumps(each, FORMAT) for each in part if type(each) in PLAIN)
        return "set", [*plain, *(each for each in part if type(each) not in PLAIN)]
    if isinstance(part, NAMED):
        return "name", [_stable_name(part)]
    if isinstance(part, ModuleType):
        return "name", [part.__name__]
    numpy = sys.modules.get("numpy")
    if numpy and kind is numpy.ndarray:  # its layout in memory changes with a copy
        return "array", [part.dtype, part.shape, _elements(part)]
    reduced = dispatch_table[kind](part) if kind in dispatch_table else part.__reduce_ex__(4)
    if isinstance(reduced, str):
        return "name", [reduced]
    function, arguments, state, items, pairs = (*reduced, None, None, None)[:5]
    if isinstance(part, set | frozenset) and arguments == ([*part],):  # a subclass, with its items in hash order
        arguments = (frozenset(part),)
    if type(state) is dict and not (cached := cached_names(kind)).isdisjoint(state):
        state = {name: value for name, value in state.items() if name not in cached}
    if isinstance(part, BaseException):
        arguments = () if _is_own(kind) else arguments
        if type(state) is dict:
            state = {name: value for name, value in state.items() if name != "__notes__"} or None
    return "object", [
        _stable_name(kind),
        _stable_name(function),
        *(each for each in arguments if each is not kind),
        *([*state, *state.values()] if type(state) is dict else [state]),
        *(items or ()),
        *chain.from_iterable(pairs or ()),
    ]


def _is_own(definition: Any) -> bool:
    """Return whether a class or function is part of rayrdma."""
    return str(getattr(definition, "__module__", "")).startswith("rayrdma.")


def _stable_name(definition: Any) -> Any:
    """Return what stands for a class or callable in a digest: its name, or one fixed name for all of rayrdma's own.

    The module is left out, because a script's module is ``__main__`` in one process only.
    """
    return "rayrdma" if _is_own(definition) else getattr(definition, "__qualname__", definition)


def _elements(array: Any) -> Any:
    """Return the content of a NumPy array without its padding bytes, which are arbitrary."""
    dtype = array.dtype
    if dtype.hasobject:
        return array.tolist()
    if dtype.names:
        return [array[name] for name in dtype.names]
    return (array.astype(str) if dtype.char in "gG" else array).tobytes()  # long doubles
