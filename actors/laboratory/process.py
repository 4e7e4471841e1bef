"""The Ray actor that hosts one or more protocol processes of an experiment, and connects them to the memories."""

from __future__ import annotations

import gc
import time
from collections import Counter
from collections.abc import Mapping, Sequence

import ray

from rayrdma.actors.laboratory.devices import why_no_device
from rayrdma.actors.laboratory.host.process_group import PreparedRound, ProcessGroup
from rayrdma.actors.laboratory.host.scheduler import POLL_INTERVAL_S
from rayrdma.actors.laboratory.open_files import reserve_files
from rayrdma.actors.laboratory.participant_actor import ParticipantHost, collect_garbage_rarely
from rayrdma.actors.laboratory.wiring import MemoryAddress, Peer, Wiring
from rayrdma.actors.ray_support.nodes import this_node_id
from rayrdma.transports.links import LINK_TIMEOUT_S, link_timeout_error
from rayrdma.transports.multiplex import max_batch_bytes
from rayrdma.transports.ray_channel import (
    ChannelEnd,
    make_channel,
    this_actor,
    unlink_orphaned_semaphores,
    unlink_semaphores,
)
from rayrdma.transports.shm import Arena
from rayrdma.transports.tcp import TcpEnd

FILES_PER_LINK = 3
MIN_PROCESSES_TO_COLLECT = 5000
"""A host with so many processes frees those of the previous round first, or several rounds would fill its RAM."""


class ProcessHost(ProcessGroup, ParticipantHost):
    """The protocol processes that one actor hosts. `ProcessActor` wraps this class as a Ray actor."""

    def __init__(self, wiring: Wiring, ids: list[int]) -> None:
        collect_garbage_rarely(len(ids))
        super().__init__(wiring, ids, ray.util.get_node_ip_address())

    def connect(
        self,
        memories: Sequence[MemoryAddress],
        peers: Sequence[Peer],
        secrets: Mapping[int, str],
        pids: Mapping[int, int],
    ) -> tuple[Counter[str], int]:
        """Connect to the other hosts and to the memories, and wait until all links are up.

        Args:
            memories: the address of each memory actor.
            peers, pids: as for `connect_peers`.
            secrets: the token that authenticates each local process to the memories. The first is also the host's.
        Returns:
            The number of (process, memory) pairs that use each transport, and the number of RDMA queue pairs.
        """
        with self._busy:
            try:
                for address in memories:
                    if reached := [memory for memory in address.members if memory in self.connections.users]:
                        self._connect_memories(address, reached, secrets)
            finally:
                unlink_semaphores()
            reserve_files(FILES_PER_LINK * len(self._wiring.purposes) * len(peers))
            self.connect_peers(peers, pids)
            self.await_peers()
        gc.freeze()  # the connections stay, so the collector need not visit them during rounds
        return self.connections.count()

    def _create_round(self, instance: int) -> PreparedRound:
        if self._scheduler is not None and len(self._ids) >= MIN_PROCESSES_TO_COLLECT:
            self._scheduler = None
            gc.collect()
        return super()._create_round(instance)

    def _connect_memories(self, address: MemoryAddress, memories: list[int], secrets: Mapping[int, str]) -> None:
        if address.transport == "shm":
            self.connections.add_arena(memories, Arena.attach(self._wiring.arena_path(address.members)))
        elif address.transport == "verbs" and not why_no_device():
            reserve_files(FILES_PER_LINK * sum(self.connections.users[memory] for memory in memories))
            for memory in memories:
                self.connections.add_verbs(memory, address.agents[memory], secrets.__getitem__)
        elif address.node == this_node_id() and not self._wiring.tcp:
            self._connect_channels(address, memories)
        else:
            self._connect_tcp(address, memories, secrets[self._ids[0]])

    def _connect_channels(self, address: MemoryAddress, memories: list[int]) -> None:
        requests = make_channel(address.actor, address.node, max_batch_bytes(self.connections.layout.declared))
        replies = ray.get(address.actor.accept.remote(self._ids[0], requests, this_actor(), address.node))
        end = ChannelEnd(requests, replies)
        end.greet(lambda: ray.get(address.actor.whereabouts.remote()))
        self.connections.add_link(memories, end)

    def _connect_tcp(self, address: MemoryAddress, memories: list[int], secret: str) -> None:
        reserve_files(FILES_PER_LINK)
        end = TcpEnd(f"{address.server}|{secret}", address.members[0], self._ids[0], life=0)
        link = self.connections.add_link(memories, end, end.fileno())
        link.send_batch()
        deadline = time.monotonic() + LINK_TIMEOUT_S
        while link.is_waiting:
            if time.monotonic() > deadline:
                raise link_timeout_error(address.server)
            time.sleep(POLL_INTERVAL_S)
            link.collect()

    def close(self) -> None:
        """Release the host's resources, and those that a peer has left by dying in the set-up."""
        super().close()
        unlink_orphaned_semaphores()


ProcessActor = ray.remote(num_cpus=0, max_restarts=0, max_task_retries=0, max_concurrency=8)(ProcessHost)
"""The Ray actor class for `ProcessHost`."""
