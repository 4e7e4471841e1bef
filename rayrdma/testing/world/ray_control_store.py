"""The state of a simulated Ray's head, and the workers that are connected to it."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Protocol

from ray.exceptions import RaySystemError

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.testing.world.kernel import Kernel, Node, Process
from rayrdma.testing.world.ray_nodes import RECONNECT_INTERVAL_S, Job, Messenger, RayNode, random_id

HEAD_PORT = 6379
HEAD_TIMEOUT_S = 60.0
"""How long a raylet or a worker tries to reach the head before it gives up."""


class RegisteredActor(Protocol):
    """The interface through which the head manages an actor."""

    id: str
    ray_node: RayNode | None
    process: Process | None

    def lose(self, reason: str) -> None:
        """Restart the actor, or let it die."""

    def abandon(self) -> None:
        """Fail all calls, because the cluster is gone."""


class ControlStore:
    """Ray's control store (GCS), from the start of a cluster to its shutdown.

    Attributes:
        process: the process on the head node that listens at `address`.
        nodes: every node that has joined, including the dead ones.
        actors: the actors that are not dead, by namespace and name.
        values: the key-value store, by namespace and key.
        running: whether the cluster has not been shut down. Its head may be lost nevertheless.
        held: the messages that wait for a head that will return, as one with Redis does; None unless it is away.
    """

    def __init__(self, kernel: Kernel, messenger: Messenger, process: Process) -> None:
        self.kernel, self.messenger, self.process = kernel, messenger, process
        self.address = f"{process.node.address}:{HEAD_PORT}"
        self.nodes: list[RayNode] = []
        self.actors: dict[tuple[str, str], RegisteredActor] = {}
        self.values: dict[tuple[bytes, bytes], bytes] = {}
        self.running = True
        self.held: list[Callable[[], object]] | None = None

    def is_reachable(self, node: Node) -> bool:
        """Return whether the head would respond to a request from this node."""
        process = self.process
        return process.alive and not process.paused and self.messenger.connected(node, process.node)

    def send_to_head(self, node: Node, deliver: Callable[[], object]) -> None:
        """Send a message from a node to the head. It is lost if the head is."""
        self.messenger.send(node, self.process.node, partial(self._on_head, deliver))

    def send_from_head(self, node: Node, deliver: Callable[[], object]) -> None:
        """Send a message from the head to a node, unless the head is lost."""
        self._on_head(partial(self.messenger.send, self.process.node, node, deliver))

    def _on_head(self, action: Callable[[], object]) -> None:
        """Do something now if the head is up, later if it is away, and never if it is lost."""
        if self.process.alive:
            action()
        elif self.held is not None:
            self.held.append(action)


class Worker:
    """A process's connection to Ray.

    Attributes:
        actor: the actor that the process runs, or None in a driver.
        restarted: whether an earlier process of that actor has died.
    """

    def __init__(
        self,
        store: ControlStore,
        ray_node: RayNode,
        job: Job,
        actor: RegisteredActor | None = None,
        restarted: bool = False,
    ) -> None:
        self.store, self.ray_node, self.job, self.actor, self.restarted = store, ray_node, job, actor, restarted
        self.id = random_id(store.kernel, 28)

    def request(self) -> ControlStore:
        """Block for one round trip to the head, and return its state.

        Raises:
            RaySystemError: the head stayed unreachable. The real Ray would kill the process instead.
        """
        store, kernel = self.store, self.store.kernel
        deadline = kernel.now + HEAD_TIMEOUT_S
        kernel.wait((), 2 * store.messenger.latency(), "Ray's head")
        while not store.is_reachable(self.ray_node.node):
            if not store.running:
                raise disconnected_error()
            if kernel.now > deadline:
                raise RaySystemError(f"Failed to connect to GCS within {HEAD_TIMEOUT_S:g} seconds")
            kernel.wait((), RECONNECT_INTERVAL_S, "Ray's head")
        return store


def is_connected(kernel: Kernel) -> bool:
    """Return whether the current process is connected to a simulated Ray."""
    worker = kernel.process.state.get(Worker)
    return worker is not None and worker.store.running


def current_worker(kernel: Kernel) -> Worker:
    """Return the connection of the current process, through which it finds its cluster.

    Raises:
        EnvironmentProblem: the process is not connected. The real Ray would start a cluster instead.
    """
    if not is_connected(kernel):
        raise disconnected_error()
    worker: Worker = kernel.process.state[Worker]
    return worker


def disconnected_error() -> EnvironmentProblem:
    """Return the error for a use of Ray in a process that is not connected."""
    return EnvironmentProblem("this process is no longer connected to the simulated Ray; restart the cluster")
