"""The pools of a Ray cluster, and the lookup of a name among their members.

A pool responds only once its state is stored. Lookups are no exception: if one revealed an unstored stop, the name
could be taken again, and the next cluster would restore both actors. So a lookup does not wait for one pool at a time.
It asks them in rounds, and ends as soon as the name is found anywhere. Only "not found" needs every pool's response.
"""

from __future__ import annotations

import contextlib
import logging
import time
from collections.abc import Collection, Iterable, Iterator
from hashlib import blake2b

import ray
from ray.exceptions import ActorUnschedulableError, GetTimeoutError, RayActorError

from rayrdma.actors.objects.directory.namespaces import names
from rayrdma.actors.objects.hosting.gateway import failures_in, gateways_of
from rayrdma.actors.objects.hosting.placement import end
from rayrdma.actors.objects.node.errors import MajorityLost, ObjectStopped
from rayrdma.actors.objects.persistence.pool_replay import NAMED, PREFIX, listed
from rayrdma.actors.objects.refs.actor_ref import find, of_all
from rayrdma.actors.objects.refs.pooled_ref import MemberInfo, PoolInfo, pool_of
from rayrdma.actors.objects.replica.wal_writer import JOB as STORAGE_JOB
from rayrdma.actors.objects.spec.actor_spec import NotRestored, Storage
from rayrdma.actors.ray_support.nodes import NAMESPACE, connection, named
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.replication.pools.pool_machine import LIST, read_list
from rayrdma.storage.journal import Moved
from rayrdma.storage.paths import storage_path_of

ENDED = ObjectStopped, RayActorError, ActorUnschedulableError, MajorityLost, Moved, NotRestored
"""What a pool raises that has no members in this Ray any more."""
ENDS = 30.0
"""The most seconds that anybody waits for a pool to end, or to have room."""
RETRY_DELAY_S = 0.05
"""The pause before the next lookup of an actor that is ending."""
FIRST_TIMEOUT_S = 0.5
"""How long a lookup waits for one pool before it tries the others. Each round doubles it, so a slow pool responds."""
SLOW_LOOKUP_S = 7.0
"""After this time a lookup raises if it waits only for pools whose storage fails. Otherwise it logs a warning."""

logger = logging.getLogger(__name__)

_known: dict[str, tuple[tuple[str, str] | None, PoolInfo]] = {}
"""The pools that this process has found, each with the connection to Ray that it had then."""


def pool_name(pool: str, storage: Storage | None) -> str:
    """What a pool is called in its Ray. Each storage has pools of its own."""
    path = "" if storage is None else storage_path_of(storage.place)
    where = path and f".{blake2b(path.encode(), digest_size=4).hexdigest()}"
    return f"{PREFIX}{pool}{where}"


def known_pool(name: str) -> PoolInfo | None:
    """The pool of this name, if this process has found one. It may have ended since."""
    found, pool = _known.get(name, (None, None))
    return pool if found == connection() else None


def remember(pool: PoolInfo) -> PoolInfo:
    """Have `known_pool` give a pool."""
    _known[pool.info.name] = connection(), pool
    return pool


def forget(name: str) -> None:
    """The pool of this name has ended."""
    _known.pop(name, None)


def give_up(name: str, error: Exception, until: float) -> None:
    """Make way for the next pool of a name, after this one has raised an error of `ENDED`; or raise that.

    Args:
        until: it is raised after this time.
    """
    if isinstance(error, NotRestored) or time.monotonic() > until:
        raise error
    if isinstance(error, MajorityLost):  # not by stop(), which would end what is stored, too
        end(name)
        with contextlib.suppress(ValueError):
            ray.kill(ray.get_actor(name, namespace=NAMESPACE))
    forget(name)
    time.sleep(RETRY_DELAY_S)


