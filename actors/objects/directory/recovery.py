"""Finds an actor again after a call has failed: it may have left its pool, or it may be lost and have to be restored.

`relocate` is the one recovery step behind every feature of a handle. Sessions do not survive a restore, so a command
that was in flight at the loss raises an error: nobody knows whether it was executed.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator

import msgspec
import ray
from ray.exceptions import ActorDiedError, ActorUnschedulableError, GetTimeoutError, RayActorError

from rayrdma.actors.objects.common.fork_hooks import forks
from rayrdma.actors.objects.directory.create import leave_for_modules
from rayrdma.actors.objects.directory.lookup import find_or_restore, find_receiver, receiver_of
from rayrdma.actors.objects.node.errors import MajorityLost, ObjectStopped
from rayrdma.actors.objects.persistence.pool_replay import NAMED, listed
from rayrdma.actors.objects.persistence.records import read_description
from rayrdma.actors.objects.persistence.storage_config import was_taken
from rayrdma.actors.objects.refs.actor_ref import ObjectInfo
from rayrdma.actors.objects.refs.endpoints import close_callers_of_stopped_actors
from rayrdma.actors.objects.refs.pooled_ref import MemberInfo, MoveFailed, pool_of, require_here
from rayrdma.actors.objects.refs.ray_calls import RemoteCalls, answer_of
from rayrdma.actors.objects.spec.arguments import NOTHING
from rayrdma.actors.objects.spec.names import SEPARATOR
from rayrdma.actors.ray_support.head import head
from rayrdma.model.errors import EnvironmentProblem, RayrdmaError
from rayrdma.replication.consensus.interface import CLASS_VERSION
from rayrdma.replication.pools.dry_run import POOL_LACKS
from rayrdma.replication.pools.member_table import NotHere
from rayrdma.replication.pools.pool_machine import LIST, read_list
from rayrdma.replication.serde.calls import LACKING
from rayrdma.storage.journal import Moved
from rayrdma.storage.paths import places_in, without_keys

GONE = ActorDiedError, ActorUnschedulableError, MajorityLost
"""What a call raises if its actor has no processes any more. The call may have been executed."""
ELSEWHERE = NotHere, *LACKING
"""What a call raises if it may have to be made outside the pool. The call was not executed."""
RECOVERABLE = *GONE, *ELSEWHERE
TEARDOWN_TIMEOUT_S = 30.0
"""Time that the remaining processes of a lost actor have to end."""
TEARDOWN_POLL_S = 0.2
PROBE_TIMEOUT_S = 2.0


class ActorLost(ObjectStopped):
    """A stored actor has lost its processes. As far as is known it was not stopped, so a later call may succeed."""


def can_restore(info: ObjectInfo) -> bool:
    """Return whether an actor is stored and this process is connected to Ray. No Ray is started for a restore."""
    return info.spec.storage is not None and ray.is_initialized() and not forks.ray_stayed


def is_final(info: ObjectInfo, error: BaseException) -> bool:
    """Return whether an error that recovery has not overcome means that the actor will never respond again.

    A stored actor may come back as soon as this process has a Ray again, or its storage is reachable.
    """
    if info.spec.storage is None:
        return isinstance(error, (*GONE, Moved))
    stopped = isinstance(error, ActorDiedError) and not isinstance(error, ActorLost) and can_restore(info)
    return stopped or isinstance(error, Moved)


def probe(info: ObjectInfo, timeout: float | None) -> None:
    """Check by a read that the processes which this info leads to exist, and raise one of `GONE` if they are lost.

    Raises:
        NotHere: the actor has left its pool, so its own processes have to be probed.
    """
    method = CLASS_VERSION + info.address
    try:
        if (callers := info.callers) is None:
            host = info.pool.info if isinstance(info, MemberInfo) else info
            answer_of(RemoteCalls(host).call(method, (), {}), timeout)
        else:
            require_here(callers.call(method, NOTHING, True, timeout))
    except NotHere:
        with contextlib.suppress(MoveFailed):  # the call that follows raises it
            if isinstance(info, MemberInfo) and info.follow(timeout) is not info:
                raise


def relocate(info: ObjectInfo, error: Exception, timeout: float | None = None) -> ObjectInfo:
    """Return where an actor takes calls now, after a call by ``info`` has raised one of `RECOVERABLE`.

    The result is ``info`` itself if the actor is still in its pool, whose leader has to load it first. The error is
    raised again if the actor's own method raised it, or if the actor is lost and cannot be restored.

    Raises:
        ObjectStopped: the actor was stopped.
        Moved: another cluster has taken it over.
        GetTimeoutError: it is still leaving its pool after the timeout.
    """
    if isinstance(error, GONE):
        return _restore(info, error)
    if not isinstance(info, MemberInfo):
        raise error
    try:
        if isinstance(error, NotHere):
            return info.follow(timeout)
        found = leave_for_modules(info) if vars(error).pop(POOL_LACKS, False) else None
    except GONE as gone:  # the pool is lost, or has forgotten a member that was lost after its move
        return _restore(info, gone)
    if found is None:
        raise error
    return found


def _restore(info: ObjectInfo, error: Exception) -> ObjectInfo:
    """Return the actor with new processes, which start from its storage unless another caller has started them."""
    close_callers_of_stopped_actors()
    if info.spec.storage is None:
        raise error
    _require_ray(info, error)
    head().expect()
    if was_taken(info.spec.birth):
        raise Moved from None
    receiver = receiver_of(info)
    if info.spec.is_pool:  # its name in Ray has a suffix that the stored one lacks
        receiver = msgspec.structs.replace(receiver, name=info.spec.storage.name)
    deadline = time.monotonic() + TEARDOWN_TIMEOUT_S
    while time.monotonic() < deadline:
        _require_ray(info, error)
        with contextlib.suppress(RayActorError):  # its manager has just ended
            found = find_receiver(receiver, info.spec)
            if found is not None and found.spec.birth != info.spec.birth:
                return found
            if found is None or not (isinstance(error, MajorityLost) or _is_being_torn_down(found)):
                break
        time.sleep(TEARDOWN_POLL_S)
    else:
        if not isinstance(error, MajorityLost):
            raise _lost(f"{info.name!r} is lost, and its processes are still ending; call it again")
    raise error


def _require_ray(info: ObjectInfo, error: Exception) -> None:
    if not can_restore(info):
        if isinstance(error, MajorityLost):
            raise error
        raise _lost(f"{info.name!r} was stopped, or its Ray has ended; only a process connected to Ray can restore it")


def _is_being_torn_down(info: ObjectInfo) -> bool:
    """Return whether an actor that Ray still lists has lost its log. Then it is too early to tell if it was stopped."""
    try:
        probe(info, PROBE_TIMEOUT_S)
    except (*GONE, GetTimeoutError, NotHere):
        return True
    return False


def unknown(name: str) -> ObjectStopped:
    """Return the error for a command that was in flight when its actor was lost."""
    return _lost(
        f"{name!r} was lost during this call, and is back from its storage; look whether the call was carried out"
    )


def _lost(message: str) -> ActorLost:
    error = ActorLost()
    error.error_msg = message
    return error


def resume(storage_path: str, take_over: bool = False) -> Iterator[tuple[bool, str]]:
    """Have all objects run that are stored in a folder or bucket. For each whether it does, and a line to say so."""
    for place in places_in(storage_path):
        name = without_keys(place).rpartition("/")[2]
        try:
            if (about := read_description(place)) is None:  # it was stopped
                continue
            name = about.name
            if about.settings is None:
                raise EnvironmentProblem(f"only who makes the {about.kind} again can go on with it")
            info = find_or_restore(name, None if SEPARATOR in name else "", storage_path, take_over)
            members = ""
            if info.spec.is_pool:
                members = f", with {listed(facts.name for facts in read_list(pool_of(info).ask(LIST, NAMED + 1)))}"
        except (RayrdmaError, RayActorError, ValueError) as error:
            yield False, f"{name!r} does not run: {error}"
        else:
            yield True, f"{name!r} runs{members}"
