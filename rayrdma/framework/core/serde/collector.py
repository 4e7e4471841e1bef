"""Pauses Python's cyclic garbage collector while a whole state is pickled, loaded or hashed.

Such work allocates many objects and frees few. The collections that it triggers find nothing, but can take longer than
the work itself.
"""

from __future__ import annotations

import gc
from collections.abc import Callable
from typing import Any, TypeVar

T = TypeVar("T")
_is_paused = False


def without_collections(function: Callable[..., T], *args: Any) -> T:
    """Call a function with the collector paused. If threads overlap, the one that paused it resumes it."""
    if not gc.isenabled():
        return function(*args)
    try:
        pause_collections()
        return function(*args)
    finally:
        resume_collections()


def pause_collections() -> None:
    """Pause the collector, which must be running."""
    global _is_paused
    _is_paused = True
    gc.disable()


def resume_collections() -> None:
    """End the caller's pause."""
    global _is_paused
    gc.enable()
    _is_paused = False


def resume_in_child() -> None:
    """End a pause in a forked child, which may lack the thread that would end it."""
    if _is_paused:
        resume_collections()
