"""Create, connect, crash and stop the process and memory actors of a run, and track which of them have died."""

from __future__ import annotations

import contextlib
import os
import secrets
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import ray
from ray.exceptions import GetTimeoutError, RayActorError, RayTaskError
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from rayrdma.actors.laboratory.memory import ALL_INSTANCES, MemoryActor
from rayrdma.actors.laboratory.memory_backends import choose_memory_transport
from rayrdma.actors.laboratory.participant_actor import host_identity
from rayrdma.actors.laboratory.process import ProcessActor
from rayrdma.actors.laboratory.wiring import MemoryAddress, Wiring
from rayrdma.laboratory.faults.plan import After, Crash
from rayrdma.model.errors import EnvironmentProblem, RayrdmaError
from rayrdma.transports.ray_channel import channel_bytes
from rayrdma.transports.shm import Segment
from rayrdma.transports.wire_format import frame_bytes

ACTOR_SETUP_TIMEOUT_S = 120.0


@dataclass
class Participant:
    """One Ray actor of a run, with the processes or memories that it hosts and its location.

    Attributes:
        members: the ids of the processes or memories in the actor.
        hold: a call that never returns, and fails when the actor dies.
        node: the id of the actor's Ray node.
        host: the identity of the actor's host. Actors with the same value can share memory.
        no_device: the reason why the host has no usable RDMA device, or an empty string if it has one.
    """

    actor: Any
    members: Sequence[int]
    hold: Any = None
    pid: int = 0
    node: str = ""
    host: str = ""
    no_device: str = ""
    alive: bool = True