def _find_in(pool: str, name: str, short: str, timeout: float) -> MemberInfo | bool:
    if (known := known_pool(pool)) is not None:
        with contextlib.suppress(*ENDED):
            return known.find(name, short, timeout=timeout)
        forget(pool)
    with contextlib.suppress(ValueError, *ENDED):
        return remember(pool_of(find(pool))).find(name, short, timeout=timeout)
    return False


def find_member(name: str, short: str, there: set[str], wait: bool = True) -> MemberInfo | None:
    """Return the member of this full name in any pool, or of the ``short`` name if all namespaces have it.

    Args:
        there: the names of all our actors. They are brought up to date if the member has just got some.
        wait: if False, raise GetTimeoutError instead of starting a second round.
    Raises:
        EnvironmentProblem: the result depends on a pool whose storage fails.
    """
    pending, moved = pools_among(there), False
    timeouts = _round_timeouts(name, pending)
    while True:
        timeout = next(timeouts)
        for pool in pending.copy():
            with contextlib.suppress(GetTimeoutError):
                if isinstance(found := _find_in(pool, name, short, timeout), MemberInfo):
                    return found
                pending.remove(pool)
                if found:
                    moved = True
                    there |= named()
        if not pending or _is_stand_alone(name, short, there, moved):
            return None
        if not wait:
            raise GetTimeoutError(f"the pool {pending[0]!r} has not responded")


def find_in_pool(pool: PoolInfo, name: str, short: str) -> MemberInfo | bool:
    """Return what `PoolInfo.find` does. Wait for a busy pool, but raise EnvironmentProblem if its storage fails."""
    timeouts = _round_timeouts(name, [pool.info.name])
    while True:
        timeout = next(timeouts)
        with contextlib.suppress(GetTimeoutError):
            return pool.find(name, short, timeout=timeout)


def _is_stand_alone(name: str, short: str, there: Collection[str], moved: bool) -> bool:
    """Return whether a stand-alone actor has the name, so that no pool can have it.

    Args:
        moved: whether a pool has confirmed the move of this name. Until then a moving actor is in its pool (N2).
    """
    with contextlib.suppress(ValueError, *ENDED):
        info = find(name) if name in there else of_all(short, there)
        return info is not None and (moved or not info.spec.moved)
    return False


def _round_timeouts(name: str, pending: list[str]) -> Iterator[float]:
    """Yield the timeout of each round of a lookup. Raise EnvironmentProblem once only failing storage delays it.

    Args:
        pending: the pools that have not responded. The caller updates this list between rounds.
    """
    timeout, slow_at, warned = FIRST_TIMEOUT_S, time.monotonic() + SLOW_LOOKUP_S, False
    while True:
        yield timeout
        timeout *= 2
        if time.monotonic() < slow_at:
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
    """Return why a pool cannot store its calls, or an empty string."""
    failures = failures_in(gateways_of(pool).values())  # not by `status`, whose callers queue behind each other
    return next((failure.cause for failure in failures if failure.job == STORAGE_JOB), "")


def known_origin(name: str, origin: str) -> MemberInfo | None:
    """The member of this name and origin, if it is in a pool that this process has found. That takes no call of Ray."""
    for pool in filter(None, map(known_pool, list(_known))):
        with contextlib.suppress(GetTimeoutError, *ENDED):  # the caller falls back to `find_member`
            found = pool.find(name, timeout=FIRST_TIMEOUT_S)
            if isinstance(found, MemberInfo) and found.facts.origin == origin:
                return found
    return None


def pools_among(there: Iterable[str]) -> list[str]:
    """Those of these names of actors that pools have."""
    return sorted(name for name in there if name.startswith(PREFIX) and "/" not in name)


def some_names() -> str:
    """For an error: which objects there are."""
    found = {name for name in names() if not name.startswith(PREFIX)}
    for pool in pools_among(named()):
        with contextlib.suppress(ValueError, GetTimeoutError, *ENDED):
            members = read_list(pool_of(find(pool)).ask(LIST, NAMED + 1, timeout=SLOW_LOOKUP_S))
            found |= {facts.name for facts in members}
    return listed(found)
