"""The coordinator actor, which runs the rounds of an experiment on its process and memory actors.

Each round runs one numbered *instance* (execution) of the protocol.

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
from ray.exceptions import GetTimeoutError, RayActorError, RayTaskError

from rayrdma.actors.footprint import RamWatch
from rayrdma.actors.injector import FaultInjector
from rayrdma.actors.node_monitor import NodeMonitor
from rayrdma.actors.observing import NOT_TRACED, RoundRecord
from rayrdma.actors.participant_actor import collect_garbage_rarely
from rayrdma.actors.participants import Participant, Participants, get_setup_results
from rayrdma.actors.round_monitor import (
    REPORT_GRACE_S,
    REPORT_S_PER_PROCESS,
    STATUS_INTERVAL_S,
    RoundMonitor,
)
from rayrdma.actors.tracing.event_log import keeps_log
from rayrdma.actors.wiring import ActorTrace, Transports, Wiring, has_common_start
from rayrdma.laboratory.faults.network import Network
from rayrdma.laboratory.faults.plan import After, Crash, Fault
from rayrdma.model.shared_files import shared_file
from rayrdma.model.shared_state import SharesState
from rayrdma.system.process.sweeper import claim
from rayrdma.system.ray_support.cluster import Reaper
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
        collect_garbage_rarely(self._scenario.n)
        self._byzantine = {*self._scenario.byzantine()}
        self._has_common_start = has_common_start(self._scenario)
        self._network = Network(self._scenario.faults)
        self._participants = Participants(replace(wiring, folder=directory), nodes)
        self._node_monitor = NodeMonitor(nodes)
        self._ram_watch = RamWatch(self._participants, nodes)
        self._injector: FaultInjector | None = None
        self._round: RoundMonitor | None = None
        self._nodes = nodes
        self._stalls: dict[str, None] = {}  # a line for each link that has stalled in any round

    def set_up(self) -> Transports:
        """Create the process and memory actors, connect them, and start heartbeats and failure monitoring.

        Raises:
            EnvironmentProblem, UsageError: the scenario cannot run on this cluster.
        """
        connected = self._participants.set_up()
        self._injector = FaultInjector(self._participants, self._scenario.faults)
        threading.Thread(target=self._participants.watch, name="watch", daemon=True).start()
        self._node_monitor.watch()
        self._ram_watch.start()
        return connected

    def run_round(self, instance: int) -> RoundRecord:
        """Run one instance on every live process, and return what its actors have recorded.

        The faults that are planned for time 0 are in effect before any process of the first round takes a step.
        """
        assert self._injector is not None
        timetable = self._injector.timetable
        self._reset_memories(instance)
        # Over verbs, each round reconnects the queue pairs, and no time of the round must include that.
        if self._has_common_start or self._participants.uses_verbs:
            self._prepare_processes(instance)
        began_s = max(0.0, timetable.elapsed_s)
        timetable.begin()
        parties = [party for party in (*self._participants.processes, *self._participants.memories) if party.alive]
        is_unreachable = self._node_monitor.is_unreachable
        monitor = RoundMonitor(self._scenario, instance, self._participants, self._network, timetable, is_unreachable)
        self._round = monitor
        try:
            reports = monitor.run()
        except RayTaskError:
            # Under ``ulimit``, an allocation can fail between two measurements, which is no fault of the protocol.
            if not self._ram_watch.has_ended_run():
                raise
            reports = []
        # The guard of an actor sees only the processes of that actor.
        if name := shared_file([use for report in monitor.reported.values() for use in report.file_uses]):
            raise SharesState.of(self._scenario.protocol, name)
        self._injector.review([*monitor.reported.values()])
        if self._ram_watch.shortage:
            self._injector.give_up_on_reports()
        self._stalls |= dict.fromkeys(monitor.stalls.losses())
        # The run may end here. Otherwise the next round's reset finds a dead actor, and this call would only slow it.
        is_complete = all(report.has_finished or report.stopped for report in reports)
        if instance == self._scenario.rounds or not is_complete:
            self._participants.check_memories(is_unreachable)
            if self._participants.uses_verbs:
                self._participants.check_devices(is_unreachable)
        traces, why_no_trace = self._collect_traces(parties)
        if sum(each.events for each in traces) > self._wiring.trace_limit:
            traces, why_no_trace = (
                [],
                f"the trace has more than {self._wiring.trace_limit:,} events; raise --max-events",
            )
            if not keeps_log(self._scenario.protocol):  # each actor may have that many, which the driver cannot hold
                reports = [replace(report, events=None) for report in reports]
        return RoundRecord(
            reports,
            effects=[each.effects for each in traces],
            dead_memories=self._dead_memories(began_s),
            why_no_trace=why_no_trace,
            was_over=monitor.was_over,
            lasted_s=monitor.lasted_s,
            came_to_rest=monitor.rest.is_at_rest,
            uncounted=len(monitor.uncounted),
            losses=self._losses(),
            shortage=self._ram_watch.shortage,
            files={name: digest for each in monitor.reported.values() for name, digest in each.files.items()},
            samples=[each.samples for each in monitor.reported.values()],
            clock_error=self._participants.clock_error_ms,
            notes=[note for each in monitor.reported.values() for note in each.notes],
            has_run_its_duration=any(each.has_run_its_duration for each in monitor.reported.values()),
        )

    def _losses(self) -> list[str]:
        away = self._node_monitor.were_unreachable
        nodes = [f"node{number} was unreachable" for number, node in enumerate(self._nodes) if node in away]
        return [*nodes, *self._participants.losses, *self._participants.device_failures.values(), *self._stalls]

    def _collect_traces(self, parties: Sequence[Participant]) -> tuple[list[ActorTrace], str]:
        """Return the traces of the actors that began the round, or else the reason why the round has no trace."""
        assert self._round is not None
        if not self._wiring.is_traced:
            return [], NOT_TRACED
        if self._participants.uses_verbs:
            return [], "over verbs, the order of the operations on a memory is unknown; use another --transport"
        lost = "an actor was lost or did not answer, and its events are missing"
        silent = ({*self._participants.processes} - self._round.reported.keys()) | self._round.interrupted
        if any(party in silent or self._node_monitor.is_unreachable(party.node) for party in parties):
            return [], lost
        try:
            calls = [party.actor.traced.remote() for party in parties]
            traces = ray.get(calls, timeout=self._scenario.timeout + REPORT_GRACE_S)
        except (RayActorError, GetTimeoutError):
            return [], lost
        self._participants.dead_memories.update(memory for each in traces for memory in each.crashed_memories)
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
        faulty = self._participants.dead_processes | self._byzantine
        return "running the surviving processes", len(self._round.finished - faulty), self._scenario.n - len(faulty)

    def _reset_memories(self, instance: int) -> None:
        """Reset every live memory for a new instance. Treat a memory that does not respond in time as crashed.

        A memory on an unreachable node is neither awaited nor marked as crashed. It takes part again once its node is
        back and has received the reset.
        """
        calls = {party.actor.reset.remote(instance): party for party in self._participants.memories if party.alive}
        for party in self._await_calls(calls, self._scenario.timeout + REPORT_GRACE_S):
            self._participants.mark_lost(party)

    def _prepare_processes(self, instance: int) -> None:
        """Let every host create its processes. The round itself deals with a host that is late."""
        parties = [party for party in self._participants.processes if party.alive]
        calls = {party.actor.prepare_round.remote(instance): party for party in parties}
        self._await_calls(calls, self._scenario.timeout + REPORT_S_PER_PROCESS * self._scenario.n)

    def _await_calls(self, calls: dict[Any, Participant], timeout: float) -> list[Participant]:
        """Wait for the calls to actors on reachable nodes, and return the actors that have not responded in time."""
        deadline = time.monotonic() + timeout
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
                break
        return [*calls.values()]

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
        """Return the planned faults that have not struck yet."""
        assert self._injector is not None
        return self._injector.never_struck()

    def close(self) -> None:
        """Stop all actors of the run and remove its files."""
        if self._injector is not None:
            self._injector.timetable.close()
        self._node_monitor.close()
        self._ram_watch.close()
        self._participants.close(self._node_monitor.is_unreachable)
        self._reaper.close()
        os.close(self._claim)


CoordinatorActor: Any = ray.remote(num_cpus=0, max_restarts=0, max_task_retries=0, max_concurrency=4)(CoordinatorHost)
"""The Ray actor class for `CoordinatorHost`."""
