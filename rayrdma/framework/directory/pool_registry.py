"""Tracks the pools of a Ray cluster, and looks up a name among their members.

A pool responds only once its state is stored. Lookups are no exception: if one revealed an unstored stop, the name
could be taken again, and the next cluster would restore both actors. A pool with slow storage can therefore block, so a
lookup does not wait for one pool at a time. It queries them in rounds, and ends as soon as the name is found anywhere.
Only "not found" needs every pool's response.

Everything runs on the calling thread. The cache of known pools is a plain dict without a lock.
"""

from __future__ import annotations

import contextlib
import logging
import time
from collections.abc import Collection, Iterable, Iterator
from hashlib import blake2b

from ray.exceptions import ActorUnschedulableError, GetTimeoutError, RayActorError

from rayrdma.framework.caller.refs.actor_ref import find_global_actor, find_running_actor
from rayrdma.framework.caller.refs.pooled_ref import PooledRef, PoolRef, pool_of
from rayrdma.framework.caller.refs.ray_actors import gateways_of
from rayrdma.framework.directory.namespaces import running_actor_names
from rayrdma.framework.hosting.status_collection import collect_failures
from rayrdma.framework.node.errors import ActorStopped, MajorityLost
from rayrdma.framework.persistence.pool_replay import MAX_LISTED_NAMES, POOL_NAME_PREFIX, format_name_list
from rayrdma.framework.replica.journaler import JOURNAL_JOB
from rayrdma.framework.spec.actor_spec import NotRestored, Storage
from rayrdma.framework.storage.journal import Moved
from rayrdma.framework.storage.paths import storage_path_of
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.process_state import per_process
from rayrdma.system.ray_support.nodes import actor_names, connection
from rayrdma.system.steady_clock import monotonic

POOL_GONE_ERRORS = ActorStopped, RayActorError, ActorUnschedulableError, MajorityLost, Moved, NotRestored
"""The errors that mean that a pool is no longer running in this Ray cluster."""
LOOKUP_RETRY_TIMEOUT_S = 30.0
"""How long a lookup or a creation keeps retrying while an actor or pool is shutting down, or a pool is full."""
RETRY_DELAY_S = 0.05
"""The pause before the next lookup of an actor that is shutting down."""
FIRST_ROUND_TIMEOUT_S = 0.5
"""How long a lookup first waits for each pool. The timeout doubles every round, so a slow pool gets to respond."""
SLOW_LOOKUP_S = 7.0
"""The time after which a lookup is slow. It then raises if only pools with failing storage delay it, or else warns."""

logger = logging.getLogger(__name__)

_pool_cache: dict[str, tuple[tuple[str, str] | None, PoolRef]] = per_process(dict)
"""The pools that this process has found, by name, each with the connection to Ray through which it was found."""


def pool_ray_name(pool: str, storage: Storage | None) -> str:
    """Return a pool's Ray actor name. It includes a hash of the storage path, because each path has its own pools."""
    path = "" if storage is None else storage_path_of(storage.place)
    suffix = path and f".{blake2b(path.encode(), digest_size=4).hexdigest()}"
    return f"{POOL_NAME_PREFIX}{pool}{suffix}"


def cached_pool(name: str) -> PoolRef | None:
    """Return the cached pool of this Ray actor name, or None. The pool may have stopped since it was cached."""
    cached_connection, pool = _pool_cache.get(name, (None, None))
    return pool if cached_connection == connection() else None


def cache_pool(pool: PoolRef) -> PoolRef:
    """Cache a pool for `cached_pool`, and return it."""
    _pool_cache[pool.ref.name] = connection(), pool
    return pool


def evict_pool(name: str) -> None:
    """Remove the pool of this Ray actor name from the cache, because it has stopped."""
    _pool_cache.pop(name, None)


def prepare_retry(name: str, error: Exception, deadline: float) -> None:
    """Prepare a retry after one of `POOL_GONE_ERRORS`: evict the pool from the cache, and pause briefly.

    Args:
        name: the Ray actor name of the actor or pool.
        error: the error that it raised. It is raised again if it is NotRestored, which a retry cannot fix.
        deadline: the monotonic time after which any ``error`` is raised again.
    """
    if isinstance(error, NotRestored) or monotonic() > deadline:
        raise error
    evict_pool(name)
    time.sleep(RETRY_DELAY_S)


def _find_in(pool: str, name: str, short_name: str, timeout: float) -> tuple[PooledRef | None, bool] | None:
    """Return the result of `PoolRef.find` in the pool of this Ray actor name, or None if that pool is gone."""
    if (known := cached_pool(pool)) is not None:
        with contextlib.suppress(*POOL_GONE_ERRORS):
            return known.find(name, short_name, timeout=timeout)
        evict_pool(pool)
    with contextlib.suppress(ValueError, *POOL_GONE_ERRORS):
        return cache_pool(pool_of(find_running_actor(pool))).find(name, short_name, timeout=timeout)
    return None


def refresh_cached_pool(pool: str) -> None:
    """Cache the running pool of this Ray actor name, if there is one, so that `find_cached_member` searches it."""
    evict_pool(pool)
    with contextlib.suppress(ValueError, *POOL_GONE_ERRORS):
        cache_pool(pool_of(find_running_actor(pool)))


