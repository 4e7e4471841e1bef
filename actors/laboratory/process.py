"""The actor that stands for a process, or for several of them."""

from __future__ import annotations

from collections.abc import Mapping

import ray

from rayrdma.actors.laboratory.hosted_process import Ports
from rayrdma.actors.laboratory.loop import Loop
from rayrdma.actors.laboratory.memory_connections import connect
from rayrdma.actors.laboratory.participant_actor import PartyHost, host_identity
from rayrdma.actors.laboratory.wiring import MemoryAddress, Wiring
from rayrdma.model.graph import reach_of
from rayrdma.transports.ray_channel import forget_semaphores


class ProcessHost(Loop, PartyHost):
    """The processes of one actor. Made into an actor by `ProcessActor`."""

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
        """Open connections to every memory and to every process.

        Args:
            secrets: of the processes here, by which the agents of memories know them.
            pids: the host of every process, and the operating system's number of it there.
        Returns:
            The transport of every (process, memory) pair that may use one, and how many queue pairs that takes.
        """
        node = ray.get_runtime_context().get_node_id()
        for seat in self._seats.values():
            seat.ports = ports = Ports(secrets[seat.id])
            self.dialled(seat.id, [connect(node, seat.id, address, self._wiring, ports) for address in memories])
        here = host_identity()
        self.meet(inboxes, pulses, keys, {process: pid for process, (host, pid) in pids.items() if host == here})
        forget_semaphores()
        graph = self._scenario.graph
        return [
            (seat.dialled[memory].protocol.transport, seat.dialled[memory].queue_pairs)
            for seat in self._seats.values()
            for memory in reach_of(graph, seat.id, len(memories))
        ]


ProcessActor = ray.remote(num_cpus=0, max_restarts=0, max_task_retries=0, max_concurrency=6)(ProcessHost)
"""`ProcessHost` as a Ray actor."""
