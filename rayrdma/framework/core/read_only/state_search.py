"""Finds out whether an object that a read is about to change is a part of the state."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from gc import get_referents
from sys import modules
from types import FunctionType, ModuleType
from typing import Any

from rayrdma.framework.core.serde.pickling import CloudPickler
from rayrdma.framework.core.serde.state import state_pieces


def ids_in_state(instance: Any, ids: set[int]) -> set[int]:
    """Return those of some living objects' ids that belong to the state, which is what a pickle of it contains."""
    found: set[int] = set()

    class Finder(CloudPickler):
        def persistent_id(self, part: Any) -> None:
            if id(part) in ids:
                found.add(id(part))

    # Pickling runs the user's ``__getstate__``, which may wait for a lock that the running read holds.
    if ids and _may_hold(instance, ids):
        with suppress(Exception):  # such a state gets no dry run either
            state_pieces(instance, Finder)
    return found


def _may_hold(instance: Any, ids: set[int]) -> bool:
    """Return whether references lead from an instance to one of some objects, but not through a class or a global."""
    seen: set[int] = set()
    level = {id(instance): instance}
    while level and ids.isdisjoint(level):
        seen.update(level)
        inner = (part for each in level.values() for part in _parts_of(each))
        level = {id(part): part for part in inner if id(part) not in seen}
    return bool(level)


def _parts_of(value: Any) -> Iterable[Any]:
    if type(value) is FunctionType:
        return value.__closure__, value.__defaults__
    if issubclass(type(value), getattr(modules.get("numpy"), "ndarray", ())):  # it hides its items from the collector
        return value.flat if value.dtype.hasobject else ()
    return () if issubclass(type(value), type | ModuleType) else get_referents(value)
