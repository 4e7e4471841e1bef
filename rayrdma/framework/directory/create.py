"""Creates pooled and stand-alone actors, and ensures that no two actors have the same name.

A pooled actor is created by a command in its pool's log, and a stand-alone actor by starting Ray actors. A name could
be taken in either way, so the lookup and the creation run under the name's cluster-wide `NameLock`. Everything runs on
the calling thread.
"""

from __future__ import annotations

import contextlib
import re
import time
from typing import NamedTuple

import ray
from ray.exceptions import RayActorError

from rayrdma.framework.caller.refs.actor_ref import ActorRef, find_running_actor
from rayrdma.framework.caller.refs.exit_snapshots import snapshot_at_exit
from rayrdma.framework.caller.refs.pooled_ref import PooledRef, PoolRef, pool_of
from rayrdma.framework.core.pools.member_record import MemberRecord
from rayrdma.framework.core.pools.member_table import NotHere
from rayrdma.framework.core.pools.pool_machine import CREATE_MEMBER, EXPORT_MEMBER, PoolFull
from rayrdma.framework.core.serde.calls import MISSING_CODE_ERRORS
from rayrdma.framework.directory.durability import check_not_stored, require_options, require_storage
from rayrdma.framework.directory.lookup import DIRECTORY, check_not_lost, find_pooled, open_pool
from rayrdma.framework.directory.name_lock import ConstructionLock, MoveLock, NameLock, NameLockLost
from rayrdma.framework.directory.pool_registry import (
    LOOKUP_RETRY_TIMEOUT_S,
    POOL_GONE_ERRORS,
    find_in_cached_pool,
    pool_ray_name,
    prepare_retry,
)
from rayrdma.framework.hosting.creation import create_actor, name_taken_error, require_class
from rayrdma.framework.node.errors import MajorityLost
from rayrdma.framework.node.transport import AUTO, offers_transport
from rayrdma.framework.persistence.pool_replay import POOL_NAME_PATTERN, POOL_NAME_PREFIX
from rayrdma.framework.persistence.storage_config import warn_not_stored
from rayrdma.framework.services.member_move import convert_to_stand_alone, move_out
from rayrdma.framework.services.pool_controller import MISSING_MODULE_REASON
from rayrdma.framework.spec.actor_spec import ActorSpec, NotRestored, Storage
from rayrdma.framework.spec.lost_names import NameRecord, record_meant_to_end, record_name
from rayrdma.framework.spec.names import full_name
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.model.regions import ENCODE
from rayrdma.system.ray_support.nodes import actor_names, this_job
from rayrdma.system.steady_clock import monotonic

DEFAULT_POOL = "default"
"""The name of the pool that primitives use unless the user passes ``pool=``."""
CREATE_RETRY_DELAY_S = 0.05
"""The pause before retrying to create a pooled actor, for example because its pool was full."""


class NewMember(NamedTuple):
    """A request to create an actor in a pool.

    Attributes:
        pool: the pool's name, as the user passed it in ``pool=``.
        record: the actor's entry in the pool's state.
        pooled: the actor's encoded `PooledClass`.
        storage: the storage that the actor would have as a stand-alone actor; None if it is not stored.
        transport: the option of that name, which applies to the whole pool.
    """

    pool: str
    record: MemberRecord
    pooled: bytes
    storage: Storage | None
    transport: str = AUTO


def check_pool_name(pool: str | None) -> None:
    """Raise UsageError unless ``pool`` is None or a valid pool name."""
    if pool is not None and not (isinstance(pool, str) and re.fullmatch(POOL_NAME_PATTERN, pool)):
        raise UsageError(f"pool must be a name of up to 60 letters, digits and hyphens, like 'shop', not {pool!r:.80}")


def check_name_not_reserved(name: str) -> None:
    """Raise UsageError if the name is reserved for pools, or for the Ray actors that host replicas and memories."""
    if name.startswith(POOL_NAME_PREFIX) or re.search(r"/(replica|memory)-\d+$", name):
        raise UsageError(f"the name {name!r} is reserved for rayrdma's own actors; use another name")


