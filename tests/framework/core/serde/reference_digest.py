"""The algorithm of `digest` in Python, as releases have run it. The kernel must compute the same values."""

from hashlib import blake2b
from marshal import dumps
from typing import Any, TypeAlias

from rayrdma.framework.core.serde.digest import MARSHAL_TYPES, Opener

ITEMS_PER_CHUNK = 100
MAX_ROUNDS = 100
MARSHAL_VERSION = 2
_Links: TypeAlias = tuple[int, list[int], bool]
"""The index of a part, those of the parts in it, and whether their order is ignored."""


def reference_digest(value: Any, opener: Opener) -> int:
    return _refine(*_first_colours(value, opener))


def _first_colours(value: Any, opener: Opener) -> tuple[list[int], list[_Links]]:
    """Return the colour of each part's scalar content, and the links of the parts that contain other parts."""
    # All non-scalar parts. The list also keeps the temporaries from ``__reduce_ex__`` alive, so their ids stay unique.
    found: list[Any] = [[value]]
    indexes = {id(found[0]): 0}
    hashes: list[bytes] = []
    links: list[_Links] = []
    are_scalars, new_hash = MARSHAL_TYPES.issuperset, blake2b(digest_size=8).copy
    for part in found:  # breadth-first: the loop appends to the list
        tag, content = opener(part)
        if not are_scalars(map(type, content)):
            inner, content = [], [*content]
            for position, each in enumerate(content):
                if type(each) not in MARSHAL_TYPES:
                    content[position] = ...
                    inner.append(index := indexes.setdefault(id(each), len(found)))
                    if index == len(found):
                        found.append(each)
            links.append((len(hashes), inner, tag == "set"))
        own = new_hash()
        for start in range(0, len(content) or 1, ITEMS_PER_CHUNK):
            chunk = dumps((tag, content[start : start + ITEMS_PER_CHUNK]), MARSHAL_VERSION)
            own.update(chunk)
        hashes.append(own.digest())
    return [*map(int.from_bytes, hashes)], links


def _refine(first: list[int], links: list[_Links]) -> int:
    """Mix the colours of the parts along their links, and return the digest."""
    colours, distinct = first, len(set(first))
    for _ in range(MAX_ROUNDS):
        previous, colours = colours.__getitem__, first.copy()
        for index, inner, is_unordered in links:
            mixed = map(previous, inner)
            # hash() of integers, unlike that of strings, is the same in every process.
            colours[index] = hash((first[index], *(sorted(mixed) if is_unordered else mixed)))
        distinct, distinct_before = len(set(colours)), distinct
        if distinct <= distinct_before:
            break
    return hash((colours[0], sum(set(colours)))) & 0xFFFF_FFFF_FFFF_FFFF
