"""The Ray actor that hosts one or more protocol processes of an experiment, and connects them to the memories."""

from __future__ import annotations

import gc
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any

import ray

from rayrdma.actors.host.process_group import PreparedRound, ProcessGroup
from rayrdma.actors.host.scheduler import POLL_INTERVAL_S
from rayrdma.actors.open_files import reserve_files
from rayrdma.actors.participant_actor import ParticipantHost, collect_garbage_rarely
from rayrdma.actors.transport_choice import SHM, VERBS
from rayrdma.actors.wiring import BEATS, MemoryAddress, Peer, Wiring
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.transports.links import LINK_TIMEOUT_S, Inbox, Outbox, link_timeout_error
from rayrdma.transports.multiplex import SharedLink
from rayrdma.transports.ray_channel import RayEnd, RayInbox, RayOutbox, RayServer, sender
from rayrdma.transports.shm import Arena
from rayrdma.transports.tcp import TCP, TcpEnd

FILES_PER_LINK = 3
MIN_PROCESSES_TO_COLLECT = 5000
"""A host with so many processes frees those of the previous round first, or several rounds would fill its RAM."""


class ProcessHost(ProcessGroup, ParticipantHost):
    """The protocol processes that one actor hosts. `ProcessActor` wraps this class as a Ray actor."""

    def __init__(self, wiring: Wiring, ids: list[int]) -> None:
        collect_garbage_rarely(len(ids))
        self._message_servers: dict[str, RayServer] = {}  # by purpose
        self._peers_over_ray: Mapping[int, Any] = {}
        super().__init__(wiring, ids, ray.util.get_node_ip_address())

    def _create_inbox(self, purpose: str, endpoint: str) -> Inbox:
        if not self._wiring.tcp:
            return super()._create_inbox(purpose, endpoint)
        # The failure detector polls its inbox, so a heartbeat wakes nobody.
        inbox = RayInbox(endpoint, self._key, on_arrival=bool if purpose == BEATS else self._agenda.notify)
        self._message_servers[purpose] = inbox.server
        return inbox

    def _create_outbox(self, purpose: str, addresses: Mapping[int, str]) -> Outbox:
        if not self._peers_over_ray:
            return super()._create_outbox(purpose, addresses)
        host = self._ids[0]
        senders = {peer: sender(actor.deliver, purpose, host) for peer, actor in self._peers_over_ray.items()}
        return RayOutbox(host, addresses, self._key, purpose == BEATS, senders)

    def deliver(self, purpose: str, host: int, frame: bytes) -> bytes | None:
        """Take a batch of messages or heartbeats that another host sends over Ray, and return the receipt."""
        return self._message_servers[purpose].apply(host, frame)

    def connect(
        self,
        memories: Sequence[MemoryAddress],
        peers: Sequence[Peer],
        peers_over_ray: Mapping[int, Any] | None,
        secrets: Mapping[int, str],
        pids: Mapping[int, int],
    ) -> tuple[Counter[str], int]:
        """Connect to the other hosts and to the memories, and wait until all links are up.

        Args:
            memories: the address of each memory actor.
            peers, pids: as for `connect_peers`.
            peers_over_ray: the actor of each host that this one reaches over Ray. None if no host of the run needs Ray.
            secrets: the token that authenticates each local process to the memories. The first is also the host's.
        Returns:
            The number of (process, memory) pairs that use each transport, and the number of RDMA queue pairs.
        """
        with self._busy:
            for address in memories:
                if reached := [memory for memory in address.members if memory in self.connections.users]:
                    self._connect_memories(address, reached, secrets)
            self._peers_over_ray = peers_over_ray or {}
            self._beats_over_ray = peers_over_ray is not None  # all hosts must have the same period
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
        if address.transport == SHM:
            self.connections.add_arena(memories, Arena.attach(self._wiring.arena_path(address.members)))
        elif address.transport == VERBS:
            reserve_files(FILES_PER_LINK * sum(self.connections.users[memory] for memory in memories))
            for memory in memories:
                self.connections.add_verbs(memory, address.agents[memory], secrets.__getitem__)
        elif address.transport == TCP:
            reserve_files(FILES_PER_LINK)
            tcp = TcpEnd(f"{address.server}|{secrets[self._ids[0]]}", address.members[0], self._ids[0], life=0)
            _await_link(self.connections.add_link(memories, tcp, tcp.fileno()), address.server)
        else:
            end = RayEnd(sender(address.actor.execute, self._ids[0]), self._agenda.notify)
            _await_link(self.connections.add_link(memories, end, self._agenda.descriptor), f"m{memories[0]}")

    def device_failures(self) -> dict[int, str]:
        """Return the memories that this host has failed to reach because of an RDMA device, and why."""
        return self.connections.device_failures()


def _await_link(link: SharedLink, address: str) -> None:
    """Make one empty round trip, so that no operation of a round waits for a connection."""
    link.send_batch()
    deadline = time.monotonic() + LINK_TIMEOUT_S
    while link.is_waiting:
        if link.end.lost is not None:
            raise EnvironmentProblem(f"the actor of {address} was lost in the set-up; check its node, and run again")
        if time.monotonic() > deadline:
            raise link_timeout_error(address)
        time.sleep(POLL_INTERVAL_S)
        link.collect()


ProcessActor = ray.remote(num_cpus=0, max_restarts=0, max_task_retries=0, max_concurrency=8)(ProcessHost)
"""The Ray actor class for `ProcessHost`."""
