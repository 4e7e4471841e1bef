"""Tells a running read that a ``defaultdict`` is about to add a key. No tracer gets an event for that.

The trap replaces ``defaultdict.__missing__``. It stays between reads, because changing a class is slow, and the first
miss outside a read removes it, so that writes do not pay for it.
"""

from __future__ import annotations

from _thread import get_ident
from collections import defaultdict
from collections.abc import Callable
from sys import _getframe, getrefcount
from types import FrameType
from typing import Any

from rayrdma.framework.core.serde.builtin_classes import set_member

Listener = Callable[[FrameType, object, int], None]
"""Gets the frame that looks the key up, the table, and its reference count. If it raises, the key is not added."""
_MEMBERS = vars(defaultdict)
_ORIGINAL = _MEMBERS["__missing__"]
_listeners: dict[int, Listener] = {}  # by thread


class _Trap:
    # A function would lie between the user's frame and the factory's, and hide the latter from a write's hook.
    def __get__(self, table: object, owner: type) -> Any:
        if table is not None and (listener := _listeners.get(get_ident())) is not None:
            frame = _getframe(1)
            _ = frame.f_locals  # before Python 3.13 this adds references, which must not depend on a tracer
            listener(frame, table, getrefcount(table))
        elif not _listeners:
            set_member(defaultdict, "__missing__", _ORIGINAL)
            if _listeners:  # another thread has just started a read
                set_member(defaultdict, "__missing__", self)
        return _ORIGINAL.__get__(table, owner)


_TRAP = _Trap()
"""It is never freed, because other threads may find it in Python's method cache while `set_member` removes it."""


def read_with_listener(read: Callable[[], bytes], listener: Listener) -> bytes:
    """Return the result of a read, and report each of its misses in any ``defaultdict``."""
    outer = _listeners.get(thread := get_ident())
    _listeners[thread] = listener
    try:
        if _MEMBERS["__missing__"] is _ORIGINAL:
            set_member(defaultdict, "__missing__", _TRAP)
        return read()
    finally:
        if outer is None:
            del _listeners[thread]
        else:
            _listeners[thread] = outer
