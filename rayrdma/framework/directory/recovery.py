"""Finds an actor again after a call has failed: it may have left its pool, or it may be lost and need a restore.

`resolve` is the single recovery step behind every feature of a handle. Sessions do not survive a restore, so a command
that was in flight when the actor was lost raises an error: whether it was executed is unknown.

The functions block the calling thread and take no locks.
"""

from __future__ import annotations

import contextlib
import sys
import time
from collections.abc import Iterator

import msgspec
from ray.exceptions import ActorDiedError, GetTimeoutError, RayActorError

from rayrdma.framework.caller.call_router import CallRouter
from rayrdma.framework.caller.lost_actors import (
    ACTOR_GONE_ERRORS,
    ActorLost,
    can_restore,
    probe,
)
from rayrdma.framework.caller.refs.actor_ref import ActorRef, find_running_actor
from rayrdma.framework.caller.refs.endpoints import close_sessions_of_stopped_actors
from rayrdma.framework.caller.refs.pooled_ref import pool_of
from rayrdma.framework.common.fork_hooks import FORK_REMEDY, forks
from rayrdma.framework.core.pools.member_table import MISSING_IN_POOL_MARKER, NotHere
from rayrdma.framework.directory.create import leave_pool_for_modules
from rayrdma.framework.directory.durability import is_stored_at, other_storage_error
from rayrdma.framework.directory.lookup import find_or_restore, find_receiver, receiver_of
from rayrdma.framework.directory.pool_registry import POOL_GONE_ERRORS, filter_pool_names, refresh_cached_pool
from rayrdma.framework.node.errors import ActorStopped, MajorityLost, unstored_advice
from rayrdma.framework.persistence.pool_replay import MAX_LISTED_NAMES, format_name_list
from rayrdma.framework.persistence.records import read_description
from rayrdma.framework.persistence.storage_config import was_taken_over
from rayrdma.framework.spec.names import NAMESPACE_SEPARATOR
from rayrdma.framework.spec.settings import POOL_KIND
from rayrdma.framework.storage.journal import Moved
from rayrdma.framework.storage.paths import display_path, list_actor_paths
from rayrdma.model.errors import EnvironmentProblem, RayrdmaError
from rayrdma.system.ray_support.head import head
from rayrdma.system.ray_support.nodes import actor_names
from rayrdma.system.ray_support.variables import with_variables
from rayrdma.system.steady_clock import monotonic

TEARDOWN_TIMEOUT_S = 30.0
"""How long a restore waits for the remaining processes of a lost actor to exit."""
TEARDOWN_POLL_INTERVAL_S = 0.2
PROBE_TIMEOUT_S = 2.0


def router_for(ref: ActorRef) -> CallRouter:
    """Return a new router that follows an actor through moves and restores."""
    return CallRouter(ref, resolve)


def resolve(ref: ActorRef, error: Exception, timeout: float | None = None) -> ActorRef:
    """Return the actor's current reference, after a call through ``ref`` has raised one of `RECOVERABLE_ERRORS`.

    The result is ``ref`` itself if the actor is still in its pool, whose leader has to load it first. The error is
    raised again if the actor can be neither moved nor restored.

    Raises:
        ActorStopped: the actor was stopped.
        Moved: another cluster has taken the actor over.
        GetTimeoutError: the actor is still leaving its pool after the timeout.
    """
    if isinstance(error, ACTOR_GONE_ERRORS):
        return _restore(ref, error)
    try:
        if isinstance(error, NotHere):
            return ref.follow(timeout)
        if vars(error).pop(MISSING_IN_POOL_MARKER, False) and (moved := leave_pool_for_modules(ref)):
            return moved
    # The pool is lost, or it has forgotten this actor because the actor was lost after moving out.
    except ACTOR_GONE_ERRORS as gone:
        return _restore(ref, gone)
    raise error


