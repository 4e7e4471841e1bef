"""Finds the cached results that a run has changed. Every process would get the same object from such a cache."""

from __future__ import annotations

import gc
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from enum import Enum
from functools import cached_property
from itertools import islice
from types import MemberDescriptorType, SimpleNamespace
from typing import Any

from .equality import value_key


class Memos:
    """Compares cached results with what they were when they were computed.

    Args:
        is_own: takes the name of a module. Objects of other modules' classes are not compared.
    """

    def __init__(self, is_own: Callable[[str], bool]) -> None:
        self._is_own = is_own
        self._is_mutable = False  # whether `_content` has met a part that can change
        self._original: dict[int, tuple[Any, Any]] = {}  # by identity: each result, and its first content

    def is_changed(self, result: Any, compute: Callable[[], Any]) -> bool:
        """Return whether a cached result has changed. The first question about a mutable one computes it again."""
        with suppress(Exception, SystemExit):  # what cannot be computed again cannot be compared
            self._is_mutable = False
            content = self._content(result, {})
            if self._is_mutable and id(result) not in self._original:
                self._original[id(result)] = result, self._content(compute(), {})
            return self._is_mutable and content != self._original[id(result)][1]
        return False

    def _content(self, value: Any, outer: dict[int, int]) -> Any:
        """Return a value's parts as plain data that is equal for two results of one computation."""
        if isinstance(value, str | bytes | int | float | None):
            return value_key(value)
        if id(value) in outer:
            return outer[id(value)]
        outer[id(value)] = len(outer)
        try:
            parts = self._parts(value)
            if parts is None:  # a function, or another library's object
                return type(value).__name__
            self._is_mutable |= not isinstance(value, tuple | frozenset)
            contents = [self._content(part, outer) for part in parts]
            return sorted(contents, key=repr) if isinstance(value, set | frozenset) else contents
        finally:
            del outer[id(value)]

    def _parts(self, value: Any) -> Iterable[Any] | None:
        kind = type(value)
        if isinstance(value, Mapping):
            return [*value, *value.values()]
        if isinstance(value, list | tuple | set | frozenset | deque):
            return value
        if hasattr(kind, "tobytes") or isinstance(value, bytearray):
            return [bytes(value) if isinstance(value, bytearray) else value.tobytes()]
        if isinstance(value, type):
            is_watched = self._is_own(value.__module__) and not issubclass(value, Enum)
            return [each for each in vars(value).items() if not each[0].startswith("__")] if is_watched else None
        if not (self._is_own(kind.__module__) or isinstance(value, SimpleNamespace)):
            return None
        names = {*getattr(value, "__dict__", ()), *(slot.__name__ for slot in slots_of(kind))}
        own = sorted(name for name in names if not isinstance(getattr(kind, name, None), cached_property))
        return [getattr(value, name, None) for name in own if not name.startswith("__")]


def slots_of(kind: type) -> list[MemberDescriptorType]:
    """Return the descriptors of the slots in which a class's instances keep attributes."""
    members = (each for base in kind.__mro__ for each in vars(base).values())
    return [each for each in members if isinstance(each, MemberDescriptorType) and not each.__name__.startswith("__")]


def cached_calls(function: Any, newest: int | None = None) -> Iterator[tuple[tuple[Any, ...], dict[str, Any]]]:
    """Yield the arguments of each call whose result a `functools.lru_cache` holds, or of the ``newest`` ones.

    Python offers no view of that cache. It is a dict whose key is the only argument, or a tuple of the positional
    arguments, a marker, and the names and values of the others, followed by all their types if the cache is typed.
    """
    caches = [each for each in gc.get_referents(function) if type(each) is dict and each is not vars(function)]
    cache = caches[-1] if caches else {}
    for key in [*(cache if newest is None else islice(reversed(cache), newest))]:
        parts = key if type(key) is tuple else (key,)
        mark = next((position for position, part in enumerate(parts) if type(part) is object), None)
        if function.cache_parameters()["typed"]:
            parts = parts[: len(parts) // 2 if mark is None else mark + 1 + (len(parts) - 2 * mark - 1) // 3 * 2]
        named = () if mark is None else parts[mark + 1 :]
        yield parts[:mark], dict(zip(named[::2], named[1::2], strict=True))
