"""Lets an actor's own ``status``, ``stop``, ``join`` and ``upgrade`` take precedence over those of its handles."""

from __future__ import annotations

from collections.abc import Callable
from types import MethodType
from typing import Any, TypeVar, cast

F = TypeVar("F", bound=Callable[..., Any])


class _UnlessDefined:
    def __init__(self, function: Callable[..., Any]) -> None:
        self.__func__, self.__doc__ = function, function.__doc__  # ``__func__`` as in a staticmethod, for inspection

    def __get__(self, handle: Any, owner: type) -> Any:
        function = self.__func__
        if handle is None:
            return function
        if function.__name__ in handle._spec.reads:
            return handle.__getattr__(function.__name__)
        return MethodType(function, handle)


def unless_the_actor_has_it(function: F) -> F:
    """Decorate a method of a handle class, so that a member of the actor's class with the same name hides it.

    The method stays reachable through the class, as in ``Handle.stop(handle)``.
    """
    return cast(F, _UnlessDefined(function))
