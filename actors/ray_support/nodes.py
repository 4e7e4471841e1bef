"""Ray's machines, and actors that live on a certain one of them and are found by their name."""

from __future__ import annotations

import contextlib
import os
import re
import socket
import warnings
from collections.abc import Collection, Iterator
from typing import Any

import ray
from ray.exceptions import RayError
from ray.util import list_named_actors
from ray.util.client import ray as client
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from rayrdma.actors.ray_support.head import head
from rayrdma.actors.ray_support.ray_private import DRAINING_NODES, find
from rayrdma.clusters.needs import ANY, Needs, Node
from rayrdma.model.errors import EnvironmentProblem

NAMESPACE = "rayrdma"


def this_machine() -> str:
    """Ray's name of it."""
    return ray.get_runtime_context().get_node_id()  # type: ignore[no-any-return]


def this_job() -> str:
    """Ray's name of it."""
    return ray.get_runtime_context().get_job_id()  # type: ignore[no-any-return]


def connection() -> tuple[str, str] | None:
    """What this process's connection to Ray is told from earlier ones by: their ObjectRefs and handles are of no use.

    None: it has none.
    """
    if not ray.is_initialized():
        return None
    context = ray.get_runtime_context()
    # Older Rays do not tell a Ray Client its worker; it has a job of its own.
    return context.get_node_id(), context.get_job_id() if client.is_connected() else context.get_worker_id()


def raylet() -> int:
    """The number of the process that runs Ray on this machine. If it has ended, this actor's parent is another one."""
    return int(os.environ["RAY_RAYLET_PID"])


def addresses() -> dict[str, str]:
    """The IP address of every live Ray node, by node id."""
    head().expect()
    return {node["NodeID"]: node["NodeManagerAddress"] for node in ray.nodes() if node["Alive"]}


def draining() -> set[str]:
    """The machines that Ray has been told will go away. No actor can be started there."""
    return set((find(DRAINING_NODES) or dict)())


def _staying() -> list[Node]:
    head().expect()
    nodes, leaving = ray.nodes(), draining()
    return [node for node in nodes if node["NodeID"] not in leaving]


def answers(node: Node, patience: float = 1.5) -> bool:
    """Whether Ray's port on a machine can be reached within so many seconds; by default also if a packet is lost."""
    try:
        socket.create_connection((node["NodeManagerAddress"], node["NodeManagerPort"]), patience).close()
    except OSError:
        return False
    return True


def machines_with(needs: Needs) -> Iterator[str]:
    """Those that have it and answer: this one, and then the others by their addresses."""
    return needs.among(_staying(), this_machine(), answers)


def first_machines(count: int | None = None, needs: Needs = ANY) -> tuple[str, ...]:
    """So many of these, or all.

    Raises:
        UsageError: there are not so many.
    """
    here = this_machine()  # which also starts Ray, where nobody has: ray.nodes() does not
    return needs.first(count, _staying(), here, answers)


@contextlib.contextmanager
def naming_lost(machines: Collection[str], what: str) -> Iterator[None]:
    """Where something fails because one of these has been lost since it was chosen, say that.

    Raises:
        EnvironmentProblem: it was lost while ``what``.
    """
    try:
        yield
    except (RayError, EnvironmentProblem) as error:
        for node in ray.nodes():
            if node["NodeID"] in machines and not node["Alive"]:
                address = node["NodeManagerAddress"]
                raise EnvironmentProblem(f"machine {address} was lost while {what}; do it again") from error
        raise


def on(machine: str) -> dict[str, Any]:
    """Options of an actor that others find by its name, and that lives on a machine, or not at all."""
    affinity = NodeAffinitySchedulingStrategy(machine, soft=False)
    return {"namespace": NAMESPACE, "lifetime": "detached", "get_if_exists": True, "scheduling_strategy": affinity}


def named() -> set[str]:
    """The names of all our actors."""
    head().expect()
    return {actor["name"] for actor in list_named_actors(all_namespaces=True) if actor["namespace"] == NAMESPACE}


def actors_of(name: str, parts: str) -> dict[str, Any]:
    """The actors of an object, by their names, in their order.

    Args:
        parts: what their names have behind that of the object, as a regular expression.
    """
    pattern = re.compile(re.escape(name) + parts)
    found = {}
    for actor in sorted(filter(pattern.fullmatch, named())):
        with contextlib.suppress(ValueError):  # it has just ended for ever
            found[actor] = ray.get_actor(actor, namespace=NAMESPACE)
    return found


def was_here() -> bool:
    """Whether Ray has started this actor again."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # Ray warns of what it does itself there
        return bool(ray.get_runtime_context().was_current_actor_reconstructed)
