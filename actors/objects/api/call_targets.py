"""Turns the calls that users pass to `send` and `transaction` into calls of actor methods."""

from __future__ import annotations

import inspect
from functools import partial
from typing import Any


class ActorWrapper:
    """The base of client classes, such as the primitives, whose methods stand for commands of a replicated actor."""

    def _as_message(self, method: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[Any, tuple[Any, ...]]:
        """Return the actor method and its arguments for a call of one of the wrapper's methods.

        Raises:
            UsageError: the method does not correspond to a single command.
        """
        raise NotImplementedError


def as_call(method: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[Any, tuple[Any, ...], dict[str, Any]]:
    """Return the method, arguments and keyword arguments that a call stands for.

    A `functools.partial` is unwrapped, and a method of an `ActorWrapper` is replaced by the actor's method behind it.
    """
    if isinstance(method, partial):
        method, args, kwargs = method.func, method.args + args, method.keywords | kwargs
    if inspect.ismethod(method) and isinstance(method.__self__, ActorWrapper):
        return *method.__self__._as_message(method.__name__, args, kwargs), {}
    return method, args, kwargs
