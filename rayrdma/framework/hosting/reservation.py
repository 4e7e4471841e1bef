"""Reserves the Ray resources of an actor's processes, on nodes where they are free.

The processes are pinned to their nodes, so Ray would keep one pending for as long as its node is busy. The actor's CPUs
are reserved once, by the manager, so that it counts for as much as the Ray actor that it replaces. GPUs and memory
cannot be shared, so each replica reserves them.
"""

from __future__ import annotations

import json
import math
import time
from collections.abc import Mapping
from typing import Any

from rayrdma.framework.spec.actor_spec import ActorSpec
from rayrdma.model.errors import UsageError
from rayrdma.system.needs import Needs
from rayrdma.system.ray_support.hash_seed import hash_seed_options
from rayrdma.system.ray_support.nodes import first_nodes
from rayrdma.system.ray_support.ray_private import free_resources_by_node
from rayrdma.system.steady_clock import monotonic

FREE_RESOURCES_TIMEOUT_S, FREE_RESOURCES_POLL_S = 3.0, 0.1
"""How long a creation waits for free resources, and how often it checks. Ray reports a release with a delay."""


def replica_resources(spec: ActorSpec) -> dict[str, Any]:
    """Return the Ray options with which a replica's Ray actor reserves its resources."""
    amounts = {"num_gpus": spec.ray.num_gpus, "memory": math.ceil(spec.ray.memory)}
    return {option: amount for option, amount in amounts.items() if amount}


def manager_resources(spec: ActorSpec) -> dict[str, Any]:
    """Return the Ray options with which an actor's manager reserves its resources."""
    return replica_resources(spec) | ({"num_cpus": spec.ray.num_cpus} if spec.ray.num_cpus else {})


def environment_options(spec: ActorSpec) -> dict[str, Any]:
    """Return the Ray options that give a process the actor's runtime_env and hash seed. Its Ray actors inherit both."""
    options = hash_seed_options(spec.hash_seed)
    if not spec.ray.runtime_env:
        return options
    seed = options.get("runtime_env", {}).get("env_vars", {})
    return {"runtime_env": json.loads(spec.ray.runtime_env) | {"env_vars": spec.ray.env_vars | seed}}


def nodes_with_free_resources(spec: ActorSpec) -> tuple[str, ...]:
    """Return the nodes for a new actor: those in its spec, unless they lack free resources and others have them.

    Raises:
        UsageError: too few nodes have the resources free.
    """
    if not spec.ray.resources:
        return spec.machines
    count = len(spec.machines)
    deadline = monotonic() + FREE_RESOURCES_TIMEOUT_S
    replicas_per_node = math.ceil(spec.replicas / count)
    on_each = {name: amount * replicas_per_node for name, amount in spec.ray.resources.items() if name != "CPU"}
    on_first = spec.ray.resources | on_each
    candidates = dict.fromkeys((*spec.machines, *first_nodes(None, spec.needs, spec.name)))
    while (free := free_resources_by_node()) is not None:
        usable = [node for node in candidates if _covers(free.get(node, {}), on_each)]
        first = next((node for node in usable if _covers(free.get(node, {}), on_first)), None)
        if first is not None and len(usable) >= count:
            return (first, *(node for node in usable if node != first))[:count]
        if monotonic() > deadline:
            wanted = Needs(on_first if first is None else on_each).words or "that much memory"
            where = "one node" if first is None else f"each of {count} nodes"
            raise UsageError(
                f"{spec.kind} and its {spec.replicas} replicas need {wanted} free on {where}; stop other actors, add "
                "nodes, or lower num_cpus, num_gpus or memory"
            )
        time.sleep(FREE_RESOURCES_POLL_S)
    return spec.machines


def _covers(free: Mapping[str, float], wanted: Mapping[str, float]) -> bool:
    return all(round(free.get(name, 0) - amount, 4) >= 0 for name, amount in wanted.items())  # Ray keeps four decimals
