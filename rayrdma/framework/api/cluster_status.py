"""Collects the status of the replicated actors in a Ray cluster, for ``rayrdma status``."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import ray

from rayrdma.framework.caller.refs.actor_ref import find_running_actor
from rayrdma.framework.directory.namespaces import running_actors
from rayrdma.framework.directory.pool_registry import describe_running_actors, find_member
from rayrdma.framework.node.errors import ActorStopped
from rayrdma.framework.persistence.pool_replay import POOL_NAME_PREFIX
from rayrdma.framework.spec.status import ALL_MEMBERS, Status
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.system.ray_support.nodes import actor_names


@contextlib.contextmanager
def one_line_errors() -> Iterator[None]:
    """Raise EnvironmentProblem in place of Ray's errors, such as those of an actor that is silent or has stopped."""
    try:
        yield
    except ray.exceptions.RayError as error:
        raise EnvironmentProblem(" ".join(str(error).split())) from None


def collect_statuses(name: str | None) -> list[Status]:
    """Return the status of one actor, or of all actors in the cluster.

    A pool's status is followed by that of each actor in it. One request to the pool fetches them all.

    Args:
        name: the full name of an actor or a pool, or None for all.
    Raises:
        UsageError: no actor has this name.
    """
    running = running_actors()
    # A pool's name in storage lacks the suffix that its name in the cluster has. Accept both.
    if name is not None and name.startswith(POOL_NAME_PREFIX) and name not in running:
        name = next((each for each in running if each.startswith(f"{name}.")), name)
    if name is not None and name not in running:
        try:
            member = find_member(name, name, actor_names(), wait=False)
        # A pool that is blocked on its storage cannot serve the lookup, but its status still lists its actors.
        except ray.exceptions.GetTimeoutError:
            if reported := [each for each in collect_statuses(None) if each.name == name]:
                return reported
            member = find_member(name, name, actor_names())
        if member is not None:
            return [member.status()]
        raise UsageError(
            f"no actor is named {name!r}. Existing actors: {describe_running_actors() if running else 'none'}"
        )
    return [status for each in (running if name is None else [name]) for status in statuses_of(each, running[each])]


def statuses_of(name: str, listed: list[str]) -> list[Status]:
    """Return the status of a stand-alone actor, or those of a pool and its actors. Empty if it has stopped.

    Args:
        listed: its entry in `running_actors`. To list the cluster again for each actor would take quadratic time.
    """
    with contextlib.suppress(ValueError, ActorStopped, ray.exceptions.ActorDiedError):
        status: Status = find_running_actor(name, listed).gateways.query("status", ALL_MEMBERS, listed)
        return [status.without_members(), *status.members()]
    return []
