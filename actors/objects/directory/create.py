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
from ray.exceptions import GetTimeoutError, RayActorError

from rayrdma.actors.objects.directory.lookup import DIRECTORY, open_pool, pooled
from rayrdma.actors.objects.directory.name_lock import NameLock, NameLockLost
from rayrdma.actors.objects.directory.pool_registry import ENDED, ENDS, FIRST_TIMEOUT_S, give_up, known_pool, pool_name
from rayrdma.actors.objects.persistence.pool_replay import POOL_NAME_PATTERN, PREFIX
from rayrdma.actors.objects.persistence.storage_config import tell_that_it_ends, tell_where
from rayrdma.actors.objects.refs.actor_ref import ObjectInfo, expect_kind, make, taken
from rayrdma.actors.objects.refs.pooled_ref import MemberInfo, PoolInfo
from rayrdma.actors.objects.services.pool_controller import LACKS, as_alone, move_out
from rayrdma.actors.objects.spec.actor_spec import ObjectSpec, Storage
from rayrdma.actors.objects.spec.names import full_name
from rayrdma.actors.ray_support.nodes import named, this_job
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.model.regions import ENCODE
from rayrdma.replication.pools.member_record import MemberRecord
from rayrdma.replication.pools.member_table import NotHere
from rayrdma.replication.pools.pool_machine import EXPORT, MAKE, PoolFull
from rayrdma.replication.serde.calls import LACKING

DEFAULT = "default"
"""The name of the pool that primitives use unless the user passes ``pool=``."""
TICK = 0.05
"""The pause before retrying to create a pooled actor, for example because its pool was full."""


class NewMember(NamedTuple):
    """A request to create an actor in a pool.

    Attributes:
        pool: the pool's name, as the user passed it in ``pool=``.
        record: the actor's entry in the pool's state.
        pooled: the actor's encoded `PooledClass`.
        storage: the storage that the actor would have as a stand-alone actor; None if it is not stored.
    """

    pool: str
    record: MemberRecord
    pooled: bytes
    storage: Storage | None


def check_pool_name(pool: str | None) -> None:
    """Raise UsageError unless ``pool`` is None or a valid pool name."""
    if pool is not None and not (isinstance(pool, str) and re.fullmatch(POOL_NAME_PATTERN, pool)):
        raise UsageError(f"pool must be a name of up to 60 letters, digits and hyphens, like 'shop', not {pool!r:.80}")


def expect_free(name: str) -> None:
    """Raise UsageError if the name is reserved for pools, or for the Ray actors that host replicas and memories."""
    if name.startswith(PREFIX) or re.search(r"/(replica|memory)-\d+$", name):
        raise UsageError(f"the name {name!r} is reserved for rayrdma's own actors; use another name")


def known_member(pool: str, name: str, storage: Storage | None) -> MemberInfo | None:
    """Return the actor of this full name if it is in the given pool and this process already knows that pool.

    This shortcut costs one read and takes no name lock. None means that a full lookup is needed.
    """
    if (running := known_pool(pool_name(pool, storage))) is not None:
        with contextlib.suppress(GetTimeoutError, *ENDED):  # the caller falls back to `make_member`
            return _touched(running.find(name, timeout=FIRST_TIMEOUT_S))
    return None


def _touched(found: ObjectInfo | bool | None) -> MemberInfo | None:
    """Return a lookup's result if it is a pooled actor that still exists, or else None.

    If the actor has a ttl, this counts as a call to it, so that it does not expire right after it was returned.
    """
    if not isinstance(found, MemberInfo):
        return None
    with contextlib.suppress(*ENDED):
        return found if not found.facts.ttl or found.follow() is found else None
    return None


