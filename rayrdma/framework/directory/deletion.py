"""Deletes the unnamed children of stored actors that have been deleted, or have expired."""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from typing import TypeAlias

from rayrdma.framework.caller.refs.actor_ref import ActorRef
from rayrdma.framework.core.state_machine.outbox_records import Receiver
from rayrdma.framework.directory.children import possible_parents, read_children, store_children
from rayrdma.framework.persistence.interrupted_moves import delete_stored_copy, was_stopped
from rayrdma.framework.persistence.pool_listing import list_members
from rayrdma.framework.persistence.pool_replay import read_stored_state
from rayrdma.framework.persistence.records import read_description
from rayrdma.framework.persistence.storage_config import resolve_storage
from rayrdma.framework.spec.actor_spec import ActorSpec, OwnedElsewhere
from rayrdma.model.errors import EnvironmentProblem

Find: TypeAlias = Callable[[Receiver, ActorSpec], ActorRef | None]
"""The type of `find_receiver`, whose module imports this one."""

logger = logging.getLogger(__name__)


def parents_in(name: str, spec: ActorSpec) -> list[Receiver]:
    """Return the actors that may have children among those that end with an actor or a pool. Call it before that."""
    if spec.storage is None or spec.is_primitive:
        return []
    if not spec.is_pool:
        return [spec.address(name)]
    with suppress(EnvironmentProblem):  # a damaged pool must remain deletable
        if (stored := read_stored_state(spec.storage.place)) is not None:
            return possible_parents(spec.storage.place, {each.origin: each.name for each in list_members(stored)})
    return []


def delete_orphans(find: Find, parent: Receiver, spec: ActorSpec) -> None:
    """Delete the unnamed actors that an actor's constructor has created, and their own, if that actor is gone.

    Args:
        spec: that of the actor or its pool.
    """
    # A stop does not reach an actor that another cluster has taken over, and that one still needs its children.
    with suppress(OwnedElsewhere):
        if read_children(parent) and find(parent, spec) is None:
            _delete_children(find, parent, spec)


def delete_unrestored(find: Find, name: str, spec: ActorSpec) -> None:
    """Delete a stand-alone actor or a pool that cannot be restored, with its unnamed children. No finalizer runs."""
    assert spec.storage is not None
    parents = parents_in(name, spec)
    delete_stored_copy(spec.storage.name, spec.storage.place, spec.origin)
    for parent in parents:
        _delete_children(find, parent, spec)


def delete_children_of_expired(find: Find, spec: ActorSpec, names: dict[str, str]) -> None:
    """Do what `delete_orphans` does for actors whose ttl has run out. Their ``names`` are by actor id."""
    if spec.storage is None or spec.is_primitive:
        return
    for parent in possible_parents(spec.storage.place, names):
        try:
            if spec.is_pool:
                delete_orphans(find, parent, spec)
            elif was_stopped(spec.storage.place, parent.origin):  # a lookup would wait for this very process to exit
                _delete_children(find, parent, spec)
        except (EnvironmentProblem, ValueError) as error:  # a child that cannot be restored must not block the name
            logger.warning("could not delete the children of %r, which `rayrdma ls` lists: %s", parent.name, error)


def _delete_children(find: Find, parent: Receiver, spec: ActorSpec) -> None:
    if children := read_children(parent):
        for child in children:
            try:
                ref = find(child, spec)
            except EnvironmentProblem:  # its restore is refused
                storage = resolve_storage(child.name, child.storage_path)
                if storage is None or read_description(storage.place) is None:  # it is in a pool, which others need
                    raise
                ref = None
                delete_stored_copy(child.name, storage.place, child.origin)
            if ref is not None:
                ref.stop(is_graceful=True)
            delete_orphans(find, child, spec)
        store_children(parent, [])
