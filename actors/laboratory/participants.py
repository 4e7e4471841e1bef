"""The actors of a run: made on their machines, connected with each other, and ended; and who of them has died."""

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

from rayrdma.actors.laboratory.memory import FOREVER, MemoryActor
from rayrdma.actors.laboratory.memory_backends import carrier_of
from rayrdma.actors.laboratory.participant_actor import host_identity
from rayrdma.actors.laboratory.process import ProcessActor
from rayrdma.actors.laboratory.wiring import MemoryAddress, Wiring
from rayrdma.faults.plan import After, Crash
from rayrdma.model.errors import EnvironmentProblem, RayrdmaError
from rayrdma.transports.frames import frame_bytes
from rayrdma.transports.ray_channel import channel_bytes
from rayrdma.transports.shm import Segment

SETUP_SECONDS = 120.0


@dataclass
class Party:
    """An actor, the processes or memories in it, and where it runs."""

    actor: Any
    members: Sequence[int]
    hold: Any = None
    pid: int = 0
    node: str = ""
    host: str = ""
    no_device: str = ""
    alive: bool = True


class Parties:
    """All actors of a run but the coordinator's.

    Args:
        wiring: of the run.
        nodes: Ray's names of the machines.
    Attributes:
        processes, memories: their actors.
        dead_processes, dead_memories: their numbers.
    """

    def __init__(self, wiring: Wiring, nodes: Sequence[str]) -> None:
        self._wiring, self._scenario, self._nodes = wiring, wiring.scenario, nodes
        self._placement = self._scenario.placement(len(nodes))
        self._host = host_identity()
        self._secrets = {process: secrets.token_hex(16) for process in range(self._scenario.n)}
        self._segments: dict[int, list[Segment]] = {}
        self._lock = threading.Lock()
        self._closed = False
        self.processes: list[Party] = []
        self.memories: list[Party] = []
        self.dead_processes: set[int] = set()
        self.dead_memories: set[int] = set()

    def pids(self) -> dict[str, int]:
        """The operating system's process of every live party on this host: "p0" -> pid."""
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

    def process(self, number: int) -> Party:
        """The actor that has it."""
        return next(party for party in self.processes if number in party.members)

    def memory(self, number: int) -> Party:
        """The actor that has it."""
        return next(party for party in self.memories if number in party.members)

    # Making them

    def set_up(self) -> tuple[dict[str, int], int]:
        """Make all parties and connect them.

        Returns:
            How many (process, memory) pairs use which transport, and how many queue pairs that takes.
        Raises:
            EnvironmentProblem, UsageError: it can not be done here.
        """
        self.processes = self._make(ProcessActor, self._placement.processes)
        self.memories = self._make(MemoryActor, self._placement.memories)
        for party in self.processes + self.memories:
            (found,) = ask([party.actor.whereabouts.remote()])
            vars(party).update(found, hold=party.actor.hold.remote())
        addresses = self._open_memories()
        listens = ask([party.actor.listens.remote() for party in self.processes])
        inboxes, pulses, keys = (
            {process: what for each in listens for process, what in each[kind].items()}
            for kind in ("inboxes", "pulses", "keys")
        )
        pids = {member: (party.host, party.pid) for party in self.processes for member in party.members}
        connected = ask(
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
        ask([party.actor.unlink.remote() for party in self.memories])
        chosen = [pair for each in connected for pair in each]
        return dict(Counter(transport for transport, _ in chosen)), sum(queue_pairs for _, queue_pairs in chosen)

    def _make(self, actor: Any, actors: Sequence[Sequence[int]]) -> list[Party]:
        made = []
        for number, members in enumerate(actors):
            node = self._nodes[self._placement.machine(number)]
            there = actor.options(scheduling_strategy=NodeAffinitySchedulingStrategy(node, soft=False))
            made.append(Party(there.remote(self._wiring, list(members)), members))
        return made

    def _open_memories(self) -> list[MemoryAddress]:
        """Make all memories, each behind what suits it."""
        carriers = [self._carrier(party) for party in self.memories]
        self._check_room(carriers)
        opened = ask(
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

    def _carrier(self, party: Party) -> str:
        counts = any(
            isinstance(fault, Crash) and fault.memory in party.members and isinstance(fault.at, After)
            for fault in self._scenario.faults
        )
        return carrier_of(self._scenario.transport, party, self.processes, self._host, counts)

    def _check_room(self, carriers: list[str]) -> None:
        """Ray itself would first allocate each channel's size in private memory, and then wait for room."""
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
        room = int(ray.cluster_resources().get("object_store_memory", 0))
        if needed > room:
            raise EnvironmentProblem(
                f"the channels to {memories} memories need {needed} bytes of Ray's object store, which has {room}; "
                "lower register_bytes, use --transport shm, or a Ray with more (ray start --object-store-memory=...)"
            )

    # Their ends

    def crash_process(self, number: int) -> None:
        """Kill it; where others share its actor, only it takes no step any more."""
        party = self.process(number)
        self.dead_processes.add(number)
        if len(party.members) == 1:
            self._kill(party)
        elif party.alive:
            ray.get(party.actor.stop.remote(number))

    def crash_memory(self, number: int) -> None:
        """It never answers again."""
        party = self.memory(number)
        self._mark_crashed(number)
        if len(party.members) == 1:
            self._kill(party)
        elif number not in self._segments and party.alive:
            ray.get(party.actor.crash.remote(number))

    def _mark_crashed(self, number: int) -> None:
        """A memory's segments can outlive its actor; a memory that has crashed never answers."""
        self.dead_memories.add(number)
        for segment in self._segments.get(number, ()):
            segment.crash(FOREVER)

    def _kill(self, party: Party) -> None:
        self.signal(party, signal.SIGKILL)
        party.alive = False
        ray.kill(party.actor)

    def signal(self, party: Party, number: signal.Signals) -> None:
        """Send it one of the operating system's signals, wherever it is."""
        if not party.alive:
            return
        if party.host == self._host:
            _signal(party.pid, number)
        elif number != signal.SIGKILL:  # that is what Ray sends
            there = NodeAffinitySchedulingStrategy(party.node, soft=False)
            ray.get(ray.remote(num_cpus=0)(_signal).options(scheduling_strategy=there).remote(party.pid, number))

    def lost(self, party: Party) -> None:
        """An actor does not answer any more. If it is not dead, it is from now on: unknown becomes a crash."""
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
        """Notice the death of actors, whoever killed them, until all are dead or closed."""
        holds = {party.hold: party for party in self.processes + self.memories}
        waiting = list(holds)
        while waiting and not self._closed:
            done, waiting = ray.wait(waiting, num_returns=1, timeout=1)
            for hold in done:
                with contextlib.suppress(RayTaskError):
                    try:
                        ray.get(hold)
                    except RayActorError:
                        self.lost(holds[hold])

    def close(self, away: Callable[[str], bool]) -> None:
        """End all of them; who is on a machine that is ``away`` can not be told."""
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
            while party.host == self._host and _runs(party.pid) and time.monotonic() < deadline:
                time.sleep(0.01)


def ask(calls: list[Any]) -> list[Any]:
    """The answers of actors that are being set up.

    Raises:
        EnvironmentProblem: one does not answer.
    """
    try:
        answers: list[Any] = ray.get(calls, timeout=SETUP_SECONDS)
    except RayTaskError as error:
        if isinstance(error.cause, RayrdmaError):
            raise error.cause from None
        raise
    except GetTimeoutError as error:
        raise EnvironmentProblem(
            f"an actor did not start within {SETUP_SECONDS:g} s; does the cluster have memory left?"
        ) from error
    return answers


def _signal(pid: int, number: signal.Signals) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, number)


def _runs(pid: int) -> bool:
    try:
        return "\nState:\tZ" not in Path(f"/proc/{pid}/status").read_text()
    except OSError:
        return False
