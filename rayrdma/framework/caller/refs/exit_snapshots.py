"""Snapshots stored actors when a driver that owns its Ray cluster exits, so that their next restore replays nothing.

Ray kills its workers without running their exit handlers, so only the driver can do this, in an ``atexit`` handler.
"""

from __future__ import annotations

import atexit
import logging
import os

import ray
from ray.exceptions import RayError

from rayrdma.framework.caller.refs.ray_actors import gateways_of
from rayrdma.model.errors import RayrdmaError
from rayrdma.process_state import per_process
from rayrdma.system.ray_support.ray_private import owns_cluster

EXIT_SNAPSHOT_TIMEOUT_S = 10.0

logger = logging.getLogger(__name__)
_names: set[str] = per_process(set)


def snapshot_at_exit(name: str) -> None:
    """Arrange for a stored actor to take a snapshot when this program exits, if the Ray cluster ends with it."""
    if owns_cluster():
        _names.add(name)
        atexit.unregister(_take_snapshots)
        # Handlers run in reverse order, so registering again makes this one run before Ray's own shutdown.
        atexit.register(_take_snapshots, os.getpid())


def _take_snapshots(pid: int) -> None:
    if os.getpid() != pid or not ray.is_initialized() or not owns_cluster():
        return
    try:
        calls = [gateway.checkpoint.remote() for name in _names for gateway in gateways_of(name).values()]
        ray.wait(calls, num_returns=len(calls), timeout=EXIT_SNAPSHOT_TIMEOUT_S)
    except (RayError, RayrdmaError) as error:
        logger.warning("no snapshots were taken at exit, so the next restore replays the last calls: %s", error)
