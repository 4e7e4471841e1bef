"""Copies the iterators of dicts and sets so that they still follow their containers. Pickle would detach them.

Stored pickles refer to `load_dict_iterator` and `SetIterator` by name.
"""

from __future__ import annotations

import gc
from collections import OrderedDict, deque
from collections.abc import Collection, Iterator
from itertools import islice
from typing import Any

from rayrdma.replication.serde.refusals import CannotKeep

_DICT_ITERATORS: dict[type, tuple[Any, str]] = {
    type(start(getattr({}, view)())): (start, view)
    for start in (iter, reversed)
    for view in ("keys", "values", "items")
}
_SET_ITERATOR: type = type(iter(set()))
_ORDERED_DICT_ITERATOR: type = type(iter(OrderedDict()))
DETACHED_ITERATOR_TYPES = {*_DICT_ITERATORS, _SET_ITERATOR, _ORDERED_DICT_ITERATOR}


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


def load_dict_iterator(table: dict[Any, Any], size: int, start: Any, view: str, remaining: int) -> Iterator[Any]:
    """Return an iterator over the last ``remaining`` entries of a view."""
    if dict.__len__(table) != size:
        raise ValueError("a dict contains its own iterator")
    iterator: Iterator[Any] = start(getattr(dict, view)(table))
    deque(islice(iterator, size - remaining), maxlen=0)
    return iterator


def reduce_iterator(iterator: Any) -> Any:
    """Reduce an instance of one of the `DETACHED_ITERATOR_TYPES`."""
    if type(iterator) is _ORDERED_DICT_ITERATOR:  # it shows neither its view nor its direction
        raise CannotKeep("it iterates over an OrderedDict", "iterate over list(...) of it")
    try:
        _, (remaining,) = iterator.__reduce__()
    except RuntimeError as error:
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
