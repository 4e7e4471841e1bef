"""Create, connect, crash and stop the process and memory actors of a run, and track which of them have died."""

from __future__ import annotations

import contextlib
import os
import secrets
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import psutil
import ray
from ray.exceptions import GetTimeoutError, RayActorError, RayTaskError
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from rayrdma.actors.clocks import ClockOffset, ClockReading, clock_error_ms, measure_offset
from rayrdma.actors.devices import DEVICE_REMEDY
from rayrdma.actors.memory import ALL_INSTANCES, MemoryActor
from rayrdma.actors.participant_actor import host_identity
from rayrdma.actors.process import ProcessActor
from rayrdma.actors.route_probe import Site
from rayrdma.actors.transport_choice import SHM, VERBS
from rayrdma.actors.transport_plan import TransportPlan
from rayrdma.actors.wiring import MemoryAddress, Transports, Wiring
from rayrdma.clusters.placement import Group
from rayrdma.laboratory.faults.listing import list_parties
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.system.process.omega import pid_namespace
from rayrdma.transports.shm import Arena

ACTOR_SETUP_TIMEOUT_S = 120.0
CRASH_TIMEOUT_S = 30.0
"""How long a memory actor may take to confirm a crash, before it counts as lost."""
CHECK_TIMEOUT_S = 5.0


@dataclass(eq=False)
class Participant:
    """One Ray actor of a run, with the processes or memories that it hosts and its location.

    Attributes:
        members: the ids of the processes or memories in the actor.
        hold: a call that fails when the actor dies, and returns only to report a memory's planned crash.
        pid_namespace: the only namespace in which ``pid`` names the actor. Containers that share /dev/shm, and so have
            the same host, may still have different ones.
        node: the id of the actor's Ray node.
        site: its node's name, its host and its RDMA device.
        clock_offset_ns: what must be added to the coordinator's monotonic clock to get that of a process actor.
    """

    actor: Any
    members: Sequence[int]
    hold: Any = None
    pid: int = 0
    pid_namespace: str = ""
    node: str = ""
    site: Site = Site("", "")  # noqa: RUF009
    alive: bool = True
    clock_offset_ns: int = 0

    @property
    def id(self) -> int:
        """The actor's id among those of its kind, which is that of its first member."""
        return self.members[0]


