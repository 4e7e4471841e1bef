"""Lets code use a decorated class by its name, although that name now refers to the decorator's result."""

from __future__ import annotations

import inspect
import sys
from functools import partial, update_wrapper
from typing import TYPE_CHECKING, Any

from ray.actor import ActorClass

from rayrdma.framework.api.generics import ClassLike, Generic, T_co
from rayrdma.framework.core.state_machine.methods import CALLABLE_SPECIAL_METHODS
from rayrdma.model.errors import UsageError
from rayrdma.system.ray_support.ray_private import is_called_by_ray_remote, is_validated_by_serve

CALLED_ON_A_BASE = CALLABLE_SPECIAL_METHODS | {"__init__", "__post_init__"}
"""The special methods that resolve to the undecorated class, as in ``Base.__init__(self)``."""


class ClassStandIn(Generic[T_co], ClassLike):
    """Has the attributes of the class ``_kind``, and can be a base class or the second argument of ``isinstance``."""

    _kind: type
    __wrapped__: T_co

    def __mro_entries__(self, bases: tuple[Any, ...]) -> tuple[type]:
        """Return the undecorated class. Python calls this method when a class statement lists this object as a base."""
        return (self._kind,)

    def __instancecheck__(self, instance: object) -> bool:
        return isinstance(instance, self._kind)

    def __subclasscheck__(self, cls: type) -> bool:
        return issubclass(cls, self._kind)

    if TYPE_CHECKING:  # a type checker cannot forward a lookup to the class, so it must accept any attribute

        def __getattr__(self, name: str) -> Any: ...
        def __setattr__(self, name: str, value: Any) -> None: ...

    else:

        def __getattribute__(self, name: str) -> Any:
            # Serve's DeploymentActorConfig demands an ActorClass, and then uses only what this class has too.
            if name == "__class__" and is_validated_by_serve():
                return ActorClass
            if (cls := _user_class_for(self, name)) is not None and _defines(cls, name):
                return _attribute(cls, name)
            return object.__getattribute__(self, name)

        def __setattr__(self, name: str, value: Any) -> None:
            cls = _user_class_for(self, name)
            if cls is not None and (_defines(cls, name) or not hasattr(self, name)):
                return setattr(cls, name, value)
            return object.__setattr__(self, name, value)

        def __getattr__(self, name: str) -> Any:
            if name in ("__wrapped__", "__ray_actor_class__"):  # a property would make `inspect` unwrap this class
                return self._kind
            if name in ("__name__", "__qualname__") or (name != "_kind" and not _is_special(name)):
                return _attribute(self._kind, name)
            # Give a clear error for ``@ray.remote`` on top of ``@replicated``. Ray offers no hook for that, but it
            # looks for `__func__` before it rejects an argument that is not a class.
            if name == "__func__" and is_called_by_ray_remote():
                raise ray_remote_error(self._kind.__name__)
            raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}")


def _is_special(name: str) -> bool:
    return name.startswith("__") and name.endswith("__")


def _defines(cls: type, name: str) -> bool:
    return any(name in vars(owner) for owner in cls.__mro__)


def _user_class_for(stand_in: ClassStandIn, name: str) -> type | None:
    """Return the undecorated class if its attribute ``name`` hides the stand-in's own, as it does for the user's code.

    The stand-in's own attributes, such as ``label`` and ``_name``, cannot be renamed: stored pickles have them.
    """
    if name in ("options", "remote") or (_is_special(name) and name not in CALLED_ON_A_BASE):
        return None
    is_own_code = str(sys._getframe(2).f_globals.get("__name__")).startswith("rayrdma.")
    cls: type | None = object.__getattribute__(stand_in, "__dict__").get("_kind")
    return None if is_own_code else cls


def _attribute(cls: type, name: str) -> Any:
    """Return an attribute of a class, but wrap a function.

    A decorated class is pickled by value. If cloudpickle found a method under its name, it would pickle only that name.
    The method would then belong to a replica's import of the class, and ``super()`` would fail.
    """
    value = getattr(cls, name)
    return update_wrapper(partial(value), value) if inspect.isroutine(value) and not inspect.ismethod(value) else value


def ray_remote_error(class_name: str) -> UsageError:
    """Return the error for a class that has both decorators, in either order."""
    return UsageError(f"{class_name} has both @rayrdma.replicated and @ray.remote. Remove @ray.remote.")