def _restore(ref: ActorRef, error: Exception) -> ActorRef:
    """Restore a lost actor from storage, unless another caller already has, and return its new reference."""
    close_sessions_of_stopped_actors()
    if ref.spec.storage is None:
        if isinstance(error, ActorStopped) and ref.spec.namespace is None and not ref.spec.is_pool:
            raise ActorStopped(error.why, unstored_advice(ref.name)) from None  # the usual advice needs a name
        raise error
    _require_ray(ref, error)
    head().wait_until_reachable()
    if was_taken_over(ref.spec.birth):
        raise Moved from None
    receiver = receiver_of(ref)
    if ref.spec.is_pool:  # a pool's Ray actor name has a suffix that its stored name lacks
        receiver = msgspec.structs.replace(receiver, name=ref.spec.storage.name)
    has_lost_majority = isinstance(error, MajorityLost) or isinstance(error.__cause__, MajorityLost)
    deadline = monotonic() + TEARDOWN_TIMEOUT_S
    while monotonic() < deadline:
        _require_ray(ref, error)
        if ref.method_suffix:  # try the actor's own pool first, because a search of all pools waits for a stalled one
            refresh_cached_pool(ref.log.name)
        with contextlib.suppress(RayActorError):  # the old manager has just exited, so retry
            with with_variables():  # they may be the credentials of the actor's bucket
                found = find_receiver(receiver, ref.spec)
            if found is not None and found.spec.birth != ref.spec.birth:
                return found
            if found is None and not isinstance(error, ActorDiedError):
                error = ActorStopped(f"{ref.name!r} was stopped, or was lost before it was stored")
            if found is None or not (has_lost_majority or _is_being_torn_down(found)):
                break
        time.sleep(TEARDOWN_POLL_INTERVAL_S)
    else:
        if not isinstance(error, MajorityLost):
            raise ActorLost(f"{ref.name!r} is lost, and its processes are still ending; call it again")
    raise error


def _require_ray(ref: ActorRef, error: Exception) -> None:
    if not can_restore(ref):
        if isinstance(error, MajorityLost):
            raise error
        if forks.parent_had_ray:
            raise ActorLost(
                f"{ref.name!r} was stopped or lost, and a forked process cannot find it again; {FORK_REMEDY}"
            )
        raise ActorLost(
            f"{ref.name!r} was stopped, or its Ray has ended; only a process connected to Ray can restore it"
        )


def _is_being_torn_down(ref: ActorRef) -> bool:
    """Return whether an actor that Ray still lists no longer responds, because it was lost or is being stopped."""
    try:
        if ref.callers.close_if_gone():  # an open connection may still get responses
            return True
        probe(ref, PROBE_TIMEOUT_S)
    except (*ACTOR_GONE_ERRORS, GetTimeoutError, NotHere):
        return True
    return False


def restore_all(storage_path: str, take_over: bool = False) -> Iterator[tuple[bool, str]]:
    """Restore every actor under a storage path. For each, yield whether it is running and a line for the user.

    Args:
        take_over: whether to take over actors that another cluster is still running.
    """
    for location in list_actor_paths(storage_path):
        name, failure = display_path(location).rpartition("/")[2], ""
        try:
            # An actor without a description was stopped, so there is nothing to restore.
            if (description := read_description(location)) is None:
                continue
            name = description.name
            if description.settings is None:
                raise EnvironmentProblem(f"it can only be restored by creating the {description.kind} again")
            namespace = None if NAMESPACE_SEPARATOR in name else ""
            ref = find_or_restore(name, namespace, storage_path, take_over, description.kind == POOL_KIND)
            line = f"{name!r} runs"
            if ref.spec.is_pool:
                failure = f"the pool {name!r} runs, but one of its actors is not available"
                _check_members_not_hidden(ref)
                members = format_name_list(each.name for each in pool_of(ref).members(MAX_LISTED_NAMES + 1))
                line = f"the pool {line}; its actors: {members}"
        except (RayrdmaError, RayActorError, ValueError) as error:
            yield False, f"{failure or f'{name!r} is not running'}: {error}"
        else:
            yield True, line


def _check_members_not_hidden(pool: ActorRef) -> None:
    """Raise UsageError if a job without the storage path has taken the name of one of a restored pool's actors."""
    storage = pool.spec.storage
    assert storage is not None
    names = {member.name for member in pool_of(pool).members(sys.maxsize)}
    rivals = [find_running_actor(name) for name in sorted(names & actor_names())]
    for other in filter_pool_names(actor_names() - {pool.name}):
        with contextlib.suppress(ValueError, *POOL_GONE_ERRORS):  # that pool has just ended
            if not is_stored_at(ref := find_running_actor(other), storage):
                rivals += [each for each in pool_of(ref).members(sys.maxsize) if each.name in names]
    for rival in rivals:
        if not is_stored_at(rival, storage):  # otherwise it is the same actor, which is leaving the pool
            raise other_storage_error(rival, storage)
