"""Refuses a running actor that is less durable than its caller has asked for, or that hides a stored actor.

The first job to start an actor fixes its storage for as long as it runs. A job with other settings must not continue
with it, because the next cluster would lack its acknowledged calls. An actor that is more durable is accepted.
"""

from __future__ import annotations

import contextlib
import os
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

from rayrdma.framework.caller.refs.actor_ref import ActorRef, find_running_actor
from rayrdma.framework.caller.refs.pooled_ref import pool_of
from rayrdma.framework.directory.pool_registry import POOL_GONE_ERRORS, find_in_pool, pool_ray_name
from rayrdma.framework.persistence.pool_replay import (
    POOL_NAME_PREFIX,
    cached_member_classes,
    is_stored,
    stored_pools,
)
from rayrdma.framework.persistence.storage_config import job_storage, resolve_storage
from rayrdma.framework.spec.actor_spec import Storage
from rayrdma.framework.spec.lost_names import is_meant_to_end, last_storage
from rayrdma.framework.storage.files import local_path, open_storage_files
from rayrdma.framework.storage.operations import Epochs
from rayrdma.framework.storage.paths import display_path, storage_path_of
from rayrdma.model.errors import UsageError
from rayrdma.process_state import per_process_cache
from rayrdma.system.ray_support.nodes import actor_names


class DurabilityMismatch(UsageError):
    """An actor already runs with other storage settings than its caller needs."""


def require_storage(ref: ActorRef, wanted: Storage | None) -> None:
    """Raise UsageError unless a running actor is stored where, and as safely as, its creator would have stored it."""
    if wanted is None:
        return
    if not is_stored_at(ref, wanted):
        raise other_storage_error(ref, wanted)
    require_options(ref, wanted, f"first run `rayrdma stop {ref.log.name}`, which keeps the data")


def require_options(ref: ActorRef, wanted: Storage | None, remedy: str) -> None:
    """Raise UsageError if a running actor or pool may lose more calls, or retains less history, than is wanted."""
    if wanted is None or (actual := ref.spec.storage) is None:
        return
    for option, is_weaker in [
        ("flush_seconds", actual.flush_seconds > wanted.flush_seconds),
        ("keep", actual.keep < wanted.keep),
    ]:
        if is_weaker:
            raise _option_error(ref, option, getattr(wanted, option), remedy)


def require_any_storage(ref: ActorRef, storage_path: str | Path | None) -> None:
    """Raise UsageError if a lookup with a storage path, its own or its job's, has found a named actor without one.

    The job's path is only a default, so it gives way to a creator that has turned storage off.
    """
    if ref.spec.storage is not None or (wanted := resolve_storage(ref.name, storage_path)) is None:
        return
    if storage_path or not (ref.spec.is_pool or ref.spec.namespace is None or is_meant_to_end(ref.name)):
        raise other_storage_error(ref, wanted)


def check_not_stored(name: str, pool: str = "") -> None:
    """Raise UsageError if a new actor without storage would hide one that this cluster has stored, and then ended.

    Args:
        pool: the pool that the new actor would be in. A job that lacks only the storage path names the same one.
    """
    found = last_storage(name)
    if found is None or not is_stored(found.place):
        found = last_storage(POOL_NAME_PREFIX + pool) if pool else None
        # The caller has already searched the running pools.
        if found is None or pool_ray_name(pool, found) in actor_names():
            return
        if name not in cached_member_classes(found.place):
            return
    raise DurabilityMismatch(
        f"{name!r} is stored in {_shown(found)}, but this job has no storage path; "
        'give every job the same one, or pass storage_path="" to create another actor without storage'
    )


def check_found(ref: ActorRef, wanted: Storage) -> None:
    """Raise UsageError if a lookup must not return a running actor, given where it would have restored that name from.

    A job's settings are only defaults. A lookup therefore accepts an actor that has options of its own, such as
    ``storage_path=""``, as long as the job's storage has no actor of that name.
    """
    if not is_stored_at(ref, wanted):
        if hides_stored_actor(ref, wanted):
            raise other_storage_error(ref, wanted)
        return
    actual = ref.spec.storage
    assert actual is not None
    has_own_option = actual.settings is not None and actual.settings.flush_seconds is not None
    if actual.flush_seconds > wanted.flush_seconds and not has_own_option and job_storage().flush_seconds is not None:
        raise _option_error(ref, "flush_seconds", wanted.flush_seconds, f"first run `rayrdma stop {ref.log.name}`")


def is_stored_at(ref: ActorRef, wanted: Storage) -> bool:
    """Return whether a running actor uses the storage path of ``wanted``, however the two spell it."""
    if (actual := ref.spec.storage) is None:
        return False
    return actual.place == wanted.place or _identity(actual.place) == _identity(wanted.place)


def _identity(actor_path: str) -> tuple[str, list[str] | None]:
    path = storage_path_of(actor_path)
    if (directory := local_path(path)) is not None:
        return os.path.realpath(directory), None
    return display_path(path), parse_qs(urlsplit(path).query).get("endpoint_override")


def hides_stored_actor(ref: ActorRef, wanted: Storage) -> bool:
    """Return whether ``wanted`` holds another actor of the name under which this one runs."""
    if ref.spec.namespace is None or is_stored_at(ref, wanted):  # a generated name is unique
        return False
    # Only a search that has found nothing is cached, because the remedy may be to delete the stored actor.
    if (key := wanted.place) in (searched := _searched_paths(ref.spec.origin)):
        return False
    # `is_stored` takes a failing storage for a damaged actor. This request raises the storage's own error instead.
    is_hidden = bool(open_storage_files(wanted.place).execute(Epochs())) and is_stored(wanted.place)
    pools = stored_pools(storage_path_of(wanted.place))
    if is_hidden or any(_has_member(pool, location, wanted) for pool, location in pools.items()):
        return True
    searched.add(key)
    return False


def _has_member(stored_pool: str, location: str, member: Storage) -> bool:
    # Prefer the running pool, because a stored one has to be read whole.
    with contextlib.suppress(ValueError, *POOL_GONE_ERRORS):
        running = find_running_actor(pool_ray_name(stored_pool.removeprefix(POOL_NAME_PREFIX), member))
        return find_in_pool(pool_of(running), member.name, member.name) is not None
    return member.name in cached_member_classes(location)


@per_process_cache(256)
def _searched_paths(actor_id: str) -> set[str]:
    return set()


def other_storage_error(ref: ActorRef, wanted: Storage) -> DurabilityMismatch:
    """Return the error for an actor that runs without the storage in ``wanted``."""
    actual = ref.spec.storage
    runs = "without storage" if actual is None else f"with the storage path {_shown(actual)}"
    effect = "discards its state" if actual is None else "keeps its data there"
    return DurabilityMismatch(
        f"{ref.name!r} already runs {runs}, so it neither has nor stores the data in {_shown(wanted)}; "
        f"give every job the same storage path, and run `rayrdma stop {ref.name}`, which {effect}"
    )


def _shown(storage: Storage) -> str:
    return display_path(storage_path_of(storage.place))


def _option_error(ref: ActorRef, option: str, wanted: float, remedy: str) -> DurabilityMismatch:
    actual = getattr(ref.spec.storage, option)
    return DurabilityMismatch(
        f"{ref.log.name!r} already runs with {option}={actual:g}, not {wanted:g}; "
        f"pass {option}={actual:g} to the class or to rayrdma.init, or {remedy}"
    )
