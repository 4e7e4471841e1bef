"""Calls the user's callback so that the leader's hook sees it even if it is compiled (rule E7 in `executor`).

The hook ignores what rayrdma calls itself, and gets no event if compiled code such as ``partial`` makes a call. Without
this module, every replica would repeat ``await asyncio.to_thread(os.write, file, data)``, and
``asyncio.to_thread(time.time)`` would read each replica's own clock.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from contextvars import Context
from types import BuiltinFunctionType, FunctionType, MethodDescriptorType
from typing import Any

_PLACEHOLDER = getattr(functools, "Placeholder", object())  # new in Python 3.14


def made_visible(function: Callable[..., Any], args: tuple[Any, ...]) -> tuple[Callable[..., Any], tuple[Any, ...]]:
    """Return a function and arguments that have the same outcome as these, and that the hook can follow."""
    inner = function
    while type(inner) is functools.partial:
        inner = inner.func
    return (call_visibly, (function, *args)) if _is_compiled(inner) else (function, args)


def call_visibly(function: Any, /, *args: Any, **kwargs: Any) -> Any:
    """Call a function through any partials and contexts around it. Stored pickles refer to this function by name."""
    while type(function) is functools.partial and sum(each is _PLACEHOLDER for each in function.args) <= len(args):
        later = iter(args)
        earlier = [next(later) if each is _PLACEHOLDER else each for each in function.args]
        function, args, kwargs = function.func, (*earlier, *later), function.keywords | kwargs
    if _is_compiled(function) and type(getattr(function, "__self__", None)) is Context and function.__name__ == "run":
        return function(call_visibly, *args, **kwargs)
    return _call_as_user(function, args, kwargs)


def _is_compiled(function: object) -> bool:
    return issubclass(type(function), BuiltinFunctionType | MethodDescriptorType)


def _call(function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    return function(*args, **kwargs)


_call_as_user = FunctionType(_call.__code__.replace(co_filename="<callback>"), {"__name__": "__main__"})
"""`_call` in a frame that counts as the user's, because the hook judges a frame by its file and its module."""