def make_member(name: str, request: NewMember, get_if_exists: bool, meant_to_end: bool) -> ObjectInfo | None:
    """Create an actor in its pool, or return the pooled actor that already has its name.

    Args:
        name: the actor's name without its namespace.
        get_if_exists: whether to return an existing actor of this name instead of raising ValueError.
        meant_to_end: whether to omit the notice that an actor without storage ends with its Ray cluster.
    Returns:
        The actor's reference, or None if the caller must use `make_alone` instead. That happens if a stand-alone actor
        has the name, or if the pool's processes cannot import the actor's modules.
    Raises:
        EnvironmentProblem: the pool cannot be created or restored.
        UsageError: an actor of another class has the name, or the pool is full.
        ValueError: the name is taken.
    """
    record, deadline = request.record, time.monotonic() + ENDS
    while True:
        with contextlib.nullcontext() if record.namespace is None else NameLock(record.name) as lock:
            found = False if record.namespace is None else pooled(record.name, name, request.storage, request.pool)
            if found is True:
                return None
            try:
                ref = _touched(found) if found else _make_in(open_pool(request.pool, request.storage), request, lock)
            except LACKING:  # the pool's processes lack a module, but stand-alone processes of this job may have it
                return None
            except NameLockLost:
                ref = None
            except PoolFull as full:
                if time.monotonic() + full.seconds > deadline:
                    raise
                ref = None
            except (NotHere, *ENDED) as error:  # the pool has just ended, so retry with a new one
                give_up(pool_name(request.pool, request.storage), error, deadline)
                ref = None
        if ref is not None:
            break
        time.sleep(TICK)
    if ref.facts.origin != record.origin:
        return as_found(ref, record.kind, request.storage, get_if_exists)
    if request.storage is not None:
        tell_where(ref.pool.info.name, ref.spec.storage, request.storage)
    elif record.namespace is not None and not meant_to_end:
        tell_that_it_ends(record.name)
    return ref


def _make_in(pool: PoolInfo, request: NewMember, lock: NameLock | None) -> MemberInfo:
    def create(pooled_class: bytes) -> bytes:
        if lock is not None:
            lock.check()
        return pool.ask(MAKE, ENCODE(request.record), pooled_class)  # type: ignore[no-any-return]

    return pool.member(create(b"") or create(request.pooled))  # send the class only if the pool does not have it yet


def as_found(ref: MemberInfo, kind: str, storage: Storage | None, get_if_exists: bool) -> MemberInfo:
    """Return the existing pooled actor that was found under the name of an actor being created.

    Raises:
        ValueError: ``get_if_exists`` is False.
        UsageError: the existing actor has another class.
    """
    if not get_if_exists:
        raise taken(ref.name)
    expect_kind(ref, kind)
    if storage is not None:
        tell_where(ref.name, ref.spec.storage, storage)
    return ref


def make_alone(name: str, spec: ObjectSpec, get_if_exists: bool, meant_to_end: bool) -> ObjectInfo:
    """Create a stand-alone actor with `make`, unless a pooled actor has the name. Then apply `as_found` to that one."""
    qualified_name = full_name(spec.namespace or "", name)
    if spec.namespace is None:
        return make(name, spec, DIRECTORY, get_if_exists, meant_to_end)
    deadline = time.monotonic() + ENDS
    while qualified_name in named():
        try:
            return make(name, spec, DIRECTORY, get_if_exists, meant_to_end)
        except RayActorError as error:  # the actor that has the name is shutting down, so wait for the name to be free
            give_up(qualified_name, error, deadline)
    while True:
        with contextlib.suppress(NameLockLost), NameLock(qualified_name) as lock:
            if (found := _touched(pooled(qualified_name, name, spec.storage))) is not None:
                return as_found(found, spec.kind, spec.storage, get_if_exists)
            lock.check()
            return make(name, spec, DIRECTORY, get_if_exists, meant_to_end)


def leave_pool(ref: MemberInfo, reason: str) -> ObjectInfo:
    """Move a pooled actor out of its pool, and return the reference to the stand-alone actor that it becomes."""
    move_out(DIRECTORY, ref.pool, ref.facts.origin, reason)
    return ref.follow()


def leave_for_modules(ref: MemberInfo) -> ObjectInfo | None:
    """Move an actor out of a pool whose processes lack a module that it needs, and return its new reference.

    Return None, without moving the actor, if processes of the current job could not load it either.
    """
    if not ray.is_initialized() or ref.pool.info.spec.job == this_job():
        return None
    try:
        if (export := ref.pool.ask(EXPORT, ref.facts.origin)) is not None:
            as_alone(ref.pool, export)
    except EnvironmentProblem:
        return None
    return leave_pool(ref, LACKS)
