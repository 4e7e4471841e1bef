"""Warns a program, as it exits, of its unnamed actors that stay in the cluster. Ray would have ended them."""

from __future__ import annotations

import atexit
import logging
import os
from contextlib import suppress

from ray.exceptions import RayError

from rayrdma.model.errors import RayrdmaError
from rayrdma.process_state import per_process
from rayrdma.system.ray_support.nodes import actor_names, connection
from rayrdma.system.ray_support.ray_private import is_worker, owns_cluster

MAX_LISTED_NAMES = 5

logger = logging.getLogger(__name__)
_connections: dict[str, object] = per_process(dict)
"""By name, the connection to Ray over which each such actor was created."""


def warn_at_exit(name: str) -> None:
    """Arrange for a warning if a new actor still runs when this program exits, and the cluster does too."""
    if not (owns_cluster() or is_worker()):
        _connections[name] = connection()
        atexit.unregister(_warn)
        # Handlers run in reverse order, so registering again makes this one run before Ray's own shutdown.
        atexit.register(_warn, os.getpid())


def on_stopped(name: str) -> None:
    """Record that this program has stopped an actor. After ``ray.shutdown()`` it could not find that out."""
    _connections.pop(name, None)


def _warn(pid: int) -> None:
    if os.getpid() != pid:
        return
    names = [*_connections]
    if connection() in _connections.values():
        with suppress(RayError, RayrdmaError):  # another program may have stopped some
            names = sorted({*names} & {*actor_names()})
    if names:
        logger.warning(
            "this job leaves %d unnamed replicated actor(s) running, with their processes and resources: %s; "
            "end each with rayrdma.get_actor(name).stop(), and next time pass ends_with_job=True",
            len(names),
            ", ".join(names[:MAX_LISTED_NAMES]),
        )
