"""Copies the iterators of dicts, sets and deques so that they still follow their containers, unlike pickle's copies.

Stored pickles refer to the ``load_`` functions and `SetIterator` by name.
"""

from __future__ import annotations

import gc
from collections import OrderedDict, deque
from collections.abc import Callable, Collection, Iterator
from operator import indexOf
from typing import Any

from rayrdma.framework.core.coroutines.frames.fields import NULL, read_fields
from rayrdma.framework.core.coroutines.frames.itertools_copies import ITERTOOLS_REDUCERS, skip
from rayrdma.framework.core.serde.refusals import CannotKeep

_DICT_ITERATORS: dict[type, tuple[Any, str]] = {
    type(start(getattr({}, view)())): (start, view)
    for start in (iter, reversed)
    for view in ("keys", "values", "items")
}
_ORDERED_DICT_ITERATORS: dict[int, tuple[Any, str]] = {
    direction | content: (start, view)
    for direction, start in ((0, iter), (1, reversed))
    for content, view in ((2, "keys"), (4, "values"), (6, "items"))
}
"""The direction and the view of an OrderedDict's iterator, by its flags."""
_REVERSED_DEQUE_ITERATOR: type = type(reversed(deque()))


class SetIterator(Iterator[Any]):
    """The rest of an iteration over a set. A copy of a set has another order, so a position would not do."""

    def __init__(self, members: Collection[Any], size: int, remaining: list[Any]) -> None:
        self.members = members
        self.size = size
        self.remaining = deque(remaining)

    def __next__(self) -> Any:
        if len(self.members) != self.size or (self.remaining and self.remaining[0] not in self.members):
            raise RuntimeError("Set changed size during iteration")
        if not self.remaining:
            self.members = ()  # an exhausted iterator ignores later changes
            self.size = 0
            raise StopIteration
        return self.remaining.popleft()


def load_dict_iterator(
    table: dict[Any, Any], size: int, start: Any, view: str, remaining: int, base: type = dict
) -> Iterator[Any]:
    """Return an iterator over the last ``remaining`` entries of a view. A subclass's overrides must not run again."""
    if dict.__len__(table) != size:
        raise ValueError("a dict contains its own iterator")
    return skip(start(getattr(base, view)(table)), size - remaining)


def load_deque_iterator(items: deque[Any], size: int, is_reversed: bool, remaining: int) -> Iterator[Any]:
    """Return an iterator over the last ``remaining`` items of a deque, in one direction."""
    if deque.__len__(items) != size:
        raise ValueError("a deque contains its own iterator")
    return skip(deque.__reversed__(items) if is_reversed else deque.__iter__(items), size - remaining)


def load_invalid_iterator(kind: type) -> Iterator[Any]:
    """Return an iterator that raises RuntimeError, because its deque or OrderedDict has changed."""
    container = kind([(0, 0), (1, 1)])
    iterator: Iterator[Any] = iter(container)
    del container[1]
    return iterator


def _reduce_ordered_dict_iterator(iterator: Any) -> Any:
    flags, table, size, version, next_key = read_fields(iterator, "ionno")
    if table is NULL or next_key is NULL:
        return iter, ((),)
    if read_fields(OrderedDict.__iter__(table), "ionn")[2:] != [size, version]:
        return load_invalid_iterator, (OrderedDict,)
    start, view = _ORDERED_DICT_ITERATORS[flags]
    remaining = size - indexOf(start(OrderedDict.keys(table)), next_key)
    return load_dict_iterator, (table, size, start, view, remaining, OrderedDict)


def _reduce_deque_iterator(iterator: Any) -> Any:
    _, _, items, version, remaining = read_fields(iterator, "nnonn")
    is_reversed = type(iterator) is _REVERSED_DEQUE_ITERATOR
    if is_reversed and not remaining:  # only a forward iterator still notices a change after its last item
        return iter, ((),)
    if read_fields(deque.__iter__(items), "nnon")[-1] != version:
        return load_invalid_iterator, (deque,)
    return load_deque_iterator, (items, deque.__len__(items), is_reversed, remaining)


def _reduce_dict_or_set_iterator(iterator: Any) -> Any:
    try:
        _, (remaining,) = iterator.__reduce__()
    except RuntimeError as error:  # the size has changed, but the loop would continue if it changed back
        raise CannotKeep(str(error), "iterate over list(...) of it") from None
    for container in gc.get_referents(iterator):
        if isinstance(container, dict):
            return load_dict_iterator, (
                container,
                dict.__len__(container),
                *_DICT_ITERATORS[type(iterator)],
                len(remaining),
            )
        if isinstance(container, set | frozenset):
            return SetIterator, (container, len(container), remaining)
    return iter, ((),)  # it is exhausted, and has released its container


ITERATOR_REDUCERS: dict[type, Callable[[Any], Any]] = {
    **dict.fromkeys((*_DICT_ITERATORS, type(iter(set()))), _reduce_dict_or_set_iterator),
    type(iter(OrderedDict())): _reduce_ordered_dict_iterator,
    type(iter(deque())): _reduce_deque_iterator,
    _REVERSED_DEQUE_ITERATOR: _reduce_deque_iterator,
    **ITERTOOLS_REDUCERS,
}
"""The reducer for each type of iterator that pickle rejects, or does not copy faithfully."""
