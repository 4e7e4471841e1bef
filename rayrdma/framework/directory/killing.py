"""Ends the processes of a replicated actor, as ``ray.kill`` does. Only a call that says so deletes stored data."""

from __future__ import annotations

import contextlib

import ray

from rayrdma.framework.caller.lost_actors import ACTOR_GONE_ERRORS
from rayrdma.framework.caller.refs.actor_ref import ActorRef, find_running_actor
from rayrdma.framework.caller.refs.ray_actors import SHUTDOWN_TIMEOUT_S, gateways_of, hosts_leader
from rayrdma.framework.directory.children import is_child_name
from rayrdma.framework.hosting.last_snapshot import store_snapshot
from rayrdma.model.errors import UsageError, require_flags


def keeps_data(ref: ActorRef, delete: bool | None, keep_history: bool) -> bool:
    """Return whether a ``stop`` with these arguments only ends the processes of a stored actor.

    Raises:
        UsageError: the arguments are invalid, or leave open what happens to stored data.
    """
    require_flags(delete=False if delete is None else delete, keep_history=keep_history)
    if keep_history and delete is not None:
        raise UsageError("keep_history=True ends the actor but leaves its files; pass either it or delete")
    if ref.spec.storage is None or keep_history:
        return False
    if delete is None:
        if is_child_name(ref.name):  # its creator has asked for no storage, and nothing could find it again
            return False
        keep = "leave it in its pool" if ref.method_suffix else "call stop(delete=False)"
        raise UsageError(f"{ref.name!r} is stored; call stop(delete=True) to delete its data, or {keep} to keep them")
    return not delete


def end_actor(ref: ActorRef) -> None:
    """End an actor and free its name. A stored one stays in its storage, from which its next use restores it.

    Raises:
        UsageError: the actor is stored in a pool.
        EnvironmentProblem: its latest calls cannot be stored. It keeps running.
    """
    if ref.spec.storage is None:
        return ref.stop()
    if (running := _running_instance(ref)) is None:
        return None
    if running.spec.storage is not None and running.spec.storage.flush_seconds:  # acknowledged calls may be unstored
        store_snapshot(running.name, running.spec.storage.flush_seconds, running.status)
    return running.stop(keeps_storage=True)


def _running_instance(ref: ActorRef) -> ActorRef | None:
    """Return the reference to a stored actor's current processes, or None if it has none. Never restore it."""
    if ref.method_suffix:
        with contextlib.suppress(*ACTOR_GONE_ERRORS):
            if ref.follow() is ref:
                raise UsageError(
                    f"{ref.name!r} is stored in a pool, so it has no process of its own to end; "
                    "leave it there, or delete it with stop(delete=True) or rayrdma stop --delete"
                )
    with contextlib.suppress(ValueError, *ACTOR_GONE_ERRORS):
        running = find_running_actor(ref.name)
        return running if running.spec.origin == ref.spec.origin else None
    return None


def restart_actor(ref: ActorRef) -> None:
    """Kill the process that leads an actor or its pool. Ray restarts it, and the state survives."""
    with contextlib.suppress(*ACTOR_GONE_ERRORS):
        ref = ref.follow()
        leading = (each for each in gateways_of(ref.log.name).values() if hosts_leader(each, SHUTDOWN_TIMEOUT_S))
        ray.kill(next(leading, ref.gateways.manager), no_restart=False)
