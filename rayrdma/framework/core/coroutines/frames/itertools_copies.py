"""Copies the iterators of `itertools`. Pickle supports only some, warns from Python 3.12, and refuses from 3.14.

Stored pickles refer to this module's public functions by name.
"""

from __future__ import annotations

import gc
import itertools
import sys
from collections import deque
from collections.abc import Callable, Iterator
from ctypes import c_ssize_t
from functools import partial
from operator import indexOf, length_hint
from typing import Any

from rayrdma.framework.core.coroutines.frames.fields import NULL, read_fields, write_fields

_LAYOUTS: dict[str, tuple[str, tuple[Any, ...]]] = {
    "accumulate": ("oooo", ((),)),
    "batched": ("onb" if sys.version_info >= (3, 13) else "on", ((), 1)),
    "chain": ("oo", ()),
    "compress": ("oo", ((), ())),
    "count": ("noo", ()),
    "cycle": ("oo", ((),)),
    "dropwhile": ("ooi", (None, ())),
    "filterfalse": ("oo", (None, ())),
    "groupby": ("ooooo", ((),)),
    "islice": ("onnnn", ((), 0)),
    "pairwise": ("oo", ((),)),
    "repeat": ("on", (None,)),
    "starmap": ("oo", (None, ())),
    "takewhile": ("ooi", (None, ())),
}
"""The types that are copied field by field: each one's layout, and the arguments for a blank instance."""
_GROUP: Any = type(next(itertools.groupby("a"))[1])
_EXHAUSTED = iter, ((),)


def skip(iterator: Iterator[Any], count: int) -> Iterator[Any]:
    """Advance an iterator by ``count`` items, and return it."""
    deque(itertools.islice(iterator, count), maxlen=0)
    return iterator


def current_group(groups: Any, key: Any) -> Any:
    """Return the iterator over the current group of a ``groupby``."""
    return _GROUP(groups, key)


def _reduce_fields(iterator: Any) -> Any:
    layout, arguments = _LAYOUTS[type(iterator).__name__]
    return type(iterator), arguments, (layout, read_fields(iterator, layout)), None, None, write_fields


def _reduce_cycle(cycle: Any) -> Any:
    source, saved, index = read_fields(cycle, "oon")
    if any(each is saved for each in gc.get_referents(source)):  # pickle has copied it after its first round
        index = len(saved) - length_hint(source)
    elif source is not NULL:
        return _reduce_fields(cycle)
    return itertools.cycle, (saved[index:] + saved[:index],)


def _reduce_group(group: Any) -> Any:
    groups, key = read_fields(group, "oo")
    is_current = read_fields(groups, "ooooon")[-1] == id(group)
    return (current_group, (groups, key)) if is_current else _EXHAUSTED


def _reduce_zip_longest(iterator: Any) -> Any:
    size, active, sources, _, fill = read_fields(iterator, "nnooo")
    if not active:
        return _EXHAUSTED
    # The tuple has NULL for each exhausted source, so Python code must not index it.
    arguments = [() if each is NULL else each for each in read_fields(sources, "o" * size, tuple.__basicsize__)]
    return partial(itertools.zip_longest, fillvalue=fill), tuple(arguments)


def _reduce_product(product: Any) -> Any:
    pools, address, latest, has_stopped = read_fields(product, "onoi")
    if has_stopped:
        return _EXHAUSTED
    rank = 0
    for pool, index in zip(pools, _indexes_at(address, len(pools)), strict=True):
        rank = rank * len(pool) + index
    return itertools.product, pools, 0 if latest is NULL else rank + 1, None, None, skip


def _reduce_selections(iterator: Any) -> Any:
    kind = type(iterator)
    layout = "onnoni" if kind is itertools.permutations else "ononi"
    pool, address, *_, latest, size, has_stopped = read_fields(iterator, layout)
    if has_stopped:
        return _EXHAUSTED
    taken = 0 if latest is NULL else 1 + indexOf(kind(range(len(pool)), size), _indexes_at(address, size))
    return kind, (pool, size), taken, None, None, skip


def _indexes_at(address: int, count: int) -> tuple[int, ...]:
    return tuple((c_ssize_t * count).from_address(address))


ITERTOOLS_REDUCERS: dict[type, Callable[[Any], Any]] = {
    **{getattr(itertools, name): _reduce_fields for name in _LAYOUTS if hasattr(itertools, name)},
    itertools.combinations: _reduce_selections,
    itertools.combinations_with_replacement: _reduce_selections,
    itertools.cycle: _reduce_cycle,
    itertools.permutations: _reduce_selections,
    itertools.product: _reduce_product,
    itertools.zip_longest: _reduce_zip_longest,
    _GROUP: _reduce_group,
}
"""The reducer for each type except that of ``tee``, which is left to pickle."""
