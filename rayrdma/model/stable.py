"""Stable storage: the state that survives a crash in the crash-recovery model (Aguilera, Chen, Toueg, DISC'98)."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, MutableMapping
from copy import deepcopy
from enum import Enum
from typing import Any


class _Deleted(Enum):
    """The marker for a deletion in the list of writes. It is an enum so that `deepcopy` preserves its identity."""

    GONE = "gone"


_DELETED = _Deleted.GONE


class Stable(MutableMapping[str, Any]):
    """A process's private durable dictionary. Writes become durable immediately and in order.

    Each write stores a deep copy. Mutating a stored list in place is therefore not durable until the list is assigned
    again.

    Attributes:
        written: all writes so far, as (key, value) pairs in order.
    """

    def __init__(self, written: Iterable[tuple[str, Any]] = ()) -> None:
        self.written = list(written)
        self._content: dict[str, Any] = {}
        for name, value in self.written:
            self._put(name, deepcopy(value))

    def _put(self, name: str, value: Any) -> None:
        if value is _DELETED:
            del self._content[name]
        else:
            self._content[name] = value

    def __getitem__(self, name: str) -> Any:
        return self._content[name]

    def __setitem__(self, name: str, value: Any) -> None:
        self._put(name, value)
        self.written.append((name, deepcopy(value)))

    def __delitem__(self, name: str) -> None:
        self._put(name, _DELETED)
        self.written.append((name, _DELETED))

    def __iter__(self) -> Iterator[str]:
        return iter(self._content)

    def __len__(self) -> int:
        return len(self._content)

    def first(self, writes: int | None) -> Stable:
        """Return a copy of the storage with only its first writes. ``writes`` is their number, or None for all."""
        return Stable(self.written[:writes])
