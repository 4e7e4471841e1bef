"""The pools of a Ray cluster, and the lookup of a name among their members."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterable
from hashlib import blake2b

import ray
from ray.exceptions import ActorUnschedulableError, RayActorError

from rayrdma.actors.machines import NAMESPACE, connection, named
from rayrdma.actors.objects.log_folder import MajorityLost, ObjectStopped
from rayrdma.actors.objects.member_info import MemberInfo, PoolInfo, pool_of
from rayrdma.actors.objects.memory_placement import end
from rayrdma.actors.objects.names import names
from rayrdma.actors.objects.object_info import find
from rayrdma.actors.objects.object_spec import NotRestored, Storage
from rayrdma.actors.objects.stored_pool import NAMED, PREFIX, listed
from rayrdma.replication.epochs import Moved
from rayrdma.replication.pool import LIST, read_list
from rayrdma.transports.storage_places import storage_path_of

ENDED = ObjectStopped, RayActorError, ActorUnschedulableError, MajorityLost, Moved, NotRestored
"""What a pool raises that has no members in this Ray any more."""
ENDS = 30.0
"""The most seconds that anybody waits for a pool to end, or to have room."""
RETRY_DELAY_S = 0.05
"""The pause before the next lookup of an actor that is ending."""

_known: dict[str, tuple[tuple[str, str] | None, PoolInfo]] = {}
"""The pools that this process has found, each with the connection to Ray that it had then."""


def pool_name(shares: str, storage: Storage | None) -> str:
    """What a pool is called in its Ray. Each storage has pools of its own."""
    path = "" if storage is None else storage_path_of(storage.place)
    where = path and f".{blake2b(path.encode(), digest_size=4).hexdigest()}"
    return f"{PREFIX}{shares}{where}"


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


def _find_in(pool: str, name: str, short: str) -> MemberInfo | bool:
    if (known := known_pool(pool)) is not None:
        with contextlib.suppress(*ENDED):
            return known.find(name, short)
        forget(pool)
    with contextlib.suppress(ValueError, *ENDED):
        return remember(pool_of(find(pool))).find(name, short)
    return False


def find_member(name: str, short: str, there: set[str]) -> MemberInfo | None:
    """The member of this full name in any pool, or of the ``short`` name if all namespaces have it.

    Args:
        there: the names of all our actors. They are brought up to date if the member has just got some.
    """
    for pool in pools_among(there):
        if isinstance(found := _find_in(pool, name, short), MemberInfo):
            return found
        if found:
            there |= named()
    return None


def known_origin(name: str, origin: str) -> MemberInfo | None:
    """The member of this name and origin, if it is in a pool that this process has found. That takes no call of Ray."""
    for pool in filter(None, map(known_pool, list(_known))):
        with contextlib.suppress(*ENDED):
            if isinstance(found := pool.find(name), MemberInfo) and found.facts.origin == origin:
                return found
    return None


def pools_among(there: Iterable[str]) -> list[str]:
    """Those of these names of actors that pools have."""
    return sorted(name for name in there if name.startswith(PREFIX) and "/" not in name)


def some_names() -> str:
    """For an error: which objects there are."""
    found = {name for name in names() if not name.startswith(PREFIX)}
    for pool in pools_among(named()):
        with contextlib.suppress(ValueError, *ENDED):
            found |= {facts.name for facts in read_list(pool_of(find(pool)).ask(LIST, NAMED + 1))}
    return listed(found)
