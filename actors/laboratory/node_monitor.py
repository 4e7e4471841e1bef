"""Whether other machines can be reached. Ray itself takes a minute to say that one is lost, and uses other ports."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Collection

import ray

from rayrdma.actors.ray_support.nodes import answers, this_machine

PERIOD = 0.2
PATIENCE = 0.3
MISSES = 2
"""So often in a row a machine does not answer before it counts as away."""


class MachineWatch:
    """Knocks at the port of Ray on every other machine.

    Args:
        nodes: Ray's names of the machines.
    Attributes:
        others: whether there is any other machine.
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
        """Begin."""
        for node in self._nodes:
            threading.Thread(target=self._knock, args=(node,), name="knocks", daemon=True).start()

    def _knock(self, node: str) -> None:
        while not self._closed.wait(PERIOD):
            self._missed[node] = 0 if answers(self._nodes[node], PATIENCE) else self._missed[node] + 1

    def away(self, node: str, misses: int = MISSES) -> bool:
        """Whether it can not be reached now: it did not answer so often in a row."""
        return self._missed[node] >= misses

    def close(self) -> None:
        """Knock no more."""
        self._closed.set()
