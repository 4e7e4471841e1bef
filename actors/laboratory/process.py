"""The Ray actor that hosts one or more protocol processes of an experiment."""

from __future__ import annotations

from collections.abc import Mapping

import ray

from rayrdma.actors.laboratory.hosted_process import DevicePorts
from rayrdma.actors.laboratory.loop import ProcessLoop
from rayrdma.actors.laboratory.memory_connections import connect
from rayrdma.actors.laboratory.participant_actor import ParticipantHost, host_identity
from rayrdma.actors.laboratory.wiring import MemoryAddress, Wiring
from rayrdma.model.graph import reachable_memories
from rayrdma.transports.ray_channel import unlink_semaphores


class ProcessHost(ProcessLoop, ParticipantHost):
    """The protocol processes that one actor hosts. `ProcessActor` wraps this class as a Ray actor."""

    def __init__(self, wiring: Wiring, ids: list[int]) -> None:
        super().__init__(wiring, ids, ray.util.get_node_ip_address())

    def connect(
        self,
        memories: list[MemoryAddress],
        inboxes: Mapping[int, str],
        pulses: Mapping[int, str],
        keys: Mapping[int, bytes],
        secrets: Mapping[int, str],
        pids: Mapping[int, tuple[str, int]],
    ) -> list[tuple[str, int]]:
        """Connect each local process to every memory and to every other process.

        Args:
            memories: the address of each memory.
            inboxes: the address at which each process receives protocol messages.
            pulses: the address at which each process receives heartbeats, if heartbeats are messages.
            keys: each process's public signing key.
            secrets: the token that authenticates each local process to the memories.
            pids: each process's host identity and its PID on that host.
        Returns:
            The transport name and the number of RDMA queue pairs for each local process and each memory that it may
            reach.
        """
        node = ray.get_runtime_context().get_node_id()
        for hosted in self._hosted.values():
            hosted.ports = ports = DevicePorts(secrets[hosted.id])
            self.set_connections(
                hosted.id, [connect(node, hosted.id, address, self._wiring, ports) for address in memories]
            )
        here = host_identity()
        self.connect_peers(
            inboxes, pulses, keys, {process: pid for process, (host, pid) in pids.items() if host == here}
        )
        unlink_semaphores()
        graph = self._scenario.graph
        return [
            (hosted.connections[memory].protocol.transport, hosted.connections[memory].queue_pairs)
            for hosted in self._hosted.values()
            for memory in reachable_memories(graph, hosted.id, len(memories))
        ]


ProcessActor = ray.remote(num_cpus=0, max_restarts=0, max_task_retries=0, max_concurrency=6)(ProcessHost)
"""The Ray actor class for `ProcessHost`."""
