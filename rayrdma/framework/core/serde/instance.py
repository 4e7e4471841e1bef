"""Pickles an actor's instance without its class, for a pool's records, savepoints and states in the log."""

from __future__ import annotations

from collections.abc import Callable, Container
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from typing import Any

from rayrdma.framework.core.serde import pickling
from rayrdma.framework.core.serde.collector import without_collections
from rayrdma.framework.core.serde.definitions import is_importable
from rayrdma.framework.core.serde.digest import digest
from rayrdma.framework.core.serde.load_check import checked_pickle
from rayrdma.framework.core.serde.refusals import collecting_losses
from rayrdma.framework.core.serde.state import PICKLERS
from rayrdma.framework.core.serde.values import check_copyable, dump_state, load, load_own
from rayrdma.transports.blobs.blob import NewBlob
from rayrdma.transports.blobs.pickles import join_pickle

_LOADING_CLASS: ContextVar[type] = ContextVar("the class of the state that is loaded")


def own_class() -> type:
    """Return the class of the instance that is being loaded. Stored pickles call this in place of the class."""
    return _LOADING_CLASS.get()


class _OmitsOwnClass:
    """A pickler mixin that writes `own_class` in place of the instance's class.

    Otherwise a class that is pickled by value would be repeated in every state.
    """

    ordinary: Container[type]

    def __init__(self, kind: type, file: Any, protocol: int) -> None:
        super().__init__(file, protocol)  # type: ignore[call-arg]
        self.omitted_class = kind

    def reducer_override(self, part: Any) -> Any:
        if type(part) in self.ordinary:
            return NotImplemented
        if part is self.omitted_class:
            return own_class, ()
        return super().reducer_override(part)  # type: ignore[misc]


class _Pickler(_OmitsOwnClass, pickling.Pickler):
    pass


class _CloudPickler(_OmitsOwnClass, pickling.CloudPickler):
    pass


def pack_state(value: Any, is_strict: bool = False, new_blob: NewBlob | None = None) -> bytes:
    """Pickle an instance. If that fails, raise a UsageError that names the attribute."""
    kind = type(value)
    picklers = PICKLERS if is_importable(kind) else (partial(_Pickler, kind), partial(_CloudPickler, kind))
    return join_pickle(dump_state(value, picklers, is_strict), new_blob)


def pack_loadable_state(value: Any, new_blob: NewBlob | None = None) -> bytes:
    """Pickle an instance as `pack_state` does, and check that it loads, or no replica could ever restore it."""
    return checked_pickle(value, partial(pack_state, value, new_blob=new_blob), partial(load_state, kind=type(value)))


def pack_initial_state(value: Any) -> bytes:
    """Pickle a new actor's instance. Raise UsageError if it cannot be pickled, or if its copy differs."""
    state = pack_state(value, is_strict=True)
    with suppress(Exception), collecting_losses() as losses:
        if digest(load_state(state, type(value), load_own)) == digest(value) and not losses:
            return state
    check_copyable(value, is_strict=True)  # this slower check raises an error that names the attribute at fault
    return state


def load_state(state: bytes, kind: type, load: Callable[[bytes], Any] = load) -> Any:
    """Load an instance that `pack_state` has pickled, given its class."""
    token = _LOADING_CLASS.set(kind)
    try:
        return without_collections(load, state)
    finally:
        _LOADING_CLASS.reset(token)