def find_member(
    name: str, short_name: str, running: set[str], wait: bool = True, searched: list[str] | None = None
) -> PooledRef | None:
    """Return the actor of this full name from any running pool, or None if no pool has it.

    Args:
        short_name: the name without its namespace, which matches a member that is visible from every namespace.
        running: the names of rayrdma's running Ray actors. The set is updated in place if the actor has just moved out.
        wait: if False, raise GetTimeoutError instead of starting a second round.
        searched: receives the pools that have responded. A pool that is gone may still have the actor in its storage.
    Raises:
        EnvironmentProblem: the result depends on a pool whose storage fails.
    """
    pending, moved = filter_pool_names(running), False
    timeouts = _round_timeouts(name, pending)
    while True:
        timeout = next(timeouts)
        for pool in pending.copy():
            with contextlib.suppress(GetTimeoutError):
                member, has_left = (found := _find_in(pool, name, short_name, timeout)) or (None, False)
                if member is not None:
                    return member
                pending.remove(pool)
                if found is not None and searched is not None:
                    searched.append(pool)
                if has_left:
                    moved = True
                    running |= actor_names()
        if not pending or _is_stand_alone(name, short_name, running, moved):
            return None
        if not wait:
            raise GetTimeoutError(f"the pool {pending[0]!r} has not responded")


def find_in_pool(pool: PoolRef, name: str, short_name: str) -> PooledRef | None:
    """Return the pool's member of this name, or None if there is none.

    Wait for a busy pool, but raise EnvironmentProblem if the pool's storage fails.
    """
    timeouts = _round_timeouts(name, [pool.ref.name])
    while True:
        timeout = next(timeouts)
        with contextlib.suppress(GetTimeoutError):
            return pool.find(name, short_name, timeout=timeout)[0]


def _is_stand_alone(name: str, short_name: str, running: Collection[str], moved: bool) -> bool:
    """Return whether a stand-alone actor has the name, so that no pool can have it.

    Args:
        moved: whether a pool has confirmed that this actor has moved out. Until then, an actor that is moving still
            belongs to its pool (rule P5 in ``pool_machine.py``).
    """
    with contextlib.suppress(ValueError, *POOL_GONE_ERRORS):
        ref = find_running_actor(name) if name in running else find_global_actor(short_name, running)
        return ref is not None and (moved or not ref.spec.moved)
    return False


def _round_timeouts(name: str, pending: list[str]) -> Iterator[float]:
    """Yield the timeout of each round of a lookup. Raise EnvironmentProblem once only failing storage delays it.

    Args:
        pending: the pools that have not responded. The caller updates this list between rounds.
    """
    timeout, slow_at, warned = FIRST_ROUND_TIMEOUT_S, monotonic() + SLOW_LOOKUP_S, False
    while True:
        yield timeout
        timeout *= 2
        if monotonic() < slow_at:
            continue
        causes = [_storage_failure(pool) for pool in pending]
        if all(causes):
            raise EnvironmentProblem(
                f"cannot look up {name!r}, because the pool {pending[0]!r} may have that name and its storage fails: "
                f"{causes[0]}; try again when the storage works"
            )
        if not warned:
            warned, busy = True, pending[causes.index("")]
            logger.warning("looking up the name %r waits for the pool %r; `rayrdma status` shows why", name, busy)


def _storage_failure(pool: str) -> str:
    """Return why a pool cannot write to its storage, or an empty string if no such failure is reported."""
    # Avoid `status` here, because a gateway serves status requests one at a time.
    failures = collect_failures(gateways_of(pool).values())
    return next((failure.cause for failure in failures if failure.job == JOURNAL_JOB), "")


def find_in_cached_pool(pool: str, name: str) -> PooledRef | None:
    """Return a cached pool's member of this name, without a Ray lookup. None means that `find_member` is needed."""
    with contextlib.suppress(GetTimeoutError, *POOL_GONE_ERRORS):
        if (known := cached_pool(pool)) is not None:
            return known.find(name, timeout=FIRST_ROUND_TIMEOUT_S)[0]
    return None


def find_cached_member(name: str, actor_id: str) -> PooledRef | None:
    """Return the pooled actor with this name and actor id from any cached pool, or None."""
    members = (find_in_cached_pool(pool, name) for pool in list(_pool_cache))
    return next((member for member in members if member and member.facts.origin == actor_id), None)


def filter_pool_names(running: Iterable[str]) -> list[str]:
    """Return, sorted, those Ray actor names that belong to the managers of pools."""
    return sorted(name for name in running if name.startswith(POOL_NAME_PREFIX) and "/" not in name)


def describe_running_actors() -> str:
    """Return a short list of the running actors' names, pooled ones included, for use in an error message."""
    found = {name for name in running_actor_names() if not name.startswith(POOL_NAME_PREFIX)}
    for pool in filter_pool_names(actor_names()):
        with contextlib.suppress(ValueError, GetTimeoutError, *POOL_GONE_ERRORS):
            members = pool_of(find_running_actor(pool)).members(MAX_LISTED_NAMES + 1, SLOW_LOOKUP_S)
            found |= {member.name for member in members}
    return format_name_list(found)
