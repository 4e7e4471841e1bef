"""Ray's runtime context in a constructor or a method: the replicated actor's own handle, id and name.

Ray would return the creator's in a constructor, and those of one replica's process in a method.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextvars import ContextVar
from types import ModuleType
from typing import Any

from rayrdma.framework.core.state_machine.context import current_context
from rayrdma.framework.determinism.callers import CallerRule
from rayrdma.framework.determinism.patches import Patch, replace_attribute
from rayrdma.model.errors import UsageError

ATTRIBUTE = "_rayrdma_handle"
"""The instance attribute that holds the actor's own handle, if its class uses it. Stored states contain this name."""
NEW_ACTOR: ContextVar[Callable[[], Any]] = ContextVar("the handle of the actor whose constructor is running")
NEW_IDENTITY: ContextVar[tuple[str, str]] = ContextVar("the id and the name of that actor")
_CALLERS = CallerRule(("ray",))


def current_actor_patches(runtime_context: ModuleType) -> Iterator[Patch]:
    """Yield the patches for the class ``RuntimeContext`` of a module."""
    real = vars(runtime_context.RuntimeContext)["current_actor"].fget

    def current_actor(self: Any) -> Any:
        if (context := current_context(None)) is not None:
            return _handle_in(context.value)
        if (new_handle := NEW_ACTOR.get(None)) is not None and _CALLERS.is_method_calling():
            return new_handle()
        return real(self)

    yield replace_attribute(runtime_context.RuntimeContext, "current_actor", property(current_actor))
    for index, name in enumerate(("get_actor_id", "get_actor_name")):
        getter = _identity_getter(index, vars(runtime_context.RuntimeContext)[name])
        yield replace_attribute(runtime_context.RuntimeContext, name, getter)


def _identity_getter(index: int, real: Callable[[Any], Any]) -> Callable[[Any], Any]:
    def get(self: Any) -> Any:
        identity = getattr(current_context(None), "identity", None) or NEW_IDENTITY.get(None)
        # Ray's own code, such as its logging, means the process.
        return identity[index] if identity and _CALLERS.is_method_calling() else real(self)

    return get


def _handle_in(value: Any) -> Any:
    try:
        return object.__getattribute__(value, ATTRIBUTE)
    except AttributeError:
        raise UsageError(
            f"a method of {type(value).__name__} cannot use Ray's current_actor, because the class did not when this "
            "actor was created; store it in an attribute in __init__, or pass the handle to the method"
        ) from None
