"""The nodes of the simulated Ray, and the messages between them."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from rayrdma.testing.world.kernel import Kernel, Node, Process
from rayrdma.testing.world.network import Network

LATENCY_S, SLOW_LATENCY_S = (0.0001, 0.0006), (0.001, 0.03)
"""The ranges of a message's one-way latency: the usual one, and that of a slow message."""
SLOW_MESSAGE_PROBABILITY = 0.01
RECONNECT_INTERVAL_S = 0.2
"""The interval between two attempts to reach a node across a partition."""


@dataclass(eq=False)
class RayNode:
    """One membership of a node in a Ray cluster. A node that joins again gets a new one, with a new id.

    Attributes:
        timeout_s: how long the head waits for this node before it declares it dead.
        last_seen: the virtual time of the last contact between the raylet and the head.
        alive: whether the head has not declared the node dead. Its processes may still run after that.
        workers: the running processes that the raylet has started.
    """

    id: str
    node: Node
    raylet: Process
    timeout_s: float
    last_seen: float
    alive: bool = True
    draining: bool = False
    workers: dict[Process, None] = field(default_factory=dict)


class Job(NamedTuple):
    """A driver's job, to which the actors that it creates belong too."""

    id: str
    namespace: str


class Messenger:
    """Delivers Ray's messages. Those between two nodes arrive in order, and wait while a partition separates them."""

    def __init__(self, kernel: Kernel, network: Network) -> None:
        self._kernel, self._network = kernel, network
        self._last_arrival_ns: dict[tuple[Node, Node], int] = {}
        self._held: dict[tuple[Node, Node], list[Callable[[], object]]] = {}

    def latency(self) -> float:
        """Draw the seconds that one message takes."""
        random = self._kernel.random
        return random.uniform(*(SLOW_LATENCY_S if random.random() < SLOW_MESSAGE_PROBABILITY else LATENCY_S))

    def connected(self, source: Node, target: Node) -> bool:
        """Return whether a message would get through now."""
        return source.up and target.up and (source is target or self._network.reachable(source, target))

    def send(self, source: Node, target: Node, deliver: Callable[[], object]) -> None:
        """Call `deliver`, which must not block, when the message arrives. It is lost if either node is down."""
        route, now_ns = (source, target), self._kernel.now_ns
        # The margin keeps the order although timers round their delays.
        arrival_ns = max(now_ns + math.ceil(self.latency() * 1e9), self._last_arrival_ns.get(route, 0) + 10)
        self._last_arrival_ns[route] = arrival_ns
        self._kernel.call_later((arrival_ns - now_ns) / 1e9, partial(self._arrive, route, deliver))

    def _arrive(self, route: tuple[Node, Node], deliver: Callable[[], object]) -> None:
        if route in self._held:
            self._held[route].append(deliver)
        else:
            self._held[route] = [deliver]
            self._release(route)

    def _release(self, route: tuple[Node, Node]) -> None:
        if self.connected(*route):
            for deliver in self._held.pop(route):
                deliver()
        elif route[0].up and route[1].up:
            self._kernel.call_later(RECONNECT_INTERVAL_S, partial(self._release, route))
        else:
            del self._held[route]


def random_id(kernel: Kernel, size: int) -> str:
    """Return `size` seeded bytes in hexadecimal."""
    return kernel.random.randbytes(size).hex()
