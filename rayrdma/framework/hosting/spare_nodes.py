"""Gets a spare node ready before an actor has to move there."""

from __future__ import annotations

from itertools import islice

import ray
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from rayrdma.framework.hosting.placement import MemoryPlacement


class SpareNodes:
    """The nodes on which a manager has had its actor's runtime_env installed."""

    def __init__(self) -> None:
        self._prepared: set[str] = set()

    def prepare_one(self, placement: MemoryPlacement) -> None:
        """Have Ray install the actor's runtime_env on a spare node now. During a move, that could take minutes."""
        # Under `uv run`, Ray sets py_executable, which installs the project when a node's first worker starts.
        if ray.get_runtime_context().runtime_env.keys() & {"pip", "uv", "conda", "py_executable"}:
            for node in set(islice(placement.spare_nodes(), 1)) - self._prepared:
                self._prepared.add(node)
                strategy = NodeAffinitySchedulingStrategy(node, soft=False)
                ray.remote(num_cpus=0, scheduling_strategy=strategy)(lambda: None).remote()
