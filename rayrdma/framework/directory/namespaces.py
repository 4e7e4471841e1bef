"""Resolves and lists actor names in the running Ray cluster. ``spec/names.py`` defines their syntax."""

from __future__ import annotations

import re

import ray

from rayrdma.framework.common.fork_hooks import forks
from rayrdma.framework.outside.step_context import namespace_of_step
from rayrdma.framework.spec.names import NAMESPACE_SEPARATOR, check_actor_name
from rayrdma.system.ray_support.head import head
from rayrdma.system.ray_support.nodes import NAMESPACE, actor_names

ANONYMOUS_NAMESPACE = re.compile(r"\w{8}(-\w{4}){3}-\w{12}")
"""Matches the random namespace that Ray gives to a job that has not specified one."""


def running_actors() -> dict[str, list[str]]:
    """Return the names of the Ray actors that host each running stand-alone actor and pool, by its full name."""
    hosts: dict[str, list[str]] = {}
    for name in sorted(names := actor_names()):
        hosts.setdefault(re.sub(r"/(replica|memory)-\d+$", "", name), []).append(name)
    return {name: listed for name, listed in hosts.items() if name in names and _is_gateway(name)}


def running_actor_names() -> list[str]:
    """Return the full names of all running stand-alone actors and pools, without their helper Ray actors."""
    return [*running_actors()]


def _is_gateway(name: str) -> bool:
    """Return whether a Ray actor hosts a replica. Our namespace also has plain actors, which methods have created."""
    try:
        return hasattr(ray.get_actor(name, namespace=NAMESPACE), "expect_replica")
    except ValueError:  # it has ended since it was listed
        return False


def resolve_namespace(name: str, namespace: str | None = None) -> tuple[str, str]:
    """Return the namespace in which to look up a name, and the name to look up there.

    A full name (``vision::settings``) is returned unchanged, with an empty namespace, unless a namespace is specified.
    The separator is then an ordinary part of the name.

    Args:
        namespace: the namespace that the user specified. None means the current job's namespace; an empty string means
            the one shared by all jobs that have not set a namespace.
    """
    check_actor_name(name, namespace)
    forks.require_ray()
    head().wait_until_reachable()  # the lookup that follows would hang if Ray's head node were lost
    if NAMESPACE_SEPARATOR in name and not namespace:
        return "", name
    if namespace is None:
        job_namespace = namespace_of_step() or ray.get_runtime_context().namespace
        namespace = "" if ANONYMOUS_NAMESPACE.fullmatch(job_namespace) else job_namespace
    return namespace, name
