"""Spreads an actor that runs on one node, once the cluster has enough nodes for it to survive the loss of one.

1. The manager records the new nodes in Ray's key-value store, and restarts. From then on, its spec lists those nodes.
2. It starts a memory actor for the existing log, and narrows this node's range of process ids. Each replica then
   restarts with an id from that range, and with connections that can follow a move.
3. The actor now looks like one that has lost its other nodes, and `MemoryPlacement.repair` moves its log.

Each step can be repeated after a crash. A replica from before step 2 has no connections to later memories, so its old
id, which another node may inherit, never reaches them.
"""

from __future__ import annotations

import logging

from rayrdma.framework.hosting.placement import choose_nodes
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.framework.persistence.ownership import is_storage_visible
from rayrdma.framework.spec.actor_spec import ActorSpec
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.system.ray_support.nodes import draining, run_on_nodes, this_node_id

SPREAD_CHECK_INTERVAL_S = 5.0
MIN_SPREAD_NODES = 3
"""The fewest nodes on which a log survives the loss of any one."""

logger = logging.getLogger(__name__)


class SpreadPlanner:
    """Decides whether, and to which nodes, an actor on one node spreads.

    Attributes:
        is_possible: False once a node has turned out not to see the actor's storage.
    """

    def __init__(self, name: str, spec: ActorSpec) -> None:
        self._name = name
        self._spec = spec
        self.is_possible = True

    def plan(self) -> tuple[str, ...]:
        """Return the actor's future nodes, with this one first; empty if it stays for now.

        Raises:
            EnvironmentProblem: this node has more replicas than it could keep.
        """
        spec = self._spec
        here = this_node_id()
        if not self.is_possible or here in draining():
            return ()
        if len(nodes := choose_nodes(self._name, spec.memories, None, spec.needs)) == 1:
            return ()
        nodes = (here, *(node for node in nodes if node != here))[: len(nodes)]
        membership = LogDirectory(spec.shared_memory_name(self._name, here)).membership
        if (replicas := len([*membership.alive()])) > (limit := spec.processes // len(nodes)):
            raise EnvironmentProblem(
                f"{self._name!r} stays on one node, because it has {replicas} replicas there, and could keep only "
                f"{limit}; use fewer replicas or joined processes, or pass machines=1"
            )
        if spec.storage is not None and not all(run_on_nodes(nodes[1:], is_storage_visible, spec.storage)):
            self.is_possible = False
            logger.warning(
                "%r stays on one node, because the other nodes do not see %s; use a storage_path that all nodes "
                "share, or pass machines=1", self._name, spec.storage.display_path,
            )  # fmt: skip
            return ()
        return nodes
