"""Detect unreachable nodes quickly. Ray's own health check takes a minute to report one, and uses other ports."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Collection

import ray

from rayrdma.actors.ray_support.nodes import answers, this_machine

PERIOD = 0.2
PATIENCE = 0.3
MISSES = 2
"""The number of consecutive failed probes after which a node counts as unreachable."""


class MachineWatch:
    """A monitor that periodically probes Ray's port on each of the other nodes.

    Args:
        nodes: the Ray node ids to monitor. The local node is skipped.
    Attributes:
        others: whether there is any node to monitor besides the local one.
    """

    def __init__(self, nodes: Collection[str]) -> None:
        here = this_machine()
        self._nodes = {
            node["NodeID"]: node for node in ray.nodes() if node["NodeID"] in nodes and node["NodeID"] != here
        }
        self._missed: Counter[str] = Counter()
        self._closed = threading.Event()
        self.others = bool(self._nodes)

    def watch(self) -> None:
        """Start one probing thread per node."""
        for node in self._nodes:
            threading.Thread(target=self._knock, args=(node,), name="node-probe", daemon=True).start()

    def _knock(self, node: str) -> None:
        while not self._closed.wait(PERIOD):
            self._missed[node] = 0 if answers(self._nodes[node], PATIENCE) else self._missed[node] + 1

    def away(self, node: str, misses: int = MISSES) -> bool:
        """Return whether the last ``misses`` probes of the node all failed."""
        return self._missed[node] >= misses

    def close(self) -> None:
        """Stop probing."""
        self._closed.set()
