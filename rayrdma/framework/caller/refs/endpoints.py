"""Caches this process's sessions with actors, so that all handles of an actor share them.

A task gets a new handle whenever it is given one. Its first call then needs neither a lookup nor a connection.

Everything runs on the calling thread. The cache has no lock; it relies on single dict operations being atomic.
"""

from __future__ import annotations

from rayrdma.framework.caller.sessions.placement_dialers import RelocatingDialer
from rayrdma.framework.caller.sessions.session_pool import SessionPool
from rayrdma.framework.common.fork_hooks import forks
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.process_state import per_process

MAX_CACHED_SESSION_POOLS = 256


_session_pools: dict[str, SessionPool] = per_process(dict)
"""The session pools by instance id, with the least recently requested first."""


def shared_session_pool(instance_id: str) -> SessionPool | None:
    """Return the session pool that another handle of an actor has opened in this process, if any."""
    callers = _session_pools.pop(instance_id, None)
    return callers and _session_pools.setdefault(instance_id, callers)


def share_session_pool(instance_id: str, callers: SessionPool) -> SessionPool:
    """Keep a new session pool for an actor's other handles. Return it, unless another thread was first."""
    close_sessions_of_stopped_actors()
    callers = _session_pools.setdefault(instance_id, callers)
    for oldest in list(_session_pools)[:-MAX_CACHED_SESSION_POOLS]:
        _session_pools.pop(oldest, None)
    return callers


def local_session_pool(name: str, instance_id: str, directory_name: str) -> SessionPool:
    """Return a shared session pool for the local actor with this shared-memory directory."""
    dialer = RelocatingDialer(LogDirectory(directory_name), name, instance_id)
    return share_session_pool(instance_id, SessionPool(name, dialer, instance_id=instance_id))


def close_sessions_of_stopped_actors() -> None:
    """Close this process's connections to the actors that are known to be stopped or lost."""
    if forks.parent_had_ray:  # only Ray knows for certain whether an actor on another node is gone
        return
    for instance_id, callers in _session_pools.copy().items():
        if callers.close_if_gone():
            _session_pools.pop(instance_id, None)
