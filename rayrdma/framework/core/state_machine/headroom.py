"""Lets a hook finish its work while a method is at the recursion limit."""

from __future__ import annotations

from _thread import RLock
from collections.abc import Callable
from sys import getrecursionlimit, setrecursionlimit
from typing import Any, TypeVar

T = TypeVar("T")
HEADROOM_FRAMES = 100
"""More than the hook needs to analyze a function or to record a value."""
_lock = RLock()


def has_headroom() -> bool:
    """Return whether the stack has room for `HEADROOM_FRAMES` more. Python does not expose its depth."""
    try:
        _descend(HEADROOM_FRAMES)
    except RecursionError:
        return False
    return True


def with_headroom(function: Callable[..., T], *args: Any) -> T:
    """Call a function with room on the stack. If even that is impossible, raise RecursionError before it starts."""
    if has_headroom():
        return function(*args)
    with _lock:  # all threads share the limit
        limit = getrecursionlimit()
        setrecursionlimit(limit)  # this raises if the limit could not be restored from here
        try:
            setrecursionlimit(limit + 2 * HEADROOM_FRAMES)
            return function(*args)
        finally:
            setrecursionlimit(limit)


def _descend(frames: int) -> None:
    if frames:
        _descend(frames - 1)
