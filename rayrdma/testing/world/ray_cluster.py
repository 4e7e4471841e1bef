"""A simulated Ray cluster: starting and stopping it, its drivers, and the health of its nodes."""

from __future__ import annotations

import uuid
from collections.abc import Sequence
from functools import partial

from rayrdma.testing.world import ray_api
from rayrdma.testing.world.kernel import Kernel, Node, Process
from rayrdma.testing.world.linker import Linker
from rayrdma.testing.world.network import Network
from rayrdma.testing.world.ray_api import RAYLET_PORT
from rayrdma.testing.world.ray_control_store import HEAD_PORT, HEAD_TIMEOUT_S, ControlStore, Worker
from rayrdma.testing.world.ray_nodes import Job, Messenger, RayNode, random_id

HEALTH_CHECK_INTERVAL_S = 1.0
NODE_TIMEOUT_S = 5.0, 15.0
"""The range of the time after which the head declares a silent node dead."""
MAX_ORPHAN_S = 1.0
"""The longest time for which a worker outlives its raylet."""


class SimulatedRay:
    """The part of Ray that the framework uses, on the nodes of a kernel. No method of this class blocks.

    The head declares a node dead if it has been silent for `NODE_TIMEOUT_S`. If a partition is the reason, the node's
    actors keep running until the partition heals or `HEAD_TIMEOUT_S` has passed. Its raylet then exits, and the node
    stays out of the cluster until `node_joined`. If the head is lost, all raylets exit after `HEAD_TIMEOUT_S`.
    Unlike the real Ray, this one never kills a driver.
    """

    def __init__(self, kernel: Kernel, network: Network) -> None:
        self._kernel, self._network = kernel, network
        self._store: ControlStore | None = None
        self._environ: dict[str, str] = {}

    def install(self, linker: Linker) -> None:
        """Replace Ray. One installation serves all clusters of the kernel."""
        ray_api.install(self._kernel, linker)

    def start(self, nodes: Sequence[Node] | None = None) -> None:
        """Start an empty cluster, after shutting down the previous one. Its processes inherit the current environment.

        Args:
            nodes: the nodes to use if they are up, by default all of the kernel's. The first one is the head.
        """
        self.shutdown()
        kernel = self._kernel
        members = [node for node in (kernel.nodes if nodes is None else nodes) if node.up]
        self._environ = dict(kernel.process.environ)
        self._store = store = ControlStore(
            kernel, Messenger(kernel, self._network), kernel.spawn_process(members[0], "gcs_server")
        )
        self._network.listen(store.process, HEAD_PORT)
        for node in members:
            self.node_joined(node)
        self._check_health(store)

    def connect(self, process: Process, namespace: str | None = None) -> None:
        """Make a process the driver of a new job. Its node must have joined the cluster."""
        kernel, ray_node = self._kernel, self._membership(process.node)
        assert self._store is not None
        assert ray_node is not None
        anonymous = str(uuid.UUID(random_id(kernel, 16)))
        process.state[Worker] = Worker(self._store, ray_node, Job(random_id(kernel, 4), namespace or anonymous))

    def shutdown(self) -> None:
        """Kill Ray's processes and actors, fail the calls in flight, and disconnect the drivers."""
        if (store := self._store) is not None:
            self._store, store.running = None, False
            self._kernel.kill(store.process)
            for ray_node in store.nodes:
                self._stop_processes(ray_node)
            for actor in store.actors.values():
                actor.abandon()

    def stop_head(self) -> None:
        """End the head's process but keep its state, as Redis does, until `restart_head`."""
        if self._store is not None and self._store.process.alive:
            self._store.held = []
            self._kernel.kill(self._store.process)

    def restart_head(self) -> None:
        """Undo `stop_head`, unless the cluster or the head's node has been lost since."""
        store = self._store
        if store is None or store.held is None or not store.process.node.up:
            return
        store.process = self._kernel.spawn_process(store.process.node, "gcs_server")
        self._network.listen(store.process, HEAD_PORT)
        for ray_node in store.nodes:  # the new process has not seen any node fail a health check
            ray_node.last_seen = self._kernel.now
        held, store.held = store.held, None
        for action in held:
            action()

    def has_member(self, node: Node) -> bool:
        """Return whether a node has a running raylet that the head has not declared dead."""
        ray_node = self._membership(node)
        return ray_node is not None and ray_node.alive and ray_node.raylet.alive

    def node_joined(self, node: Node) -> None:
        """Start a raylet with a new node id, unless the node is a member already or the cluster is not running."""
        if self._store is None or self.has_member(node):
            return
        self.node_lost(node)
        kernel = self._kernel
        raylet = kernel.spawn_process(node, "raylet", self._environ)
        self._network.listen(raylet, RAYLET_PORT)
        ray_node = RayNode(random_id(kernel, 28), node, raylet, kernel.random.uniform(*NODE_TIMEOUT_S), kernel.now)
        self._store.nodes.append(ray_node)
        raylet.on_exit.append(
            lambda: kernel.call_later(kernel.random.random() * MAX_ORPHAN_S, partial(self._stop_processes, ray_node))
        )

    def node_lost(self, node: Node) -> None:
        """Kill the raylet and the actors of a node. The head notices after the node's timeout."""
        if (ray_node := self._membership(node)) is not None:
            self._stop_processes(ray_node)

    def drain(self, node: Node) -> None:
        """Mark a node as draining, so that no actor starts on it. It stays in the cluster until it is lost."""
        if (ray_node := self._membership(node)) is not None:
            ray_node.draining = True

    def actor_processes(self) -> dict[str, Process]:
        """Return the running process of each actor, by the actor's name."""
        actors = {} if self._store is None else self._store.actors
        return {name: actor.process for (_, name), actor in actors.items() if actor.process and actor.process.alive}

    def _membership(self, node: Node) -> RayNode | None:
        """Return the node's latest membership."""
        members = [] if self._store is None else self._store.nodes
        return next((ray_node for ray_node in reversed(members) if ray_node.node is node), None)

    def _stop_processes(self, ray_node: RayNode) -> None:
        for process in (ray_node.raylet, *ray_node.workers):
            self._kernel.kill(process)

    def _check_health(self, store: ControlStore) -> None:
        if not store.running:
            return
        kernel = self._kernel
        for ray_node in store.nodes:
            raylet, silent_s = ray_node.raylet, kernel.now - ray_node.last_seen
            in_contact = raylet.alive and not raylet.paused and store.is_reachable(ray_node.node)
            if in_contact and ray_node.alive:
                ray_node.last_seen = kernel.now
            elif ray_node.alive and silent_s > ray_node.timeout_s and store.process.alive:
                self._declare_dead(store, ray_node)
            elif in_contact or silent_s > HEAD_TIMEOUT_S:
                kernel.kill(raylet)
        kernel.call_later(HEALTH_CHECK_INTERVAL_S, partial(self._check_health, store)).is_poll = True

    def _declare_dead(self, store: ControlStore, ray_node: RayNode) -> None:
        self._kernel.trace(f"Ray declares {ray_node.node} dead")
        ray_node.alive = False
        for actor in [actor for actor in store.actors.values() if actor.ray_node is ray_node]:
            actor.lose("its node has died")
