"""Finds the cached results that a run has changed. Every process would get the same object from such a cache."""

from __future__ import annotations

import gc
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

from .equality import value_key
from .trace import is_immutable


class Memos:
    """Compares cached results with what they were when they were computed.

    Args:
        is_own: takes the name of a module. Objects of other modules' classes are not compared.
    """

    def __init__(self, is_own: Callable[[str], bool]) -> None:
        self._is_own = is_own
        self._original: dict[int, tuple[Any, Any]] = {}  # by identity: each result, and its first content

    def is_changed(self, result: Any, compute: Callable[[], Any]) -> bool:
        """Return whether a cached result has changed. The first question about a mutable one computes it again."""
        is_container = isinstance(result, dict | list | set | deque | tuple)
        if is_immutable(result) if is_container else not self._is_own(type(result).__module__):
            return False
        with suppress(Exception):  # what cannot be computed again cannot be compared
            if id(result) not in self._original:
                self._original[id(result)] = result, _content(compute())
            return bool(_content(result) != self._original[id(result)][1])
        return False


def _content(value: Any) -> Any:
    if isinstance(value, deque):
        return value_key([*value])
    return value_key(value if isinstance(value, dict | list | set | tuple) else getattr(value, "__dict__", value))


def cached_calls(function: Any) -> Iterator[tuple[tuple[Any, ...], dict[str, Any]]]:
    """Yield the arguments of each call whose result a `functools.lru_cache` holds.

    Python offers no view of that cache. It is a dict whose key is the only argument, or a tuple of the positional
    arguments, a marker, and the names and values of the others, followed by all their types if the cache is typed.
    """
    caches = [each for each in gc.get_referents(function) if type(each) is dict and each is not vars(function)]
    for key in [*caches[-1]] if caches else ():
        parts = key if type(key) is tuple else (key,)
        mark = next((position for position, part in enumerate(parts) if type(part) is object), None)
        if function.cache_parameters()["typed"]:
            parts = parts[: len(parts) // 2 if mark is None else mark + 1 + (len(parts) - 2 * mark - 1) // 3 * 2]
        named = () if mark is None else parts[mark + 1 :]
        yield parts[:mark], dict(zip(named[::2], named[1::2], strict=True))
