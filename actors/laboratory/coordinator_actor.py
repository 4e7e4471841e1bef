"""The coordinator actor, which runs the rounds of an experiment on its process and memory actors.

Each round runs one numbered *instance* (execution) of the protocol. A process has *settled* in a round once it has
decided or has no work left.

The driver owns the coordinator, and the coordinator owns the other actors. Ray kills an actor when its owner dies, so
no actor outlives the driver. A reaper process removes the run's private directory when the coordinator exits, and
shared-memory segments are unlinked as soon as every process has mapped them, so even ``kill -9`` leaves no files.
"""

from __future__ import annotations

import os
import tempfile
import threading
import time
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import ray
from ray.exceptions import GetTimeoutError, RayActorError

from rayrdma.actors.laboratory.injector import FaultInjector
from rayrdma.actors.laboratory.node_monitor import NodeMonitor
from rayrdma.actors.laboratory.observing import NOT_TRACED, RoundRecord
from rayrdma.actors.laboratory.participants import Participant, Participants, get_setup_results
from rayrdma.actors.laboratory.round_monitor import REPORT_GRACE_S, STATUS_INTERVAL_S, RoundMonitor
from rayrdma.actors.laboratory.wiring import MAY_NEED_TIME, ActorTrace, Wiring
from rayrdma.actors.process.sweeper import claim
from rayrdma.actors.ray_support.cluster import Reaper
from rayrdma.laboratory.faults.listing import list_parties
from rayrdma.laboratory.faults.network import Network
from rayrdma.laboratory.faults.plan import After, Crash, Fault, Restart
from rayrdma.transports import SHARED_MEMORY


