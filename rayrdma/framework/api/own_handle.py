"""The handle that an actor has of itself, from Ray's ``current_actor``. It exists before the actor does."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from inspect import unwrap
from types import CodeType, FunctionType
from typing import Any

from rayrdma.framework.api.handle import Handle, Method
from rayrdma.framework.caller.call_router import CallRouter
from rayrdma.framework.core.state_machine.context import current_context, forbid_call_in_method, in_replicated_method
from rayrdma.framework.core.state_machine.identity import identity_of
from rayrdma.framework.core.state_machine.outbox_records import Receiver
from rayrdma.framework.determinism.current_actor import ATTRIBUTE, NEW_ACTOR, NEW_IDENTITY
from rayrdma.framework.directory.children import store_children
from rayrdma.framework.directory.lookup import find_or_restore
from rayrdma.framework.directory.ray_client import run_in_cluster
from rayrdma.framework.directory.ray_proxy import hook_ray_kill
from rayrdma.framework.directory.recovery import router_for
from rayrdma.framework.node.errors import ActorStopped
from rayrdma.model.cached import cached_property
from rayrdma.model.errors import EnvironmentProblem, UsageError

_PARENT: ContextVar[NewActor | None] = ContextVar("the actor whose constructor is running", default=None)

logger = logging.getLogger(__name__)


def stored_parent() -> NewActor | None:
    """Return the actor whose constructor is running, if there is one and it has storage."""
    parent = _PARENT.get()
    return parent if parent is not None and parent.storage_path else None


def record_unstored_children(children: list[Handle]) -> None:
    """Record unnamed actors without storage as children of the actor whose constructor is running, if there is one."""
    if (parent := _PARENT.get()) is not None:
        parent.unstored_children += children


class OwnHandle(Handle):
    """A handle that knows only its actor's name and id, and finds the actor on first use. Stored pickles name it."""

    def __init__(self, name: str, actor_id: str, storage_path: str) -> None:
        hook_ray_kill()
        self._origin, self._address = actor_id, (name, actor_id, storage_path)

    def __reduce__(self) -> Any:
        return OwnHandle, self._address

    def __repr__(self) -> str:
        return f"<replicated {self._address[0]!r}>"

    def __getattr__(self, method: str) -> Any:
        if method.startswith("__") and not method.startswith("__ray"):  # pickle and copy probe for these
            raise AttributeError(method)
        return Method(self, method) if in_replicated_method() else super().__getattr__(method)

    @property
    def _receiver(self) -> Receiver:
        return Receiver(*self._address)

    def _default_returns(self, method: str) -> int:
        """Return what the running actor's class declares, if this is its handle. Another actor cannot know that."""
        value = current_context().value
        is_own = getattr(getattr(value, ATTRIBUTE, None), "_address", None) == self._address
        count: int = getattr(getattr(type(value), method, None), "__ray_num_returns__", 1)
        return count if is_own else 1

    @cached_property
    def _router(self) -> CallRouter:  # type: ignore[override]
        forbid_call_in_method()
        name, actor_id, storage_path = self._address
        if (new_handle := NEW_ACTOR.get(None)) is not None and new_handle() is self:
            raise UsageError(
                "__init__ cannot call its own actor, which does not exist yet; call the method on self, or start it "
                "with asyncio.create_task"
            )
        with suppress(ValueError):
            if (ref := find_or_restore(name, "", storage_path or None)).spec.origin == actor_id:
                return router_for(ref)
        raise ActorStopped(f"{name!r} was stopped")


class NewActor:
    """The identity of an actor that is being created: its full name, its actor id and its storage path.

    Attributes:
        children: the stored actors that its constructor has created without a name.
        unstored_children: the other actors that its constructor has created without a name, and their own.
    """

    def __init__(self, name: str, actor_id: str, storage_path: str) -> None:
        self.storage_path = storage_path
        self.children: list[Handle] = []
        self.unstored_children: list[Handle] = []
        self._address = name, actor_id, storage_path
        self._handle: OwnHandle | None = None

    def _own_handle(self) -> OwnHandle:
        if self._handle is None:
            self._handle = OwnHandle(*self._address)
        return self._handle

    @contextmanager
    def constructing(self, namespace: str | None) -> Iterator[None]:
        """Give the constructor in the ``with`` block this actor as its ``current_actor``."""
        name, actor_id, _ = self._address
        parent_token = _PARENT.set(self)
        token = NEW_ACTOR.set(self._own_handle)
        identity_token = NEW_IDENTITY.set(identity_of(actor_id, name, namespace))
        try:
            yield
            if self.children:
                run_in_cluster(store_children, Receiver(*self._address), [each._receiver for each in self.children])
        except BaseException:
            self.delete_children()
            raise
        finally:
            NEW_IDENTITY.reset(identity_token)
            NEW_ACTOR.reset(token)
            _PARENT.reset(parent_token)

    def delete_children(self) -> None:
        """Delete the children of an actor that will never exist."""
        while self.unstored_children:
            with suppress(EnvironmentProblem):  # the creation's own error is the one to raise
                Handle.stop(self.unstored_children.pop())
        try:
            for child in self.children:
                Handle.stop(child, delete=True)
            if self.children:
                run_in_cluster(store_children, Receiver(*self._address), [])
            self.children.clear()
        except EnvironmentProblem as error:  # the creation's own error is the one to raise
            logger.warning("could not delete the children of %r, which `rayrdma ls` lists: %s", self._address[0], error)

    def give_handle_to(self, value: Any) -> None:
        """Store the handle in a new instance, if its constructor has used it or its methods may."""
        members = (member for base in type(value).__mro__[:-1] for member in vars(base).values())
        functions = (each.fget if type(each) is property else each for each in members)
        codes = (getattr(unwrap(each), "__code__", None) for each in functions if type(each) is FunctionType)
        if self._handle is not None or any(_names_current_actor(code) for code in codes if type(code) is CodeType):
            with suppress(AttributeError):  # the class has slots, so its methods get an error with the remedy
                object.__setattr__(value, ATTRIBUTE, self._own_handle())


def _names_current_actor(code: CodeType) -> bool:
    nested = (each for each in code.co_consts if type(each) is CodeType)
    return "current_actor" in code.co_names or any(map(_names_current_actor, nested))
