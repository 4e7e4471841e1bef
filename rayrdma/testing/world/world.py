"""The parts of the simulated world, assembled, and the faults that involve several of them."""

from __future__ import annotations

import gc
import logging
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from types import ModuleType
from typing import ClassVar, Self

import ray

from rayrdma.framework.common import scheduler
from rayrdma.framework.core.consensus.invariants import InvariantBroken
from rayrdma.framework.determinism.install import install, installed, record_variables
from rayrdma.framework.determinism.torch_generator import dedicate_process, shares_generator
from rayrdma.model.errors import UsageError
from rayrdma.testing.world import clock, signals, threads
from rayrdma.testing.world.disk import Disk
from rayrdma.testing.world.host import Host
from rayrdma.testing.world.kernel import Kernel, Node, Process
from rayrdma.testing.world.linker import Linker
from rayrdma.testing.world.modules import Modules
from rayrdma.testing.world.network import Network
from rayrdma.testing.world.ray_cluster import SimulatedRay
from rayrdma.testing.world.torch_threads import TorchThreads

REAL_JOB_TIMEOUT_S = 5.0
"""How long a simulation waits, before it starts, for real background jobs to finish their current step."""


@contextmanager
def _suspend_real_jobs() -> Iterator[None]:
    """Block the real scheduler's workers, which earlier tests may have left. They would call the simulated modules."""
    real, deadline = scheduler._scheduler, time.monotonic() + REAL_JOB_TIMEOUT_S
    while True:
        with real._lock:
            if not (real._running or real._starting) or time.monotonic() > deadline:
                yield
                return
        time.sleep(0.001)


def _record_broken_invariants(kernel: Kernel, linker: Linker) -> None:
    """Count each failed assertion as a crash, because the restart of its replica would hide it."""
    initialize = InvariantBroken.__init__

    def record(error: InvariantBroken, violation: str) -> None:
        initialize(error, violation)
        kernel.crashes.append((repr(kernel.current), error))

    linker.patch(InvariantBroken, "__init__", record)


class World:
    """A context manager inside which the framework runs on simulated nodes. The entering code is a driver on node 0.

    Args:
        seed: decides every latency, schedule and random id.
        nodes: the number of nodes in the first Ray cluster.
        modules: further modules whose ``time``, ``threading`` and so on are simulated, as the framework's are.
        environ: the environment variables of the driver and of every client.
    """

    _active: ClassVar[bool] = False

    def __init__(
        self, seed: int, nodes: int = 1, modules: Sequence[ModuleType] = (), environ: dict[str, str] | None = None
    ) -> None:
        self._seed, self._node_count, self._modules, self._environ = seed, nodes, modules, environ or {}
        self._earlier_clusters: list[SimulatedRay] = []

    def __enter__(self) -> Self:
        if World._active:
            raise UsageError("a simulated cluster is already running; leave its `with` block before entering another")
        if ray.is_initialized():
            raise UsageError("a simulated cluster cannot run while Ray is connected; call ray.shutdown() first")
        with ExitStack() as stack:
            stack.enter_context(installed())  # before the linker, which would make it patch the simulated functions
            World._active = True
            stack.callback(setattr, World, "_active", False)
            stack.enter_context(_suspend_real_jobs())
            if gc.isenabled():  # the collector's timing depends on earlier tests, and finalizers close connections
                gc.disable()
                stack.callback(gc.enable)
            self.kernel = kernel = Kernel(self._seed)
            stack.callback(kernel.release)
            kernel.process.environ.update(self._environ)
            for _ in range(self._node_count - 1):
                kernel.add_node()
            self.linker = linker = Linker(kernel)
            self.host = Host(kernel)
            stack.callback(self.host.close)
            stack.callback(linker.unlink)
            torch_threads = TorchThreads(kernel)
            stack.callback(torch_threads.restore, kernel.main)
            stack.callback(_close_quietly, kernel)
            stack.callback(torch_threads.detach)
            self.network, self.disk = Network(kernel), Disk(kernel)
            self.ray = SimulatedRay(kernel, self.network)
            threads.install(kernel, linker)
            clock.install(kernel, linker)
            signals.install(kernel, linker)
            _record_broken_invariants(kernel, linker)
            # These would change the test's own process for good.
            for lasting in install, record_variables, dedicate_process:
                linker.substitute(lasting, lambda: None)
            linker.substitute(shares_generator, lambda: False)
            for part in (self.host, self.disk, Modules(kernel), self.network, self.ray):
                part.install(linker)
            linker.link(self._modules)
            self.start_cluster()
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def start_cluster(self, nodes: Sequence[Node] | None = None) -> None:
        """Start an empty Ray on these nodes, by default on all that are up. The driver connects if its node is one."""
        self.ray.start(nodes)
        if self.ray.has_member(self.kernel.main.process.node):
            self.ray.connect(self.kernel.main.process)

    def start_another_cluster(self, nodes: Sequence[Node]) -> None:
        """Start a Ray on new nodes, while the current one keeps running. New clients and nodes join the new one."""
        self._earlier_clusters.append(self.ray)
        self.ray = SimulatedRay(self.kernel, self.network)
        self.start_cluster(nodes)

    def add_node(self) -> Node:
        """Add a new node to the running Ray."""
        self.ray.node_joined(node := self.kernel.add_node())
        return node

    def start_client(self, node: Node, name: str, function: Callable[[], object]) -> Process:
        """Start another driver process that calls `function`."""
        process = self.kernel.spawn_process(node, name, self._environ)
        self.ray.connect(process)
        self.kernel.spawn(process, function, "main")
        return process

    def lose_node(self, node: Node) -> None:
        """Switch a node off permanently. Its peers get no response, not even a reset."""
        self.kernel.trace(f"lose {node}")
        node.up = False
        self._kill_processes([node])
        self.host.wipe(node)
        self.network.notify_change()

    def lose_power(self) -> None:
        """Lose every process except the driver, all shared memory, and whatever the disk has not synced."""
        self.kernel.trace("lose power")
        for cluster in (*self._earlier_clusters, self.ray):
            cluster.shutdown()
        self._kill_processes(self.kernel.nodes)
        for node in self.kernel.nodes:
            self.host.wipe(node)
        self.disk.lose_power()

    def _kill_processes(self, nodes: Sequence[Node]) -> None:
        for process in list(self.kernel.processes.values()):
            if process.node in nodes and process is not self.kernel.main.process:
                self.kernel.kill(process)


def _close_quietly(kernel: Kernel) -> None:
    """Close a kernel without logging. Killed processes unwind only now, and would report their closed files."""
    level = logging.root.manager.disable
    logging.disable()
    try:
        kernel.close()
    finally:
        logging.disable(level)
