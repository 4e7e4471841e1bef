"""Finds an actor again after a call has failed: it may have left its pool, or it may be lost and need a restore.

`resolve` is the single recovery step behind every feature of a handle. Sessions do not survive a restore, so a command
that was in flight when the actor was lost raises an error: whether it was executed is unknown.

The functions block the calling thread and take no locks.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator

import msgspec
import ray
from ray.exceptions import ActorDiedError, ActorUnschedulableError, GetTimeoutError, RayActorError

from rayrdma.actors.objects.common.fork_hooks import forks
from rayrdma.actors.objects.directory.create import leave_pool_for_modules
from rayrdma.actors.objects.directory.lookup import find_or_restore, find_receiver, receiver_of
from rayrdma.actors.objects.directory.pool_registry import refresh_cached_pool
from rayrdma.actors.objects.node.errors import ActorStopped, MajorityLost
from rayrdma.actors.objects.persistence.pool_replay import MAX_LISTED_NAMES, format_name_list
from rayrdma.actors.objects.persistence.records import read_description
from rayrdma.actors.objects.persistence.storage_config import was_taken_over
from rayrdma.actors.objects.refs.actor_ref import ActorRef
from rayrdma.actors.objects.refs.endpoints import close_sessions_of_stopped_actors
from rayrdma.actors.objects.refs.pooled_ref import MoveFailed, pool_of, require_here
from rayrdma.actors.objects.spec.names import NAMESPACE_SEPARATOR
from rayrdma.actors.ray_support.head import head
from rayrdma.model.errors import EnvironmentProblem, RayrdmaError
from rayrdma.replication.consensus.interface import CLASS_VERSION
from rayrdma.replication.pools.member_table import MISSING_IN_POOL_MARKER, NotHere
from rayrdma.replication.serde.calls import MISSING_CODE_ERRORS, NO_ARGUMENTS
from rayrdma.steady_clock import monotonic
from rayrdma.storage.journal import Moved
from rayrdma.storage.paths import display_path, list_actor_paths

ACTOR_GONE_ERRORS = ActorDiedError, ActorUnschedulableError, MajorityLost
"""The errors that a call raises if its actor's processes are gone. The call may have been executed."""
NOT_IN_POOL_ERRORS = NotHere, *MISSING_CODE_ERRORS
"""The errors that a call raises if it may have to be repeated outside the actor's pool. The call was not executed."""
RECOVERABLE_ERRORS = *ACTOR_GONE_ERRORS, *NOT_IN_POOL_ERRORS
TEARDOWN_TIMEOUT_S = 30.0
"""How long a restore waits for the remaining processes of a lost actor to exit."""
TEARDOWN_POLL_INTERVAL_S = 0.2
PROBE_TIMEOUT_S = 2.0


class ActorLost(ActorStopped):
    """A stored actor has lost its processes. It is not known to have been stopped, so a later call may succeed."""

    def __init__(self, message: str = "") -> None:
        super().__init__()
        self.error_msg = message


def can_restore(ref: ActorRef) -> bool:
    """Return whether the actor is stored and this process is connected to Ray. A restore never starts Ray itself."""
    return ref.spec.storage is not None and ray.is_initialized() and not forks.parent_had_ray


def is_final(ref: ActorRef, error: BaseException) -> bool:
    """Return whether an error that remains after recovery means that the actor will never respond again.

    A stored actor may come back once this process is connected to Ray again, or once its storage is reachable.
    """
    if ref.spec.storage is None:
        return isinstance(error, (*ACTOR_GONE_ERRORS, Moved))
    stopped = isinstance(error, ActorDiedError) and not isinstance(error, ActorLost) and can_restore(ref)
    return stopped or isinstance(error, Moved)


def probe(ref: ActorRef, timeout: float | None) -> None:
    """Check with a read that the actor's processes exist. Raise one of `ACTOR_GONE_ERRORS` if they are lost.

    Raises:
        NotHere: the actor has left its pool, so its stand-alone processes have to be probed instead.
    """
    method = CLASS_VERSION + ref.method_suffix
    try:
        require_here(ref.callers.call(method, NO_ARGUMENTS, True, timeout))
    except NotHere:
        with contextlib.suppress(MoveFailed):  # the call that follows the probe will raise MoveFailed itself
            if ref.follow(timeout) is not ref:
                raise


def reraise_if_from_method(error: Exception) -> None:
    """Raise one of `RECOVERABLE_ERRORS` again if the actor's own method raised it, so there is nothing to recover."""
    if isinstance(error, MISSING_CODE_ERRORS) and not hasattr(error, MISSING_IN_POOL_MARKER):
        raise error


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
            advice = "create a new actor (surviving a cluster restart takes a name and storage)"
            raise ActorStopped(error.why, advice) from None  # the usual advice needs a name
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


def outcome_unknown_error(name: str) -> ActorStopped:
    """Return the error for a command that was in flight when its actor was lost."""
    return ActorLost(
        f"{name!r} was lost during this call and has been restored from storage; check whether the call was executed"
    )


def restore_all(storage_path: str, take_over: bool = False) -> Iterator[tuple[bool, str]]:
    """Restore every actor under a storage path. For each, yield whether it is running and a line for the user.

    Args:
        take_over: whether to take over actors that another cluster is still running.
    """
    for location in list_actor_paths(storage_path):
        name = display_path(location).rpartition("/")[2]
        try:
            # An actor without a description was stopped, so there is nothing to restore.
            if (description := read_description(location)) is None:
                continue
            name = description.name
            if description.settings is None:
                raise EnvironmentProblem(f"it can only be restored by creating the {description.kind} again")
            ref = find_or_restore(name, None if NAMESPACE_SEPARATOR in name else "", storage_path, take_over)
            members = ""
            if ref.spec.is_pool:
                members = f", with {format_name_list(each.name for each in pool_of(ref).members(MAX_LISTED_NAMES + 1))}"
        except (RayrdmaError, RayActorError, ValueError) as error:
            yield False, f"{name!r} is not running: {error}"
        else:
            yield True, f"{name!r} runs{members}"