class CoordinatorHost:
    """The coordinator of one run. `CoordinatorActor` wraps this class as a Ray actor.

    Args:
        wiring: the configuration of the run.
        nodes: the Ray node ids of the run's nodes, starting with the coordinator's own node.
    """

    def __init__(self, wiring: Wiring, nodes: Sequence[str]) -> None:
        parent = SHARED_MEMORY if SHARED_MEMORY.is_dir() else Path(tempfile.gettempdir())
        directory = tempfile.mkdtemp(prefix="rayrdma-", dir=parent)
        self._reaper, self._claim = Reaper(directory), claim(Path(directory), os.getpid())
        self._wiring = wiring
        self._scenario = wiring.scenario
        self._network = Network(self._scenario.faults)
        self._restarts = [fault for fault in self._scenario.faults if isinstance(fault, Restart)]
        self._participants = Participants(replace(wiring, folder=directory), nodes)
        self._node_monitor = NodeMonitor(nodes)
        self._injector: FaultInjector | None = None
        self._round: RoundMonitor | None = None
        self._nodes = nodes
        self._lasted_s = -1.0  # from the start of the first round to the end of the last
        self._restarted: set[Restart] = set()

    def set_up(self) -> tuple[dict[str, int], int]:
        """Create the process and memory actors, connect them, and start heartbeats and failure monitoring.

        Returns:
            The number of (process, memory) pairs that use each transport, and the total number of RDMA queue pairs.
        Raises:
            EnvironmentProblem, UsageError: the scenario cannot run on this cluster.
        """
        connected = self._participants.set_up()
        self._injector = FaultInjector(self._participants, self._scenario.faults)
        threading.Thread(target=self._participants.watch, name="watch", daemon=True).start()
        self._node_monitor.watch()
        return connected

    def run_round(self, instance: int) -> RoundRecord:
        """Run one instance on every live process, and return what its actors have recorded.

        A process that has not reported by the timeout (for example after SIGSTOP) counts as undecided. Once all other
        processes are done, the coordinator does not wait for processes that are unreachable.
        """
        assert self._injector is not None
        timetable = self._injector.timetable
        self._reset_memories(instance)
        began_s = max(0.0, timetable.elapsed_s)
        timetable.begin()
        parties = [party for party in (*self._participants.processes, *self._participants.memories) if party.alive]
        self._round = RoundMonitor(
            self._scenario,
            instance,
            self._participants,
            self._network,
            lambda: timetable.elapsed_s,
            self._node_monitor.is_unreachable,
        )
        reports = self._round.run()
        self._lasted_s = timetable.elapsed_s
        self._restarted |= self._round.restarted
        traces, why_no_trace = self._collect_traces(parties)
        effects = [each.effects for each in traces]
        dead_memories = self._dead_memories(began_s)
        uncounted = len(self._round.uncounted)
        return RoundRecord(reports, effects, dead_memories, why_no_trace, self._round.came_to_rest, uncounted)

    def _collect_traces(self, parties: Sequence[Participant]) -> tuple[list[ActorTrace], str]:
        """Return the traces of the actors that began the round, or else the reason why the round has no trace."""
        assert self._round is not None
        if not self._wiring.is_traced:
            return [], NOT_TRACED
        if self._participants.uses_verbs:
            return [], "over verbs, the order of the operations on a memory is unknown; use another --transport"
        lost = "an actor was lost or did not answer, and its events are missing"
        silent = {*self._participants.processes} - {*self._round.reporters}
        if any(party in silent or self._node_monitor.is_unreachable(party.node) for party in parties):
            return [], lost
        try:
            calls = [party.actor.traced.remote() for party in parties]
            traces = ray.get(calls, timeout=self._scenario.timeout + REPORT_GRACE_S)
        except (RayActorError, GetTimeoutError):
            return [], lost
        self._participants.dead_memories.update(memory for each in traces for memory in each.crashed_memories)
        if sum(each.events for each in traces) > self._wiring.trace_limit:
            return [], f"the trace has more than {self._wiring.trace_limit:,} events; raise --max-events"
        return traces, ""

    def _dead_memories(self, began_s: float) -> dict[int, float]:
        """Return each crashed memory, with the planned time of its crash within the round, or else 0."""
        dead = dict.fromkeys(self._participants.dead_memories.copy(), 0.0)
        for fault in self._scenario.faults if dead else ():
            if isinstance(fault, Crash) and fault.memory in dead and not isinstance(fault.at, After):
                dead[fault.memory] = max(0.0, fault.at - began_s)
        return dead

    def activity(self) -> tuple[str, int, int]:
        """Return what the run is doing, how many parts of that are done, and how many there are."""
        if self._round is None:
            return self._participants.activity
        alive = set(range(self._scenario.n)) - self._participants.dead_processes - self._scenario.byzantine().keys()
        return "running the surviving processes", len(self._round.settled & alive), len(alive)

    def circumstances(self) -> list[str]:
        """Return what, apart from the protocol, may have kept the last round from deciding."""
        found = [text for number, node in enumerate(self._nodes) if (text := self._describe_losses(number, node))]
        if self._round is not None and self._round.had_slow_actor:
            found.append(f"an actor was too slow or paused, so {MAY_NEED_TIME}")
        elif self._round is not None and self._round.was_busy_at_timeout:
            found.append(f"messages were still arriving at the timeout, so {MAY_NEED_TIME}")
        return found

    def _describe_losses(self, number: int, node: str) -> str:
        """Name the members of a node's lost actors, unless the node has only had planned crashes of some of them."""
        is_away = self._node_monitor.is_unreachable(node)
        is_lost = {
            f"{letter}{member}": is_away or not party.alive
            for letter, parties in (("p", self._participants.processes), ("m", self._participants.memories))
            for party in parties
            if party.node == node
            for member in party.members
        }
        lost = [name for name in is_lost if is_lost[name]]
        planned = {fault.party for fault in self._scenario.faults if isinstance(fault, Crash)}
        if not lost or (planned.issuperset(lost) and len(lost) < len(is_lost)):
            return ""
        return f"node{number} has lost {list_parties(lost)}"

    def _reset_memories(self, instance: int) -> None:
        """Reset every live memory for a new instance. Treat a memory that does not respond in time as crashed.

        A memory on an unreachable node is neither awaited nor marked as crashed. It takes part again once its node is
        back and has received the reset.
        """
        calls = {party.actor.reset.remote(instance): party for party in self._participants.memories if party.alive}
        deadline = time.monotonic() + self._scenario.timeout + REPORT_GRACE_S
        while calls := {
            call: party for call, party in calls.items() if not self._node_monitor.is_unreachable(party.node)
        }:
            done, _ = ray.wait(list(calls), num_returns=len(calls), timeout=STATUS_INTERVAL_S)
            for call in done:
                party = calls.pop(call)
                try:
                    ray.get(call)
                except RayActorError:
                    self._participants.mark_lost(party)
            if time.monotonic() > deadline:
                for party in calls.values():
                    self._participants.mark_lost(party)
                return

    def pids(self) -> dict[str, int]:
        """Return the PID of every live process and memory, keyed by names such as "p0" and "m0"."""
        return self._participants.pids()

    def crash_after(self, process: int, after: After) -> None:
        """Make a process crash after the number of further operations that ``after`` gives."""
        get_setup_results([self._participants.process(process).actor.crash_after.remote(process, after)])

    def dead(self) -> tuple[list[int], list[int]]:
        """Return the ids of the processes and the ids of the memories that have crashed so far."""
        return sorted(self._participants.dead_processes), sorted(self._participants.dead_memories)

    def never_struck(self) -> list[Fault]:
        """Return the planned faults that have not occurred yet."""
        assert self._injector is not None
        restarts = [fault for fault in self._restarts if fault not in self._restarted]
        cuts = [cut for cut in self._network.partitions if cut.at > self._lasted_s]
        return [*self._injector.never_struck(self._lasted_s), *restarts, *cuts]

    def close(self) -> None:
        """Stop all actors of the run and remove its files."""
        if self._injector is not None:
            self._injector.timetable.close()
        self._node_monitor.close()
        self._participants.close(self._node_monitor.is_unreachable)
        self._reaper.close()
        os.close(self._claim)


CoordinatorActor: Any = ray.remote(num_cpus=0, max_restarts=0, max_task_retries=0, max_concurrency=4)(CoordinatorHost)
"""The Ray actor class for `CoordinatorHost`."""
