"""Frees the variables of a method that has raised, which the exception's traceback keeps alive.

Their finalizers, such as a suspended generator's ``finally`` block, are part of the call. So they must run in its
command, and under the leader's hook (rules E7 and E8 in `executor`), and not whenever the exception is collected.
"""

from __future__ import annotations

from collections.abc import Iterator
from sys import _getframe
from traceback import walk_tb
from types import CoroutineType, FrameType


def drop_tracebacks(error: BaseException) -> None:
    """Drop the tracebacks of an exception and of those that have led to it."""
    for each in [*_chain(error)]:
        each.__traceback__ = None


def delays_finalizer(error: BaseException) -> bool:
    """Return whether a variable of the user's frames in those tracebacks is a generator, or has ``__del__``."""
    frames = {frame for each in _chain(error) for frame, _ in walk_tb(each.__traceback__)}
    users = (each for each in frames if not str(each.f_globals.get("__name__")).startswith(("rayrdma.", "asyncio.")))
    kinds = {type(value) for frame in users for value in frame.f_locals.values()} - {CoroutineType}
    # asyncio's futures only report a lost exception.
    finalizers = (base for kind in kinds for base in kind.__mro__ if "__del__" in vars(base))
    return any(base.__module__ != "_asyncio" for base in finalizers)


def _chain(error: BaseException) -> Iterator[BaseException]:
    errors, seen = [error], {id(error)}
    for each in errors:  # the loop appends to the list
        yield each
        members = each.exceptions if isinstance(each, BaseExceptionGroup) else ()
        for other in each.__cause__, each.__context__, *members:
            if other is None or other.__traceback__ is None or id(other) in seen:
                continue
            # An exception that a running function has caught is only the context in which the caller made its call.
            if not _is_running(other.__traceback__.tb_frame):
                seen.add(id(other))
                errors.append(other)


def _is_running(frame: FrameType) -> bool:
    running: FrameType | None = _getframe(1)
    while running is not None and running is not frame:
        running = running.f_back
    return running is not None
