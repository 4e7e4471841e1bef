"""Frees the variables of a method that has raised, which the exception's traceback keeps alive.

Their finalizers, such as a suspended generator's ``finally`` block, are part of the call. So they must run in its
command, and under the leader's hook (rules E7 and E8 in `executor`), and not whenever the exception is collected.

Exceptions and variables are read through the built-in classes' descriptors. The user's own ``__setattr__``,
``__getattribute__`` or properties may raise, as those of a frozen dataclass do, and that would fail the replica.
"""

from __future__ import annotations

from collections.abc import Iterator
from inspect import CO_OPTIMIZED
from sys import _getframe, stdlib_module_names
from traceback import walk_tb
from types import FrameType, FunctionType, GeneratorType
from typing import Any


def drop_tracebacks(error: BaseException) -> None:
    """Drop the tracebacks of an exception and of those that have led to it."""
    for each in [*_chain(error)]:
        BaseException.with_traceback(each, None)


def delays_finalizer(error: BaseException) -> bool:
    """Return whether a variable of the user's functions in those tracebacks has a finalizer that may be the user's."""
    frames = {frame for each in _chain(error) for frame, _ in walk_tb(_read(BaseException, "__traceback__", each))}
    functions = (each for each in frames if each.f_code.co_flags & CO_OPTIMIZED)  # a class body may have any mapping
    users = (each for each in functions if _package(each.f_globals) not in ("rayrdma", "asyncio"))
    return any(_has_finalizer(value) for frame in users for value in frame.f_locals.values())


def _has_finalizer(value: Any) -> bool:
    """Return whether a value is a suspended generator, or has a ``__del__`` in Python outside the standard library."""
    if type(value) is GeneratorType:
        return bool(value.gi_suspended)
    methods = (_read(type, "__dict__", base).get("__del__") for base in _read(type, "__mro__", type(value)))
    return any(type(each) is FunctionType and _package(each.__globals__) not in stdlib_module_names for each in methods)


def _package(namespace: dict[str, Any]) -> str:
    name = namespace.get("__name__")
    return name.partition(".")[0] if type(name) is str else ""


def _read(builtin: type, name: str, value: object) -> Any:
    return vars(builtin)[name].__get__(value)


def _chain(error: BaseException) -> Iterator[BaseException]:
    errors, seen = [error], {id(error)}
    for each in errors:  # the loop appends to the list
        yield each
        members = _read(BaseExceptionGroup, "exceptions", each) if issubclass(type(each), BaseExceptionGroup) else ()
        for other in _read(BaseException, "__cause__", each), _read(BaseException, "__context__", each), *members:
            if other is None or id(other) in seen:
                continue
            traceback = _read(BaseException, "__traceback__", other)
            # An exception that a running function has caught is only the context in which the caller made its call.
            if traceback is not None and not _is_running(traceback.tb_frame):
                seen.add(id(other))
                errors.append(other)


def _is_running(frame: FrameType) -> bool:
    running: FrameType | None = _getframe(1)
    while running is not None and running is not frame:
        running = running.f_back
    return running is not None
