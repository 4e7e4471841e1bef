"""Typed views of a handle, for checkers that cannot load `rayrdma.mypy_plugin`, such as pyright.

Both functions return their argument unchanged, so a call through a view is an ordinary direct call.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar, cast, overload

if TYPE_CHECKING:
    from rayrdma.framework.api.handle import Handle
    from rayrdma.framework.api.replicated_class import ReplicatedClass

__all__ = ["blocking", "direct"]

T = TypeVar("T")
P = ParamSpec("P")


@overload
def direct(handle: Handle[ReplicatedClass[type[T]]]) -> T: ...
@overload
def direct(handle: Handle[T]) -> T: ...
@overload
def direct(handle: Handle, cls: ReplicatedClass[type[T]]) -> T: ...
@overload
def direct(handle: Handle, cls: type[T]) -> T: ...
def direct(handle: Handle, cls: object = None) -> Any:
    """Return a handle, typed as an instance of the actor's class, as in ``direct(inventory).add("apple", 3)``.

    Args:
        handle: the actor's handle. Keep it for ``.remote()``, ``stop()`` and whatever else the class does not define.
        cls: the actor's class, if the handle's type does not name it. It is not compared with the running actor.
    """
    return handle


def blocking(method: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, T]:
    """Return an async method of a `direct` view, typed as it behaves: a call blocks and returns the awaited result.

    Args:
        method: the method, as in ``blocking(direct(inventory).wait_for)("apple")``.
    """
    return cast("Callable[P, T]", method)