class Participants:
    """All process and memory actors of a run.

    Args:
        wiring: the configuration of the run.
        nodes: the Ray node ids of the run's nodes.
    Attributes:
        processes, memories: the actors that host the processes, and those that host the memories.
        dead_processes, dead_memories: the ids of the processes and of the memories that have crashed.
    """

    def __init__(self, wiring: Wiring, nodes: Sequence[str]) -> None:
        self._wiring, self._scenario, self._nodes = wiring, wiring.scenario, nodes
        self._placement = self._scenario.placement(len(nodes))
        self._host = host_identity()
        self._secrets = {process: secrets.token_hex(16) for process in range(self._scenario.n)}
        self._segments: dict[int, list[Segment]] = {}
        self._lock = threading.Lock()
        self._closed = False
        self.processes: list[Participant] = []
        self.memories: list[Participant] = []
        self.dead_processes: set[int] = set()
        self.dead_memories: set[int] = set()

    def pids(self) -> dict[str, int]:
        """Return the PID of every live process and memory, keyed by names such as "p0" and "m0"."""
        return {
            f"{letter}{member}": party.pid
            for letter, parties, dead in (
                ("p", self.processes, self.dead_processes),
                ("m", self.memories, self.dead_memories),
            )
            for party in parties
            for member in party.members
            if party.alive and member not in dead
        }

    def process(self, number: int) -> Participant:
        """Return the actor that hosts process ``number``."""
        return next(party for party in self.processes if number in party.members)

    def memory(self, number: int) -> Participant:
        """Return the actor that hosts memory ``number``."""
        return next(party for party in self.memories if number in party.members)

    # Setup

    def set_up(self) -> tuple[dict[str, int], int]:
        """Create the process and memory actors and connect them to each other.

        Returns:
            The number of (process, memory) pairs that use each transport, and the total number of RDMA queue pairs.
        Raises:
            EnvironmentProblem, UsageError: the scenario cannot run on this cluster.
        """
        self.processes = self._create_actors(ProcessActor, self._placement.processes)
        self.memories = self._create_actors(MemoryActor, self._placement.memories)
        for party in self.processes + self.memories:
            (found,) = get_setup_results([party.actor.whereabouts.remote()])
            vars(party).update(found, hold=party.actor.hold.remote())
        addresses = self._open_memories()
        listens = get_setup_results([party.actor.listens.remote() for party in self.processes])
        inboxes, pulses, keys = (
            {process: what for each in listens for process, what in each[kind].items()}
            for kind in ("inboxes", "pulses", "keys")
        )
        pids = {member: (party.host, party.pid) for party in self.processes for member in party.members}
        connected = get_setup_results(
            [
                party.actor.connect.remote(
                    addresses, inboxes, pulses, keys, {id: self._secrets[id] for id in party.members}, pids
                )
                for party in self.processes
            ]
        )
        for address in addresses:
            if address.segments is not None:
                self._segments[address.number] = [Segment.attach(path) for path in address.segments]
        get_setup_results([party.actor.unlink.remote() for party in self.memories])
        chosen = [pair for each in connected for pair in each]
        return dict(Counter(transport for transport, _ in chosen)), sum(queue_pairs for _, queue_pairs in chosen)

    def _create_actors(self, actor: Any, actors: Sequence[Sequence[int]]) -> list[Participant]:
        parties = []
        for number, members in enumerate(actors):
            node = self._nodes[self._placement.machine(number)]
            on_node = actor.options(scheduling_strategy=NodeAffinitySchedulingStrategy(node, soft=False))
            parties.append(Participant(on_node.remote(self._wiring, list(members)), members))
        return parties

    def _open_memories(self) -> list[MemoryAddress]:
        """Choose a transport for each memory actor, open its memories, and return their addresses."""
        carriers = [self._choose_transport(party) for party in self.memories]
        self._check_object_store_capacity(carriers)
        opened = get_setup_results(
            [
                party.actor.open.remote(carrier, self._secrets)
                for party, carrier in zip(self.memories, carriers, strict=True)
            ]
        )
        return [
            MemoryAddress(number, party.actor, party.node, **found[number])
            for party, found in zip(self.memories, opened, strict=True)
            for number in party.members
        ]

    def _choose_transport(self, party: Participant) -> str:
        counts = any(
            isinstance(fault, Crash) and fault.memory in party.members and isinstance(fault.at, After)
            for fault in self._scenario.faults
        )
        return choose_memory_transport(self._scenario.transport, party, self.processes, self._host, counts)

    def _check_object_store_capacity(self, carriers: list[str]) -> None:
        """Raise `EnvironmentProblem` if the run's Ray channels would not fit into Ray's object store.

        Without this check, Ray would allocate each channel's size in private memory and then wait for space.
        """
        graph = self._scenario.graph
        without = sum(len(party.members) for party in self.processes if party.no_device)
        users = {"shm": 0, "verbs": without, "ray-channel": self._scenario.n}
        memories = sum(
            len(party.members) for party, carrier in zip(self.memories, carriers, strict=True) if users[carrier]
        )
        pairs = sum(len(party.members) * users[carrier] for party, carrier in zip(self.memories, carriers, strict=True))
        if graph is not None:
            pairs = min(pairs, sum(len(graph.closed(p)) for p in range(graph.n)))
        needed = 2 * pairs * channel_bytes(frame_bytes(self._scenario.regions()))
        capacity = int(ray.cluster_resources().get("object_store_memory", 0))
        if needed > capacity:
            raise EnvironmentProblem(
                f"the channels to {memories} memories need {needed} bytes of Ray's object store, which has {capacity}; "
                "lower register_bytes, use --transport shm, or enlarge the store (ray start --object-store-memory=...)"
            )

    # Crashes and shutdown

    def crash_process(self, number: int) -> None:
        """Crash a process: kill its actor, or stop only that process if the actor hosts others."""
        party = self.process(number)
        self.dead_processes.add(number)
        if len(party.members) == 1:
            self._kill(party)
        elif party.alive:
            ray.get(party.actor.stop.remote(number))

    def crash_memory(self, number: int) -> None:
        """Crash a memory, so that it never responds again. Its actor is killed unless it hosts other memories."""
        party = self.memory(number)
        self._mark_crashed(number)
        if len(party.members) == 1:
            self._kill(party)
        elif number not in self._segments and party.alive:
            ray.get(party.actor.crash.remote(number))

    def _mark_crashed(self, number: int) -> None:
        """Record a memory's crash. Also mark its shm segments, which would stay usable without the actor."""
        self.dead_memories.add(number)
        for segment in self._segments.get(number, ()):
            segment.crash(ALL_INSTANCES)

    def _kill(self, party: Participant) -> None:
        self.signal(party, signal.SIGKILL)
        party.alive = False
        ray.kill(party.actor)

    def signal(self, party: Participant, number: signal.Signals) -> None:
        """Send an OS signal to an actor's process, on this or another host. Do nothing if the actor is dead."""
        if not party.alive:
            return
        if party.host == self._host:
            _signal(party.pid, number)
        elif number != signal.SIGKILL:  # SIGKILL needs no remote task, because `_kill` also calls ray.kill
            on_node = NodeAffinitySchedulingStrategy(party.node, soft=False)
            ray.get(ray.remote(num_cpus=0)(_signal).options(scheduling_strategy=on_node).remote(party.pid, number))

    def mark_lost(self, party: Participant) -> None:
        """Kill an unresponsive actor and mark its members as crashed. The kill ensures that they cannot act later."""
        with self._lock:
            if self._closed:
                return
            self._kill(party)
            if party in self.memories:
                for number in party.members:
                    self._mark_crashed(number)
            else:
                self.dead_processes.update(party.members)

    def watch(self) -> None:
        """Record each actor's death, whatever caused it. Return when all actors are dead or `close` is called."""
        holds = {party.hold: party for party in self.processes + self.memories}
        waiting = list(holds)
        while waiting and not self._closed:
            done, waiting = ray.wait(waiting, num_returns=1, timeout=1)
            for hold in done:
                with contextlib.suppress(RayTaskError):
                    try:
                        ray.get(hold)
                    except RayActorError:
                        self.mark_lost(holds[hold])

    def close(self, away: Callable[[str], bool]) -> None:
        """Stop all actors, and wait briefly for those on this host to exit.

        Args:
            away: returns whether a node is unreachable. Actors on such nodes are killed without a graceful shutdown.
        """
        with self._lock:
            if self._closed:
                return
            self._closed = True
        parties = self.processes + self.memories
        for party in parties:
            if party.host == self._host:
                _signal(party.pid, signal.SIGCONT)
        calls = [party.actor.close.remote() for party in parties if party.alive and not away(party.node)]
        with contextlib.suppress(RayActorError, RayTaskError, GetTimeoutError):
            ray.get(calls, timeout=5)
        for party in parties:
            ray.kill(party.actor)
        for segments in self._segments.values():
            for segment in segments:
                segment.close()
        deadline = time.monotonic() + 5
        for party in parties:
            while party.host == self._host and _is_running(party.pid) and time.monotonic() < deadline:
                time.sleep(0.01)


def get_setup_results(calls: list[Any]) -> list[Any]:
    """Return the results of setup calls to actors. A `RayrdmaError` from an actor is re-raised unwrapped.

    Raises:
        EnvironmentProblem: an actor did not respond within the setup timeout.
    """
    try:
        results: list[Any] = ray.get(calls, timeout=ACTOR_SETUP_TIMEOUT_S)
    except RayTaskError as error:
        if isinstance(error.cause, RayrdmaError):
            raise error.cause from None
        raise
    except GetTimeoutError as error:
        raise EnvironmentProblem(
            f"an actor did not start within {ACTOR_SETUP_TIMEOUT_S:g} s; check that the cluster has free RAM"
        ) from error
    return results


def _signal(pid: int, number: signal.Signals) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, number)


def _is_running(pid: int) -> bool:
    try:
        return "\nState:\tZ" not in Path(f"/proc/{pid}/status").read_text()
    except OSError:
        return False
