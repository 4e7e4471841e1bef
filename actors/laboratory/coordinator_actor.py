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
from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import ray
from ray.exceptions import RayActorError

from rayrdma.actors.laboratory.injector import FaultInjector
from rayrdma.actors.laboratory.node_monitor import NodeMonitor
from rayrdma.actors.laboratory.participants import Participant, Participants, get_setup_results
from rayrdma.actors.laboratory.wiring import InstanceReport, Wiring
from rayrdma.actors.process.sweeper import claim
from rayrdma.actors.ray_support.cluster import Reaper
from rayrdma.laboratory.faults.network import Network
from rayrdma.laboratory.faults.plan import After, Fault, Restart
from rayrdma.transports import SHARED_MEMORY

REPORT_GRACE_S = 5.0
"""The extra time, after a round's timeout, that the coordinator waits for an actor's report."""
REACHABILITY_POLL_S = 0.2
"""Seconds between checks of whether the actors that have not reported yet are still reachable."""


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
        self._scenario = wiring.scenario
        self._network = Network(self._scenario.faults)
        self._restarts = [fault for fault in self._scenario.faults if isinstance(fault, Restart)]
        self._participants = Participants(replace(wiring, folder=directory), nodes)
        self._node_monitor = NodeMonitor(nodes)
        self._injector: FaultInjector | None = None
        self._started_at = 0.0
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
        get_setup_results([party.actor.beat.remote() for party in self._participants.processes])
        threading.Thread(target=self._participants.watch, name="watch", daemon=True).start()
        self._node_monitor.watch()
        return connected

    def run_round(self, instance: int) -> list[InstanceReport]:
        """Run one instance on every live process and return the reports of the processes that did not crash.

        A process that has not reported by the timeout (for example after SIGSTOP) counts as undecided. Once all other
        processes are done, the coordinator does not wait for processes that are unreachable.
        """
        if not self._started_at:
            assert self._injector is not None
            self._started_at = time.monotonic()
            self._injector.begin()
        self._reset_memories(instance)
        began = time.perf_counter_ns()  # read once, so that all traces have the same time origin
        reports: list[InstanceReport] = []
        calls = {}
        # Start p0 last: it is the initial leader, and the start-up of the others would slow it down.
        for party in reversed(self._participants.processes):
            if party.alive and self._node_monitor.is_unreachable(party.node):
                reports += _unreachable_reports(party)
            elif party.alive:
                calls[party.actor.run_round.remote(instance, self._scenario.timeout, began)] = party
        deadline = time.monotonic() + self._scenario.timeout + REPORT_GRACE_S
        runs_after_deciding = self._scenario.protocol.goes_on
        if runs_after_deciding:
            self._await_settled(instance, list(calls.values()), deadline)
        cut_off: set[int] = set()
        while calls:
            cut_off |= self._partitioned_processes(calls.values(), reports)
            not_awaited = cut_off | self._restarted_processes()
            if runs_after_deciding or all(
                self._all_byzantine(party) or not_awaited.issuperset(party.members) for party in calls.values()
            ):
                # The round does not need a decision from the remaining processes, and they might run forever.
                for party in calls.values():
                    party.actor.end_round.remote(instance)
            done, _ = ray.wait(list(calls), num_returns=1, timeout=self._wait_timeout(deadline))
            for call in done:
                party = calls.pop(call)
                try:
                    reports += ray.get(call)
                except RayActorError:
                    self._participants.mark_lost(party)
            for call in [call for call, party in calls.items() if self._node_monitor.is_unreachable(party.node)]:
                party = calls.pop(call)
                party.actor.end_round.remote(instance)  # stops the round there if the node comes back
                reports += _unreachable_reports(party)
            if time.monotonic() > deadline:
                reports += self._timeout_reports(list(calls.values()))
                break
        self._participants.dead_processes.update(report.process for report in reports if report.stopped)
        self._restarted.update(fault for report in reports for fault in report.restarted)
        return [
            replace(report, absent="was cut off") if report.process in cut_off and not report.settled else report
            for report in sorted(reports, key=lambda report: report.process)
            if not report.stopped
        ]

    def _wait_timeout(self, deadline: float) -> float:
        """Return the timeout for the next wait for actors, in seconds.

        The timeout is the time until ``deadline``. If the run has partitions, restarts or other nodes, it is capped at
        the polling interval: a partition, a restart or a lost node completes no Ray call, so the caller must poll for
        it.
        """
        remaining = max(0.0, deadline - time.monotonic())
        return (
            min(remaining, REACHABILITY_POLL_S)
            if self._network or self._node_monitor.has_other_nodes or self._restarts
            else remaining
        )

    def _await_settled(self, instance: int, parties: Sequence[Participant], deadline: float) -> None:
        """Wait until every reachable, non-Byzantine process has settled (has no work left), or until ``deadline``."""
        settling = {party.actor.settled.remote(instance): party for party in parties if not self._all_byzantine(party)}
        while settling and time.monotonic() < deadline:
            done, _ = ray.wait(list(settling), num_returns=len(settling), timeout=self._wait_timeout(deadline))
            settling = {
                call: party
                for call, party in settling.items()
                if call not in done and not self._node_monitor.is_unreachable(party.node)
            }

    def _partitioned_processes(self, parties: Iterable[Participant], reports: Collection[InstanceReport]) -> set[int]:
        """Return the processes in ``parties`` that a partition separates from every settled process."""
        hears, now = self._network.hears, time.monotonic() - self._started_at
        done = [f"p{report.process}" for report in reports if report.settled]
        if not done or not self._network:
            return set()
        return {
            process
            for party in parties
            for process in party.members
            if not any(hears(f"p{process}", other, now) and hears(other, f"p{process}", now) for other in done)
        }

    def _restarted_processes(self) -> set[int]:
        """Return the processes that have been restarted. A round can end without their decision."""
        now = time.monotonic() - self._started_at
        return {fault.process for fault in self._restarts if fault.at < now}

    def _timeout_reports(self, parties: list[Participant]) -> list[InstanceReport]:
        """Return placeholder reports for the processes of actors that did not report in time.

        Each actor gets one second to say where its protocol code is stuck.
        """
        asked = [party.actor.place.remote() for party in parties]
        answered, _ = ray.wait(asked, num_returns=len(asked), timeout=1) if asked else ([], [])
        places = [ray.get(call) if call in answered else None for call in asked]
        return [
            InstanceReport.silent(process, place)
            for party, place in zip(parties, places, strict=True)
            for process in party.members
        ]

    def _all_byzantine(self, party: Participant) -> bool:
        return self._scenario.byzantine().keys() >= set(party.members)

    def _reset_memories(self, instance: int) -> None:
        """Reset every live memory for a new instance. Treat a memory that does not respond in time as crashed.

        A memory on an unreachable node is neither awaited nor marked as crashed. It takes part again once its node is
        back and has received the reset.
        """
        calls = {party.actor.reset.remote(instance): party for party in self._participants.memories if party.alive}
        deadline = time.monotonic() + self._scenario.timeout
        while calls := {
            call: party for call, party in calls.items() if not self._node_monitor.is_unreachable(party.node)
        }:
            done, _ = ray.wait(list(calls), num_returns=len(calls), timeout=self._wait_timeout(deadline))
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
        lasted = time.monotonic() - self._started_at if self._started_at else -1
        cuts = [cut for cut in self._network.partitions if cut.at > lasted]
        return [*self._injector.never_struck(), *restarts, *cuts]

    def close(self) -> None:
        """Stop all actors of the run and remove its files."""
        if self._injector is not None:
            self._injector.close()
        self._node_monitor.close()
        self._participants.close(self._node_monitor.is_unreachable)
        self._reaper.close()
        os.close(self._claim)


def _unreachable_reports(party: Participant) -> list[InstanceReport]:
    return [InstanceReport.silent(process, None, "is on a machine that does not answer") for process in party.members]


CoordinatorActor: Any = ray.remote(num_cpus=0, max_restarts=0, max_task_retries=0, max_concurrency=4)(CoordinatorHost)
"""The Ray actor class for `CoordinatorHost`."""
