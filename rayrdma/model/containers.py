"""Records the items of built-in containers, to find and undo their changes later."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import chain, islice
from operator import is_, methodcaller
from typing import Any

_VALUES = methodcaller("values")


class Containers:
    """The items of many containers in flat lists, so that a large table takes little space and is compared quickly."""

    def __init__(self, names: list[str], containers: list[Any]) -> None:
        self._names, self._containers = names, containers
        self._dicts = [each for each in containers if isinstance(each, dict)]
        self._lengths = [*map(len, containers)]
        self.items = self._read()

    def _read(self) -> list[Any]:
        return [*chain.from_iterable(self._containers), *chain.from_iterable(map(_VALUES, self._dicts))]

    def is_unchanged(self) -> bool:
        """Return whether each container holds the very same objects as it did."""
        return [*map(len, self._containers)] == self._lengths and holds_same(self._read, self.items)

    def undo(self) -> str | None:
        """Give the containers their items back, and return the name of the first that had changed."""
        keys, values = iter(self.items), iter(self.items[sum(self._lengths) :])
        changed = None
        for name, container, length in zip(self._names, self._containers, self._lengths, strict=True):
            before = [*islice(keys, length)]
            if isinstance(container, dict):
                before += islice(values, length)
            if _restore(container, before):
                changed = changed or name
        return changed


def items_of(container: Any) -> list[Any]:
    """Return a container's items. For a dict, those are its keys, followed by its values."""
    return [*container, *container.values()] if isinstance(container, dict) else [*container]


def _restore(container: Any, before: list[Any]) -> bool:
    """Give a container its earlier `items_of` back, and return whether it had changed."""
    # A set may have only another order.
    if container == {*before} if isinstance(container, set) else holds_same(partial(items_of, container), before):
        return False
    container.clear()
    if isinstance(container, dict):
        for key, value in zip(before, before[len(before) // 2 :], strict=False):
            container[key] = value
    else:
        (container.update if isinstance(container, set) else container.extend)(before)
    return True


def holds_same(read: Callable[[], list[Any]], before: list[Any]) -> bool:
    """Return whether a function returns the very same objects as it did before."""
    now = read()
    return len(now) == len(before) and all(map(is_, now, before))
