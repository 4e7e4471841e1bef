"""Objects are made: by a command of a pool, or in processes of their own, and never twice under one name."""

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
"""What ready-made objects share, unless they say otherwise."""
TICK = 0.05
"""Seconds between two tries to make an object in a pool that is full."""


class NewMember(NamedTuple):
    """An object that is to be made in a pool.

    Attributes:
        pool: the pool's name, as the user passed it in ``pool=``.
        pooled: its `PooledClass`, encoded.
        storage: of the object, as it would be alone.
    """

    pool: str
    record: MemberRecord
    pooled: bytes
    storage: Storage | None


def check_pool_name(pool: str | None) -> None:
    """Raise UsageError if no pool can have this name."""
    if pool is not None and not (isinstance(pool, str) and re.fullmatch(POOL_NAME_PATTERN, pool)):
        raise UsageError(f"pool must be a name of up to 60 letters, digits and hyphens, like 'shop', not {pool!r:.80}")


def expect_free(name: str) -> None:
    """Raise UsageError if this is a name that pools have, or the actors of objects."""
    if name.startswith(PREFIX) or re.search(r"/(replica|memory)-\d+$", name):
        raise UsageError(f"names as {name!r} are those of rayrdma's own actors; take another one")


def known_member(pool: str, name: str, storage: Storage | None) -> MemberInfo | None:
    """The member of this full name, if it is in the pool in which this process would make it. That takes one read."""
    if (running := known_pool(pool_name(pool, storage))) is not None:
        with contextlib.suppress(GetTimeoutError, *ENDED):  # the caller falls back to `make_member`
            return _touched(running.find(name, timeout=FIRST_TIMEOUT_S))
    return None


def _touched(found: ObjectInfo | bool | None) -> MemberInfo | None:
    """A member that was found, if it is still there. To get it counts as a call, so its ttl is not about to be over."""
    if not isinstance(found, MemberInfo):
        return None
    with contextlib.suppress(*ENDED):
        return found if not found.facts.ttl or found.follow() is found else None
    return None


def make_member(name: str, new: NewMember, get_if_exists: bool, meant_to_end: bool) -> ObjectInfo | None:
    """Make an object in its pool, or get the member that has its name. None: it is one for processes of its own.

    Args:
        name: without its namespace.
    Raises:
        As `make` does.
    """
    record, until = new.record, time.monotonic() + ENDS
    while True:
        with contextlib.nullcontext() if record.namespace is None else NameLock(record.name) as lock:
            found = False if record.namespace is None else pooled(record.name, name, new.storage, new.pool)
            if found is True:
                return None
            try:
                info = _touched(found) if found else _make_in(open_pool(new.pool, new.storage), new, lock)
            except LACKING:  # this job's processes may have what those of the pool lack
                return None
            except NameLockLost:
                info = None
            except PoolFull as full:
                if time.monotonic() + full.seconds > until:
                    raise
                info = None
            except (NotHere, *ENDED) as error:  # the pool has just ended
                give_up(pool_name(new.pool, new.storage), error, until)
                info = None
        if info is not None:
            break
        time.sleep(TICK)
    if info.facts.origin != record.origin:
        return as_found(info, record.kind, new.storage, get_if_exists)
    if new.storage is not None:
        tell_where(info.pool.info.name, info.spec.storage, new.storage)
    elif record.namespace is not None and not meant_to_end:
        tell_that_it_ends(record.name)
    return info


def _make_in(pool: PoolInfo, new: NewMember, lock: NameLock | None) -> MemberInfo:
    def create(pooled_class: bytes) -> bytes:
        if lock is not None:
            lock.check()
        return pool.ask(MAKE, ENCODE(new.record), pooled_class)  # type: ignore[no-any-return]

    return pool.member(create(b"") or create(new.pooled))  # the class is sent only if the pool lacks it


def as_found(info: MemberInfo, kind: str, storage: Storage | None, get_if_exists: bool) -> MemberInfo:
    """The member that has the name of an object which was to be made. Raises as `make` does."""
    if not get_if_exists:
        raise taken(info.name)
    expect_kind(info, kind)
    if storage is not None:
        tell_where(info.name, info.spec.storage, storage)
    return info


def make_alone(name: str, spec: ObjectSpec, get_if_exists: bool, meant_to_end: bool) -> ObjectInfo:
    """As `make`, unless a pool has the name."""
    full = full_name(spec.namespace or "", name)
    if spec.namespace is None:
        return make(name, spec, DIRECTORY, get_if_exists, meant_to_end)
    deadline = time.monotonic() + ENDS
    while full in named():
        try:
            return make(name, spec, DIRECTORY, get_if_exists, meant_to_end)
        except RayActorError as error:  # the actor that has the name is ending
            give_up(full, error, deadline)
    while True:
        with contextlib.suppress(NameLockLost), NameLock(full) as lock:
            if (found := _touched(pooled(full, name, spec.storage))) is not None:
                return as_found(found, spec.kind, spec.storage, get_if_exists)
            lock.check()
            return make(name, spec, DIRECTORY, get_if_exists, meant_to_end)


def leave_pool(info: MemberInfo, why: str) -> ObjectInfo:
    """Give a member processes of its own."""
    move_out(DIRECTORY, info.pool, info.facts.origin, why)
    return info.follow()


def leave_for_modules(info: MemberInfo) -> ObjectInfo | None:
    """The same for a member whose pool lacks a module; None: this job's processes would lack one, too."""
    if not ray.is_initialized() or info.pool.info.spec.job == this_job():
        return None
    try:
        if (export := info.pool.ask(EXPORT, info.facts.origin)) is not None:
            as_alone(info.pool, export)
    except EnvironmentProblem:
        return None
    return leave_pool(info, LACKS)
