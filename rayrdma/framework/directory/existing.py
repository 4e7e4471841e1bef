"""Finds the actor that already has a name, before a constructor runs. As in Ray, only a new actor is constructed."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from rayrdma.framework.caller.refs.actor_ref import ActorRef, find_global_actor
from rayrdma.framework.directory.create import accept_existing, accept_running, touch_member
from rayrdma.framework.directory.lookup import find_pooled
from rayrdma.framework.directory.name_lock import ConstructionLock
from rayrdma.framework.spec.actor_spec import Storage
from rayrdma.model.errors import UsageError
from rayrdma.system.ray_support.nodes import actor_names

_CONSTRUCTED: ContextVar[tuple[str, ...]] = ContextVar("the names whose constructors are running", default=())


def check_not_constructing(name: str) -> None:
    """Raise UsageError if the caller is the constructor of this full name, because it would wait for its own lock."""
    if name in _CONSTRUCTED.get():
        raise UsageError(
            f"the constructor of {name!r} cannot get that actor, which does not exist yet; "
            "use ray.get_runtime_context().current_actor, or another name"
        )


@contextmanager
def construction_lock(name: str) -> Iterator[ConstructionLock]:
    """Keep all other creators of a full name waiting, so that only one of them runs the constructor."""
    token = _CONSTRUCTED.set((*_CONSTRUCTED.get(), name))
    try:
        with ConstructionLock(name) as lock:
            yield lock
    finally:
        _CONSTRUCTED.reset(token)


def find_existing(
    name: str,
    short_name: str,
    kind: str,
    storage: Storage | None,
    get_if_exists: bool,
    pool: str,
    lock: ConstructionLock,
) -> ActorRef | None:
    """Return the running or pooled actor of a full name, or None. Raise as `accept_existing` does."""
    member, is_stand_alone = find_pooled(name, short_name, storage, pool)
    if member is None and not is_stand_alone:
        lock.record_free()
        return None
    found: ActorRef | None = touch_member(member)
    if is_stand_alone:
        if (running := accept_running(name, kind, storage, get_if_exists)) is not None:
            return running
        # If the full name is still listed, its actor is shutting down.
        found = find_global_actor(short_name, actor_names() - {name}) if get_if_exists else None
    return None if found is None else accept_existing(found, kind, storage, get_if_exists)
