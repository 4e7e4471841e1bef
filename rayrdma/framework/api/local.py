"""`local`, which keeps a connection or a client out of an actor's state."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any, Generic, Self, TypeVar, overload

from rayrdma.framework.core.serde.local_values import local_values
from rayrdma.framework.core.state_machine.context import current_context
from rayrdma.framework.outside.context import begin_effect
from rayrdma.model.errors import UsageError

T = TypeVar("T")


class local(Generic[T]):
    """A cached property that is not part of the state, such as a database client. Use as ``@rayrdma.local``.

    Each process creates the value when a method first uses it, and again after a rollback, an upgrade or ``del``.
    A call that uses it is replicated by state, so only the leader runs that call. A read may use it on any replica.
    Calls run one at a time, but not always on the same thread. Do not keep the value in a variable across an
    ``await``. A client in a `step` needs no copy of the state.

    Args:
        create: a method without arguments that returns the value.
    """

    def __init__(self, create: Callable[[Any], T]) -> None:
        if not inspect.isfunction(create) or inspect.iscoroutinefunction(create):
            raise UsageError("@rayrdma.local must decorate an ordinary method directly; remove async or @property")
        self.create = create
        self.name = create.__name__
        self.__doc__ = create.__doc__

    def __set_name__(self, owner: type, name: str) -> None:
        self.name = name

    @overload
    def __get__(self, instance: None, owner: type | None = None) -> Self: ...
    @overload
    def __get__(self, instance: object, owner: type | None = None) -> T: ...
    def __get__(self, instance: object, owner: type | None = None) -> Any:
        if instance is None:
            return self
        values = self._values(instance)
        if self.name not in values:
            values[self.name] = self.create(instance)
        return values[self.name]

    def __set__(self, instance: object, value: T) -> None:
        raise AttributeError(f"{self.name} has @rayrdma.local, so an assignment would be lost; use del to renew it")

    def __delete__(self, instance: object) -> None:
        self._values(instance).pop(self.name, None)

    def _values(self, instance: object) -> dict[str, Any]:
        machine: Any = current_context(None)
        if machine is not None:
            begin_effect(machine, f"uses the local property {self.name}")
        try:
            return local_values(instance)
        except TypeError:
            raise UsageError(f'@rayrdma.local needs "__weakref__" in {type(instance).__name__}.__slots__') from None
