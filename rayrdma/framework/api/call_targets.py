"""Turns the calls that users pass to `send` and `transaction` into calls of actor methods."""

from __future__ import annotations

import inspect
from functools import partial
from typing import Any


class ActorWrapper:
    """The base of client classes, such as `Dict` and `Queue`, whose methods wrap calls to a replicated actor."""

    def _as_actor_call(self, method: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[Any, tuple[Any, ...]]:
        """Translate a call of one of this wrapper's methods into a single call to the underlying actor.

        Returns:
            The method of the actor's handle, and its positional arguments.
        Raises:
            UsageError: the wrapper's method does not correspond to a single call.
        """
        raise NotImplementedError


def resolve_call_target(
    method: Any, args: tuple[Any, ...], kwargs: dict[str, Any]
) -> tuple[Any, tuple[Any, ...], dict[str, Any]]:
    """Resolve a call that a user passed to `send` or `transaction` into ``(method, args, kwargs)``.

    A `functools.partial` is unwrapped, and a method of an `ActorWrapper` is replaced by the actor's method behind it.
    """
    if isinstance(method, partial):
        method, args, kwargs = method.func, method.args + args, method.keywords | kwargs
    if inspect.ismethod(method) and isinstance(method.__self__, ActorWrapper):
        return *method.__self__._as_actor_call(method.__name__, args, kwargs), {}
    return method, args, kwargs
