"""Caches this process's sessions with the actors on its node, so that all handles of an actor share them.

Everything runs on the calling thread. The cache has no lock; it relies on single dict operations being atomic.
"""

from __future__ import annotations

from rayrdma.actors.replicated.caller.sessions.placement_dialers import RelocatingDialer
from rayrdma.actors.replicated.caller.sessions.session_pool import SessionPool
from rayrdma.actors.replicated.node.log_directory import LogDirectory
from rayrdma.process_state import per_process

MAX_CACHED_SESSION_POOLS = 256


_session_pools: dict[str, SessionPool] = per_process(dict)
"""The session pools of local actors, by shared-memory directory name, with the least recently requested first."""


def local_session_pool(name: str, instance_id: str, directory_name: str) -> SessionPool:
    """Return this process's session pool for the local actor with this shared-memory directory. Handles share it."""
    if (callers := _session_pools.pop(directory_name, None)) is None:
        close_sessions_of_stopped_actors()
        callers = SessionPool(
            name, RelocatingDialer(LogDirectory(directory_name), name, instance_id), instance_id=instance_id
        )
    callers = _session_pools.setdefault(directory_name, callers)
    for oldest in list(_session_pools)[:-MAX_CACHED_SESSION_POOLS]:
        _session_pools.pop(oldest, None)
    return callers


def close_sessions_of_stopped_actors() -> None:
    """Close this process's connections to the actors on this node that were stopped or lost."""
    for directory_name, callers in _session_pools.copy().items():
        if callers.close_if_gone():
            _session_pools.pop(directory_name, None)
