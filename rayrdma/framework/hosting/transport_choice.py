"""Prepares the transport of a new set of memories. All memories of a set use the same one.

Verbs is used only on request, because its traffic is not encrypted, and it has never run on hardware.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

import ray

from rayrdma.framework.node.transport import VERBS
from rayrdma.system.ray_support.nodes import addresses


class Choice(NamedTuple):
    """The transport of a memory set.

    Attributes:
        servers: the address of each node's `VerbsServer`, by node id; empty for TCP.
        reason: why this transport was chosen.
        unfit: the id of the node that rules out verbs, if one does.
    """

    servers: Mapping[str, str]
    reason: str
    unfit: str = ""


def choose_transport(wanted: str, memory_actors: Mapping[str, Any], memories: int) -> Choice:
    """Choose verbs if the actor asks for it, and every node's device reaches every node with a memory.

    Args:
        wanted: the actor's ``transport`` option.
        memory_actors: the memory actor of each node, by node id. The first ``memories`` of them get memories.
    """
    if wanted != VERBS:
        return Choice({}, 'the actor does not have transport="verbs"')
    nodes = list(memory_actors)
    actors = list(memory_actors.values())
    started = ray.get([actor.start_verbs.remote() for actor in actors])
    for node, (_, problem) in zip(nodes, started, strict=True):
        if problem:
            return Choice({}, f"node {addresses().get(node)} cannot use RDMA: {problem}", node)
    servers = [server for server, _ in started]
    tests = ray.get([actor.test_verbs.remote(index, servers[:memories]) for index, actor in enumerate(actors)])
    for position, failure in enumerate(tests):
        if failure is not None:
            source, target = (addresses().get(nodes[each]) for each in (position, failure[0]))
            reason = f"the RDMA connection test from {source} to {target} failed: {failure[1]}"
            return Choice({}, reason, nodes[max(position, failure[0])])  # new nodes come last
    return Choice(dict(zip(nodes, servers, strict=True)), 'the actor has transport="verbs"')
