"""Detect unreachable nodes quickly, by probing them.

Ray's own health check takes a minute to report a lost node, and uses other ports than these probes.
"""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Collection

import ray
from ray.util.client import ray as client

from rayrdma.system.ray_support.nodes import is_node_reachable, this_node_id

PROBE_INTERVAL_S = 0.2
PROBE_TIMEOUT_S = 0.3
MAX_MISSED_PROBES = 2
"""The number of consecutive failed probes after which a node counts as unreachable."""


class NodeMonitor:
    """A monitor that periodically probes Ray's port on each of the other nodes.

    Args:
        nodes: the Ray node ids to monitor. The local node is skipped.
    Attributes:
        has_other_nodes: whether there is any node to monitor besides the local one.
        were_unreachable: the nodes that have been unreachable at any time.
    """

    def __init__(self, nodes: Collection[str]) -> None:
        here = this_node_id()
        self._nodes = {
            node["NodeID"]: node for node in ray.nodes() if node["NodeID"] in nodes and node["NodeID"] != here
        }
        self._missed: Counter[str] = Counter()
        self._closed = threading.Event()
        self.has_other_nodes = bool(self._nodes)
        self.were_unreachable: set[str] = set()

    def watch(self) -> None:
        """Start one probing thread per node."""
        if client.is_connected():  # a firewall may hide healthy nodes from a Ray Client, so leave the detection to Ray
            return
        for node in self._nodes:
            threading.Thread(target=self._probe, args=(node,), name="node-probe", daemon=True).start()

    def _probe(self, node: str) -> None:
        while not self._closed.wait(PROBE_INTERVAL_S):
            missed = 0 if is_node_reachable(self._nodes[node], PROBE_TIMEOUT_S) else self._missed[node] + 1
            if missed >= MAX_MISSED_PROBES:
                self.were_unreachable.add(node)
            self._missed[node] = missed

    def is_unreachable(self, node: str, misses: int = MAX_MISSED_PROBES) -> bool:
        """Return whether the last ``misses`` probes of the node all failed."""
        return self._missed[node] >= misses

    def close(self) -> None:
        """Stop probing."""
        self._closed.set()
