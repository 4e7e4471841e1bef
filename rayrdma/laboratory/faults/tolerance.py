"""How many processes a protocol tolerates if that depends on its graph, and which condition fails beyond that."""

from __future__ import annotations

from rayrdma.model.graph import Graph
from rayrdma.model.protocol import Failures, Protocol, tolerated_failures
from rayrdma.protocols.mm_broadcast import MMBroadcast, byzantine_tolerance
from rayrdma.protocols.mm_robust_paxos import MMRobustPaxos


def has_graph_tolerance(protocol: type[Protocol]) -> bool:
    """Return whether a protocol tolerates the `byzantine_tolerance` of its graph, which `tolerates` cannot see."""
    return issubclass(protocol, MMBroadcast | MMRobustPaxos)


def tolerance_on(protocol: type[Protocol], n: int, m: int, graph: Graph | None) -> Failures:
    """Return the failures that a protocol is known to tolerate on a graph, or on any graph if that is None."""
    if graph is None or graph.resilience is None or not has_graph_tolerance(protocol):
        return tolerated_failures(protocol, n, m)
    return Failures(processes=byzantine_tolerance(n, graph.resilience))


def unmet_condition(graph: Graph, f: int) -> str:
    """Return why a graph does not tolerate ``f`` faulty processes, which must be above its `byzantine_tolerance`."""
    if graph.n <= 2 * f:
        return f"f = {f} needs n > 2f"
    return f"f = {f} needs n > 3f or a graph that tolerates {2 * f} crashes, and this one tolerates {graph.resilience}"