def find_in_known_pool(pool: str, name: str, storage: Storage | None) -> PooledRef | None:
    """Return the actor of this full name if it is in the given pool and this process already knows that pool.

    This shortcut costs one read and takes no name lock. None means that a full lookup is needed.
    """
    return touch_member(find_in_cached_pool(pool_ray_name(pool, storage), name))


def touch_member(found: PooledRef | None) -> PooledRef | None:
    """Return a lookup's result if it is a pooled actor that still exists, or else None.

    If the actor has a ttl, this counts as a call to it, so that it does not expire right after it was returned.
    """
    if found is None:
        return None
    with contextlib.suppress(*POOL_GONE_ERRORS):
        return found if not found.facts.ttl or found.follow() is found else None
    return None


def _lock_unless_held(name: str, held: NameLock | None) -> contextlib.AbstractContextManager[NameLock]:
    return NameLock(name) if held is None else contextlib.nullcontext(held)


def _prepare_name(name: str, storage: Storage | None, meant_to_end: bool, pool: str = "") -> None:
    """Check that a new actor may take a full name under which none is running, and record if it needs no storage."""
    check_not_lost(name)
    if meant_to_end:
        record_meant_to_end(name)
    elif storage is None:
        check_not_stored(name, pool)


def create_pooled(
    name: str, request: NewMember, get_if_exists: bool, meant_to_end: bool, held: ConstructionLock | None = None
) -> ActorRef | None:
    """Create an actor in its pool, or return the pooled actor that already has its name.

    Args:
        name: the actor's name without its namespace.
        get_if_exists: whether to return an existing actor of this name instead of raising ValueError.
        meant_to_end: whether to omit the notice that an actor without storage ends with its Ray cluster.
        held: the name's lock, if the caller holds it.
    Returns:
        The actor's reference, or None if the caller must use `create_stand_alone` instead. That happens if a
        stand-alone actor has the name, or if the pool's processes cannot import the actor's modules.
    Raises:
        EnvironmentProblem: the pool cannot be created or restored.
        UsageError: an actor of another class has the name, or the pool is full.
        ValueError: the name is taken.
    """
    record, deadline = request.record, monotonic() + LOOKUP_RETRY_TIMEOUT_S
    is_named = record.namespace is not None
    while True:
        with _lock_unless_held(record.name, held) if is_named else contextlib.nullcontext() as lock:
            found, is_stand_alone = None, False
            if is_named and not (held and held.was_just_free()):
                found, is_stand_alone = find_pooled(record.name, name, request.storage, request.pool)
            if is_stand_alone:
                return None
            if is_named and found is None:
                _prepare_name(record.name, request.storage, meant_to_end, request.pool)
            ref = None
            try:
                ref = (
                    touch_member(found)
                    if found
                    else _create_in_pool(open_pool(request.pool, request.storage, request.transport), request, lock)
                )
            # The pool's processes lack a module, but stand-alone processes of this job may have it.
            except MISSING_CODE_ERRORS:
                return None
            except NameLockLost:
                held = None
            except PoolFull as full:
                if monotonic() + full.seconds > deadline:
                    raise
            except (NotHere, *POOL_GONE_ERRORS) as error:  # the pool has just ended, so retry with a new one
                prepare_retry(pool_ray_name(request.pool, request.storage), error, deadline)
        if ref is not None:
            break
        time.sleep(CREATE_RETRY_DELAY_S)
    if ref.facts.origin != record.origin:
        return accept_existing(ref, record.kind, request.storage, get_if_exists)
    if request.storage is None and is_named and not meant_to_end:
        warn_not_stored(record.name)
    return ref


