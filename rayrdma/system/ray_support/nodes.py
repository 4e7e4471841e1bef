"""Ray's nodes, and named Ray actors that are pinned to a node."""

from __future__ import annotations

import contextlib
import os
import re
import socket
import warnings
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Any

import ray
from ray.exceptions import RayError
from ray.util import list_named_actors
from ray.util.client import ray as client
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.system.needs import ANY, Needs, Node
from rayrdma.system.ray_support.head import head
from rayrdma.system.ray_support.ray_private import DRAINING_NODES, find

NAMESPACE = "rayrdma"


def this_node_id() -> str:
    """Return the id of the Ray node on which this process runs."""
    return ray.get_runtime_context().get_node_id()  # type: ignore[no-any-return]


def this_job() -> str:
    """Return the id of this process's Ray job."""
    return ray.get_runtime_context().get_job_id()  # type: ignore[no-any-return]


def connection() -> tuple[str, str] | None:
    """Return a value that identifies this process's current connection to Ray, or None if it is not connected.

    The value changes on reconnecting, which makes the ObjectRefs and handles of the earlier connection unusable.
    """
    if not ray.is_initialized():
        return None
    context = ray.get_runtime_context()
    # Older Rays give a Ray Client no worker id, but each client has its own job id.
    return context.get_node_id(), context.get_job_id() if client.is_connected() else context.get_worker_id()


def raylet() -> int:
    """Return the PID of this node's raylet. An actor whose parent PID differs has lost its raylet."""
    return int(os.environ["RAY_RAYLET_PID"])


def addresses() -> dict[str, str]:
    """Return the IP address of every live Ray node, by node id."""
    head().wait_until_reachable()
    return {node["NodeID"]: node["NodeManagerAddress"] for node in ray.nodes() if node["Alive"]}


def nodes_with_gpus() -> set[str]:
    """Return the ids of the nodes that have GPUs."""
    return {node["NodeID"] for node in ray.nodes() if node["Resources"].get("GPU")}


def run_on_nodes(nodes: Iterable[str], function: Callable[..., Any], *args: Any) -> list[Any]:
    """Run a function as a Ray task on each of these nodes, and return the results."""
    task = ray.remote(num_cpus=0)(function)
    strategies = (NodeAffinitySchedulingStrategy(node, soft=False) for node in nodes)
    return list(ray.get([task.options(scheduling_strategy=strategy).remote(*args) for strategy in strategies]))


def draining() -> set[str]:
    """Return the ids of the nodes that Ray is draining. No actor can be started on them."""
    return set((find(DRAINING_NODES) or dict)())


def _nodes_not_draining() -> list[Node]:
    head().wait_until_reachable()
    nodes, leaving = ray.nodes(), draining()
    return [node for node in nodes if node["NodeID"] not in leaving]


def is_node_reachable(node: Node, timeout: float = 1.5) -> bool:
    """Return whether a node's Ray port accepts a connection in time. The default timeout tolerates one lost packet."""
    try:
        socket.create_connection((node["NodeManagerAddress"], node["NodeManagerPort"]), timeout).close()
    except OSError:
        return False
    return True


def nodes_satisfying(needs: Needs, name: str) -> Iterator[str]:
    """Yield the ids of the reachable nodes that satisfy ``needs``: the local one first, then by a hash of ``name``."""
    return needs.among(_nodes_not_draining(), this_node_id(), is_node_reachable, name)


def first_nodes(count: int | None = None, needs: Needs = ANY, name: str = "") -> tuple[str, ...]:
    """Return the ids of the first ``count`` reachable nodes that satisfy ``needs``, or of all if ``count`` is None.

    The local node comes first. The others are ordered by a hash of ``name``, or by address if that is empty.

    Raises:
        UsageError: there are fewer than ``count`` such nodes.
    """
    here = this_node_id()  # this call also starts Ray if necessary, which ray.nodes() does not
    return needs.first(count, _nodes_not_draining(), here, is_node_reachable, name)


@contextlib.contextmanager
def explain_lost_nodes(machines: Collection[str], what: str) -> Iterator[None]:
    """Replace an error in the ``with`` block by a clearer one if one of the given nodes has died.

    Raises:
        EnvironmentProblem: a node was lost. The message names the node and the activity ``what``.
    """
    try:
        yield
    except (RayError, EnvironmentProblem) as error:
        for node in ray.nodes():
            if node["NodeID"] in machines and not node["Alive"]:
                address = node["NodeManagerAddress"]
                raise EnvironmentProblem(f"node {address} was lost while {what}; try again") from error
        raise


def pinned_actor_options(machine: str) -> dict[str, Any]:
    """Return the Ray options for a detached, named actor that may run only on the given node."""
    affinity = NodeAffinitySchedulingStrategy(machine, soft=False)
    return {"namespace": NAMESPACE, "lifetime": "detached", "get_if_exists": True, "scheduling_strategy": affinity}


def actor_names() -> set[str]:
    """Return the names of all Ray actors in this package's namespace."""
    head().wait_until_reachable()
    return {actor["name"] for actor in list_named_actors(all_namespaces=True) if actor["namespace"] == NAMESPACE}


def actors_of(name: str, parts: str, listed: Collection[str] | None = None) -> dict[str, Any]:
    """Return the handles of the Ray actors that belong to a replicated actor, keyed and sorted by Ray actor name.

    Args:
        name: the replicated actor's name, with which the names of its Ray actors start.
        parts: a regular expression for the rest of those names.
        listed: recent names from `actor_names` that include this actor's. Otherwise the whole cluster is listed.
    """
    pattern = re.compile(re.escape(name) + parts)
    found = {}
    for actor in sorted(filter(pattern.fullmatch, actor_names() if listed is None else listed)):
        with contextlib.suppress(ValueError):  # the actor died permanently after it was listed
            found[actor] = ray.get_actor(actor, namespace=NAMESPACE)
    return found


def was_restarted() -> bool:
    """Return whether Ray has restarted the current actor."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # Ray warns here about its own internal calls
        return bool(ray.get_runtime_context().was_current_actor_reconstructed)
