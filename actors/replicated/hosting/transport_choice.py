"""Chooses between verbs and TCP for a new set of memories. All memories of a set use the same transport."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

import ray

from rayrdma.actors.ray_support.nodes import addresses
from rayrdma.actors.replicated.node.transport import TCP, VERBS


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
    """Choose verbs if it is not ruled out, and every node's device reaches every node with a memory.

    Args:
        wanted: the actor's ``transport`` option.
        memory_actors: the memory actor of each node, by node id. The first ``memories`` of them get memories.
    """
    if wanted == TCP:
        return Choice({}, 'the actor has transport="tcp"')
    nodes = list(memory_actors)
    actors = list(memory_actors.values())
    started = ray.get([actor.start_verbs.remote(wanted == VERBS) for actor in actors])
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
    reason = 'the actor has transport="verbs"' if wanted == VERBS else "all its nodes passed the RDMA connection test"
    return Choice(dict(zip(nodes, servers, strict=True)), reason)
