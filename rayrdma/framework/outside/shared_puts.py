"""Puts a durable reference's value into Ray's object store once, however many calls take that reference."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import TypeAlias
from weakref import WeakValueDictionary

import ray

NewRef: TypeAlias = Callable[[], ray.ObjectRef]
_FIND_OR_PUT: ContextVar[Callable[[Hashable, NewRef], ray.ObjectRef]] = ContextVar("implements put_once")


@dataclass(eq=False)
class Put:
    """A value in the object store. Further calls use it for as long as somebody holds this object."""

    ref: ray.ObjectRef


class SharedPuts:
    """The values that one process has put for its calls."""

    def __init__(self) -> None:
        self._puts: WeakValueDictionary[Hashable, Put] = WeakValueDictionary()
        self._latest: list[Put] = []  # for a loop that awaits each call before it makes the next

    @contextmanager
    def sharing(self, version: str = "") -> Iterator[list[Put]]:
        """Load a call's arguments in the block. Hold the yielded list until the call has finished.

        Args:
            version: that of the code which loads the values. Another version may load them differently.
        """
        used: list[Put] = []

        def find_or_put(key: Hashable, new_ref: NewRef) -> ray.ObjectRef:
            put = self._puts.get((version, key))
            if put is None:
                put = self._puts[version, key] = Put(new_ref())
            used.append(put)
            return put.ref

        token = _FIND_OR_PUT.set(find_or_put)
        try:
            yield used
        finally:
            _FIND_OR_PUT.reset(token)
            self._latest = used or self._latest  # a call that has to wait for Ray's head is tried again

    def release_unused(self) -> None:
        """Free the values that no unfinished call holds."""
        self._latest = []


def put_once(key: Hashable, new_ref: NewRef) -> ray.ObjectRef:
    """Return ``new_ref()``, or inside `SharedPuts.sharing`, what that has returned for the same key."""
    find_or_put = _FIND_OR_PUT.get(None)
    return new_ref() if find_or_put is None else find_or_put(key, new_ref)
