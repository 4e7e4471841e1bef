"""The faults of ``SimulatedCluster(faults=True)``: those that a caller must not notice."""

from __future__ import annotations

from rayrdma.testing.world.kernel import Process
from rayrdma.testing.world.world import World

FAULT_PROBABILITY = 0.05
"""The chance of a fault each time that the test's thread resumes. Idle time therefore has no faults."""
MAX_FAULT_DELAY_S = 0.001
MAX_PAUSE_S = 0.3
KILL_INTERVAL_S = 3.0
"""The minimum time between two kills of one actor's processes, so that Ray can restart the first one."""
STALL_PROBABILITY = 0.002


class FaultInjector:
    """Kills and pauses the processes of actors, and resets their connections, while the test is active."""

    def __init__(self, world: World) -> None:
        self._world, self._kernel = world, world.kernel
        self._next_kill_at: dict[str, float] = {}
        self._kernel.stalls = STALL_PROBABILITY
        self._kernel.on_switch.append(self._on_switch)

    def _on_switch(self, process: Process) -> None:
        kernel = self._kernel
        if process is kernel.main.process and not kernel.closed and kernel.random.random() < FAULT_PROBABILITY:
            kernel.call_later(MAX_FAULT_DELAY_S * kernel.random.random(), self._inject)

    def _inject(self) -> None:
        kernel, processes = self._kernel, self._world.ray.actor_processes()
        if not processes or any(process.paused for process in processes.values()):
            return
        name = kernel.random.choice(sorted(processes))
        process, actor = processes[name], name.partition("/replica-")[0].partition("/memory-")[0]
        if kernel.now >= self._next_kill_at.get(actor, 0.0) and kernel.random.random() < 0.5:
            self._next_kill_at[actor] = kernel.now + KILL_INTERVAL_S
            kernel.kill(process)
        elif len(kernel.nodes) > 1 and kernel.random.random() < 0.3:
            self._world.network.reset_connections(process.node)
        else:
            kernel.pause(process)
            kernel.call_later(MAX_PAUSE_S * kernel.random.random() ** 2, lambda: kernel.resume(process))