class Participants:
    """All process and memory actors of a run.

    Args:
        wiring: the configuration of the run.
        nodes: the Ray node ids of the run's nodes.
    Attributes:
        processes, memories: the actors that host the processes, and those that host the memories.
        dead_processes, dead_memories: the ids of the processes and of the memories that have crashed.
        crashed_by_count: the memories whose actors have confirmed a crash at the planned operation.
        losses: a line for each actor that has died with members whose crash was not planned.
        device_failures: a line for each node on which an RDMA device has left operations without a response.
        activity: the current stage of the set-up, how many actors have completed it, and how many must.
    """

    def __init__(self, wiring: Wiring, nodes: Sequence[str]) -> None:
        self._wiring, self._scenario, self._nodes = wiring, wiring.scenario, nodes
        self._host, self._pid_namespace = host_identity(), pid_namespace()
        self._secrets = {process: secrets.token_hex(16) for process in range(self._scenario.n)}
        self._arenas: dict[Participant, Arena] = {}  # of the memory actors that use shm
        self._by_process: dict[int, Participant] = {}
        self._by_memory: dict[int, Participant] = {}
        self._clocks = {nodes[0]: ClockOffset()}
        self._clocks_compared_at = 0.0
        self.uses_verbs = False
        self.activity = "starting actors", 0, 1
        self._lock = threading.Lock()
        self._closed = self._is_abandoned = False
        self.processes: list[Participant] = []
        self.memories: list[Participant] = []
        self.dead_processes: set[int] = set()
        self.dead_memories: set[int] = set()
        self.crashed_by_count: set[int] = set()
        self.losses: list[str] = []
        self.device_failures: dict[str, str] = {}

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
        return self._by_process[number]

    def memory(self, number: int) -> Participant:
        """Return the actor that hosts memory ``number``."""
        return self._by_memory[number]

    def on_node(self, node: str) -> list[Participant]:
        """Return the live actors of a node, first those of processes."""
        return [party for party in (*self.processes, *self.memories) if party.alive and party.node == node]

    # Setup

    def set_up(self) -> Transports:
        """Create the process and memory actors, find out which transports work, and connect the actors.

        Raises:
            EnvironmentProblem, UsageError: the scenario cannot run on this cluster.
        """
        self._start_actors()
        self.activity = "testing transports", 0, 1
        plan = self._plan_transports()
        opened = self._open_memories(plan)
        peers = get_setup_results([party.actor.as_peer.remote() for party in self.processes])
        calls = []
        for party in self.processes:
            secrets = {id: self._secrets[id] for id in party.members}
            pids = {
                number: other.pid
                for number, other in enumerate(self.processes)
                if other.pid_namespace == party.pid_namespace
            }
            addresses = [
                MemoryAddress(memory.members, memory.actor, plan.memories[memory.id][party.site].transport, *found)
                for memory, found in opened.items()
            ]
            calls.append(party.actor.connect.remote(addresses, peers, plan.peers_over_ray(party.id), secrets, pids))
        connected = self._complete("connecting actors", calls)
        get_setup_results([party.actor.unlink.remote() for party in self.memories])
        self._compare_clocks()
        get_setup_results([party.actor.beat.remote() for party in self.processes])
        pairs = dict(sum((pairs for pairs, _ in connected), Counter()))
        return Transports(pairs, sum(count for _, count in connected), plan.messages, plan.fallbacks)

    def _compare_clocks(self) -> None:
        """Measure the clock of each node but the coordinator's, which is the first."""

        def read(party: Participant) -> ClockReading:
            reading: ClockReading = get_setup_results([party.actor.read_clocks.remote()])[0]
            return reading

        self._clocks_compared_at = time.monotonic()
        for party in self.processes if self._wiring.tcp else ():
            if party.node not in self._clocks:
                self._clocks[party.node] = measure_offset(partial(read, party))
            party.clock_offset_ns = self._clocks[party.node].offset_ns

    @property
    def clock_error_ms(self) -> float:
        """By how much the clocks of two processes can differ now."""
        return clock_error_ms(self._clocks.values(), time.monotonic() - self._clocks_compared_at)

    def _complete(self, stage: str, calls: list[Any]) -> list[Any]:
        """Return the results of one stage of the set-up, and show its progress in `activity`."""

        def show(done: int) -> None:
            self.activity = stage, done, len(calls)

        return get_setup_results(calls, show)

    def _start_actors(self) -> None:
        known = {node["NodeID"]: int(node["Resources"].get("CPU", 0)) for node in ray.nodes()}
        placement = self._scenario.placement(len(self._nodes))
        processes, memories = placement.actors(
            [known[node] for node in self._nodes],
            faulty_processes={getattr(fault, "process", None) for fault in self._scenario.faults},
            faulty_memories={getattr(fault, "memory", None) for fault in self._scenario.faults},
        )
        self.processes = self._create_actors(ProcessActor, processes)
        self.memories = self._create_actors(MemoryActor, memories)
        self._by_process = {member: party for party in self.processes for member in party.members}
        self._by_memory = {member: party for party in self.memories for member in party.members}
        parties = self.processes + self.memories
        calls = [party.actor.whereabouts.remote(self._nodes) for party in parties]
        locations = self._complete("starting actors", calls)
        for party, location in zip(parties, locations, strict=True):
            vars(party).update(location, hold=party.actor.hold.remote())

    def _create_actors(self, actor: Any, groups: Sequence[Group]) -> list[Participant]:
        parties = []
        for members, machine in groups:
            on_node = NodeAffinitySchedulingStrategy(self._nodes[machine], soft=False)
            parties.append(
                Participant(actor.options(scheduling_strategy=on_node).remote(self._wiring, members), members)
            )
        return parties

    def _plan_transports(self) -> TransportPlan:
        processes = [(party.members, party.actor, party.site) for party in self.processes]
        memories = [(party.members, party.actor, party.site) for party in self.memories]
        return TransportPlan(self._scenario, processes, memories, self._host, self._wiring.tcp, get_setup_results)

    def _open_memories(self, plan: TransportPlan) -> dict[Participant, tuple[str, dict[int, str]]]:
        """Open the memories of each actor, and return the ``server`` and the ``agents`` of its `MemoryAddress`."""
        used = {party: {each.transport for each in plan.memories[party.id].values()} for party in self.memories}
        self.uses_verbs = any(VERBS in transports for transports in used.values())
        host_of = {process: party.id for process, party in self._by_process.items()}
        calls = [party.actor.open.remote(transports, self._secrets, host_of) for party, transports in used.items()]
        opened = self._complete("preparing memory actors", calls)
        shared = [party for party, transports in used.items() if SHM in transports]
        self._arenas = {party: Arena.attach(self._wiring.arena_path(party.members)) for party in shared}
        return dict(zip(used, opened, strict=True))

    # Crashes and shutdown

    def crash_memories(self, party: Participant, numbers: Collection[int]) -> list[int]:
        """Crash some memories of an actor, and return those that this has stopped. They never respond again."""
        numbers = [number for number in numbers if number not in self.dead_memories]
        # On another node, `ray.kill` returns long before the actor has died. The actor therefore stops them first.
        if numbers and party not in self._arenas:
            try:
                ray.get(party.actor.crash.remote(numbers), timeout=CRASH_TIMEOUT_S)
            except (RayActorError, GetTimeoutError):
                self.mark_lost(party)
                return []
        self._record_crashes(party, numbers)
        return [*numbers]

    def _record_crashes(self, party: Participant, numbers: Collection[int]) -> None:
        with self._lock:
            if not self._closed:
                self._mark_crashed(party, numbers)
                self.kill_if_unneeded(party)

    def _mark_crashed(self, party: Participant, numbers: Collection[int]) -> None:
        """Record crashes of memories. Also mark their shm segments, which would stay usable without the actor."""
        for number in numbers:
            if party in self._arenas:
                self._arenas[party].segment(number).crash(ALL_INSTANCES)
            self.dead_memories.add(number)

    def kill_if_unneeded(self, party: Participant) -> bool:
        """Kill an actor if all its members have crashed and it holds no trace. Return whether it is dead."""
        if party.alive and next(self._survivors(party), None) is None and not self._wiring.is_traced:
            self.kill(party)
        return not party.alive

    def _survivors(self, party: Participant) -> Iterator[int]:
        dead = self.dead_memories if party in self.memories else self.dead_processes
        return (member for member in party.members if member not in dead)

    def kill(self, party: Participant) -> None:
        """Kill an actor with SIGKILL, or through Ray if it is in another PID namespace."""
        was_alive, party.alive = party.alive, False
        if was_alive and self._can_signal(party):
            _signal(party.pid, signal.SIGKILL)
        ray.kill(party.actor)

    def _can_signal(self, party: Participant) -> bool:
        return party.pid_namespace == self._pid_namespace

    def abandon(self) -> None:
        """Kill all actors in the middle of a round. That is no loss, because the caller explains it."""
        with self._lock:
            self._is_abandoned = True
            for party in self.processes + self.memories:
                self.kill(party)

    def mark_lost(self, party: Participant) -> None:
        """Record the loss of an unresponsive actor's members, and kill it so that they cannot act later."""
        with self._lock:
            if self._closed or self._is_abandoned:
                return
            self.kill(party)
            if not (lost := [*self._survivors(party)]):  # all had crashed as planned, or the loss is known
                return
            # Record the loss first. A round may end as soon as it learns of the deaths.
            names = [f"{'m' if party in self.memories else 'p'}{member}" for member in lost]
            self.losses.append(f"{party.site.node} has lost {list_parties(names)}")
            if party in self.memories:
                self._mark_crashed(party, lost)
            else:
                self.dead_processes.update(lost)

    def watch(self) -> None:
        """Record each actor's death, whatever caused it. Return when all actors are dead or `close` is called."""
        holds = {party.hold: party for party in self.processes + self.memories}
        while holds and not self._closed:
            for hold in ray.wait([*holds], num_returns=1, timeout=1)[0]:
                party = holds.pop(hold)
                with contextlib.suppress(RayTaskError):
                    self._take_counted_crashes(party, hold)
                    if party.alive and not self._closed:
                        holds[party.actor.hold.remote()] = party

    def check_memories(self, away: Callable[[str], bool]) -> None:
        """Ask every memory actor for its crashes, because `watch` learns of crashes and deaths only after a while."""
        parties = [party for party in self.memories if party.alive and not away(party.node)]
        calls = {party.actor.crashed_by_count.remote(): party for party in parties}
        for call in ray.wait([*calls], num_returns=len(calls), timeout=CHECK_TIMEOUT_S)[0]:
            self._take_counted_crashes(calls[call], call)

    def check_devices(self, away: Callable[[str], bool]) -> None:
        """Record the failures of RDMA devices, which a protocol cannot tell from crashes of memories."""
        parties = [party for party in self.processes + self.memories if party.alive and not away(party.node)]
        calls = {party.actor.device_failures.remote(): party for party in parties}
        for call in ray.wait([*calls], num_returns=len(calls), timeout=CHECK_TIMEOUT_S)[0]:
            node = calls[call].site.node
            with contextlib.suppress(RayActorError):  # `watch` records that
                for memory, why in ray.get(call).items():
                    if memory not in self.dead_memories:
                        line = f"RDMA from {node} to m{memory} failed ({why}); {DEVICE_REMEDY}"
                        self.device_failures.setdefault(node, line)

    def _take_counted_crashes(self, party: Participant, call: Any) -> None:
        try:
            numbers = ray.get(call)
        except RayActorError:
            return self.mark_lost(party)
        self.crashed_by_count |= numbers
        self._record_crashes(party, numbers)

    def close(self, away: Callable[[str], bool]) -> None:
        """Stop all actors, and wait briefly for those in this PID namespace to exit.

        Args:
            away: returns whether a node is unreachable. Actors on such nodes are killed without a graceful shutdown.
        """
        with self._lock:
            if self._closed:
                return
            self._closed = True
        parties = self.processes + self.memories
        for party in parties:
            if party.alive and self._can_signal(party):
                _signal(party.pid, signal.SIGCONT)
        calls = [party.actor.close.remote() for party in parties if party.alive and not away(party.node)]
        ray.wait(calls, num_returns=len(calls), timeout=5)  # `get` would return as soon as one actor is found dead
        for call in calls:
            with contextlib.suppress(RayActorError, RayTaskError, GetTimeoutError):
                ray.get(call, timeout=0)  # Ray logs an error that nobody has fetched
        for party in parties:
            ray.kill(party.actor)
        self._arenas.clear()
        deadline = time.monotonic() + 5
        for party in parties:
            while self._can_signal(party) and _is_running(party.pid) and time.monotonic() < deadline:
                time.sleep(0.01)


def get_setup_results(calls: list[Any], on_progress: Callable[[int], object] = int) -> list[Any]:
    """Return the results of set-up calls to actors, and raise the first error as soon as it occurs.

    Args:
        on_progress: called with the number of calls that have returned.
    Raises:
        EnvironmentProblem: no further actor responded within the set-up timeout.
    """
    waiting = calls
    while waiting:
        on_progress(len(calls) - len(waiting))
        done, waiting = ray.wait(waiting, timeout=ACTOR_SETUP_TIMEOUT_S)
        if not done:
            raise EnvironmentProblem(
                f"an actor did not start within {ACTOR_SETUP_TIMEOUT_S:g} s; check that the cluster has free RAM"
            )
        ray.get(done)
    results: list[Any] = ray.get(calls)
    return results


def _signal(pid: int, number: signal.Signals) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, number)


def _is_running(pid: int) -> bool:
    try:
        return bool(psutil.Process(pid).status() != psutil.STATUS_ZOMBIE)
    except psutil.Error:
        return False
