"""Checks that a call that fits a function also fits its successor."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from functools import partial
from inspect import Parameter, Signature
from typing import Any

from rayrdma.framework.core.carry_over.used_names import Arguments
from rayrdma.lazy_annotations import signature_of

_VARIADIC = Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD


def broken_call(old: Any, new: Any, arguments: Arguments | None) -> str:
    """Return why a call that fits one callable does not fit its successor, or an empty string.

    Args:
        arguments: None tries the fewest and the most arguments that the old one takes, by position and by name.
    """
    if old is new or old is None:
        return ""
    if not callable(old):
        return "it has become a function" if inspect.isfunction(new) or inspect.ismethod(new) else ""
    if not callable(new):
        return "it cannot be called"
    if _is_async(old) != _is_async(new):
        return "it has become async" if _is_async(new) else "it is no longer async"
    try:
        before = signature_of(old)
        after = signature_of(new)
    except (TypeError, ValueError):  # a compiled function may have no signature
        return ""
    calls = _extreme_calls(before) if arguments is None else [arguments]
    return next(filter(None, map(partial(_broken_binding, before, after), calls)), "")


def _is_async(function: Any) -> bool:
    return inspect.iscoroutinefunction(inspect.unwrap(function, stop=inspect.iscoroutinefunction))


def _extreme_calls(signature: Signature) -> Iterator[Arguments]:
    parameters = [*signature.parameters.values()]
    for passed in [each for each in parameters if each.default is Parameter.empty], parameters:
        # Ray adds a parameter of its own to a task's function when it first runs.
        named = [each for each in passed if each.kind not in _VARIADIC and not each.name.startswith("_ray")]
        for last_positional in Parameter.POSITIONAL_OR_KEYWORD, Parameter.POSITIONAL_ONLY:
            keywords = tuple(each.name for each in named if each.kind > last_positional)
            yield Arguments(len(named) - len(keywords), keywords)


def _broken_binding(before: Signature, after: Signature, arguments: Arguments) -> str:
    args = range(arguments.positional)
    kwargs = {name: name for name in arguments.keywords}
    try:
        old = before.bind(*args, **kwargs).arguments
    except TypeError:  # a decorator may supply arguments, which its signature does not show
        return ""
    try:
        new = after.bind(*args, **kwargs).arguments
    except TypeError as error:
        return str(error)
    moved = (name for name, value in old.items() if type(value) is int and new.get(name) != value)
    return next((f"the parameter {name} has moved" for name in moved if name in after.parameters), "")
