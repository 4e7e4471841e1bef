"""Finds and stops the Ray actors that host a replicated actor, by their names."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

import ray
from ray.exceptions import RayError

from rayrdma.framework.caller.sessions.placement_dialers import GATEWAY_SUFFIX
from rayrdma.framework.common.fork_hooks import forks
from rayrdma.framework.outside.actors import end_children
from rayrdma.system.ray_support.nodes import actors_of

SHUTDOWN_TIMEOUT_S = 5.0
"""How long an actor's Ray actors have to shut down cleanly. One that does not respond is presumably on a lost node."""
NO_MANAGER = object()


def hosts_leader(gateway: Any, timeout: float) -> bool:
    """Return whether a gateway reports in time that its replica leads."""
    try:
        return any(replica.leads for replica in ray.get(gateway.replicas.remote(), timeout=timeout))
    except RayError:  # it is restarting or hangs
        return False


def gateways_of(name: str, listed: Collection[str] | None = None) -> dict[str, Any]:
    """Return a replicated actor's gateways, by Ray actor name, with the manager first. See `actors_of`."""
    forks.require_ray()
    return actors_of(name, GATEWAY_SUFFIX, listed)


def stop_helper_actors(name: str, manager: Any = None) -> None:
    """Stop a replicated actor's Ray actors, also those that it has created itself. The manager stays.

    Args:
        manager: the actor's manager, unless it is the caller. If another manager has taken the name meanwhile, that
            one's Ray actors are left alone. Pass `NO_MANAGER` if the name was free.
    """
    # Stop the replicas first, because one that is still starting would report its missing memories as an error.
    for suffix, final_method in (r"/replica-\d+", "announce_stop"), (r"/memory-\d+", "stop"):
        actors = list(actors_of(name, suffix).values())
        # Check after the listing, so that no delay of this process can make it list a newer actor's parts unnoticed.
        if manager is not None and actors_of(name, "").get(name, manager) != manager:
            return
        calls = [getattr(actor, final_method).remote() for actor in actors]
        if calls:  # wait with a timeout, because some of them may be on a lost node
            ray.wait(calls, num_returns=len(calls), timeout=SHUTDOWN_TIMEOUT_S)
        for actor in actors:
            ray.kill(actor)
    end_children(name)