def _create_in_pool(pool: PoolRef, request: NewMember, lock: NameLock | None) -> PooledRef:
    require_options(pool.ref, request.storage, "use another pool=")
    if not offers_transport(actual := pool.ref.spec.transport, request.transport):
        raise UsageError(
            f'the pool {request.pool!r} has transport="{actual}", which applies to all its actors; '
            f'for transport="{request.transport}", pass another name as pool='
        )

    def create(pooled_class: bytes) -> bytes:
        if lock is not None:
            lock.check()
        return pool.call(CREATE_MEMBER, ENCODE(request.record), pooled_class)  # type: ignore[no-any-return]

    try:
        member = pool.member(create(b"") or create(request.pooled))  # send the class only if the pool lacks it
    except MajorityLost:
        if pool.ref.spec.storage is None:  # a stored pool releases its name by itself
            pool.ref.stop(keeps_storage=True)
        raise
    if request.storage is None and request.record.namespace is not None:
        record_name(member.name, NameRecord(member.facts.origin, pool.ref.name, pool.ref.spec.birth))
    return member


def accept_existing(ref: ActorRef, kind: str, storage: Storage | None, get_if_exists: bool) -> ActorRef:
    """Return the existing actor that was found under the name of an actor being created.

    Raises:
        ValueError: ``get_if_exists`` is False.
        UsageError: the existing actor has another class, or is less durable than ``storage`` asks for.
    """
    if not get_if_exists:
        raise name_taken_error(ref.name)
    require_class(ref, kind)
    require_storage(ref, storage)
    return ref


def accept_running(name: str, kind: str, storage: Storage | None, get_if_exists: bool) -> ActorRef | None:
    """Do what `accept_existing` does for the running stand-alone actor of a full name. Return None if there is none."""
    if name not in actor_names():
        return None
    if not get_if_exists:
        raise name_taken_error(name)
    try:
        running = find_running_actor(name)
    except (ValueError, RayActorError, NotRestored):
        return None
    if storage is not None:
        snapshot_at_exit(name)
    return accept_existing(running, kind, storage, get_if_exists)


def create_stand_alone(
    name: str, spec: ActorSpec, get_if_exists: bool, meant_to_end: bool, held: NameLock | None = None
) -> ActorRef:
    """Create a stand-alone actor with `create_actor`, and return its reference.

    If a pooled actor already has the name, return that actor or raise an error, as `accept_existing` decides.
    `create_pooled` describes the arguments of the same names.
    """
    qualified_name = full_name(spec.namespace or "", name)
    if spec.namespace is None:
        return create_actor(name, spec, DIRECTORY, get_if_exists, meant_to_end)
    # Finding an actor needs no lock, but taking its name once it has gone does.
    if (running := accept_running(qualified_name, spec.kind, spec.storage, get_if_exists)) is not None:
        return running
    while True:
        with contextlib.suppress(NameLockLost), _lock_unless_held(qualified_name, held) as lock:
            if (found := touch_member(find_pooled(qualified_name, name, spec.storage)[0])) is not None:
                return accept_existing(found, spec.kind, spec.storage, get_if_exists)
            if qualified_name not in actor_names():
                _prepare_name(qualified_name, spec.storage, meant_to_end)
            lock.check()
            ref = create_actor(name, spec, DIRECTORY, get_if_exists, meant_to_end)
            require_storage(ref, spec.storage)  # a restore takes no lock, so it may have started the actor first
            return ref
        held = None  # the lock was taken over, so wait for it again


def leave_pool(ref: ActorRef, reason: str) -> ActorRef:
    """Move a pooled actor out of its pool, and return the reference to the stand-alone actor that it becomes."""
    move_out(DIRECTORY, pool_of(ref.log), ref.spec.origin, reason)
    return ref.follow()


def leave_pool_for_modules(ref: ActorRef) -> ActorRef | None:
    """Move an actor out of a pool whose processes lack a module that it needs, and return its new reference.

    Return None, without moving the actor, if processes of the current job could not load it either.
    """
    if not ray.is_initialized() or ref.log.spec.job == this_job():
        return None
    try:
        if (export := (pool := pool_of(ref.log)).call(EXPORT_MEMBER, ref.spec.origin)) is not None:
            convert_to_stand_alone(pool, export)
    except EnvironmentProblem:
        return None
    with MoveLock(ref.spec.origin):
        return leave_pool(ref, MISSING_MODULE_REASON)
