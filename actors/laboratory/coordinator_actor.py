"""The coordinator's actor: schedules the rounds of a run over its parties.

The other actors belong to it, and it belongs to the driver: when either dies, Ray ends what belongs to it.
The private folder is removed by a reaper that waits for the coordinator's end, and segments are unlinked as
soon as everybody has them mapped, so that not even ``kill -9`` leaves a file.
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

from rayrdma.actors.laboratory.injector import Injector
from rayrdma.actors.laboratory.node_monitor import MachineWatch
from rayrdma.actors.laboratory.participants import Parties, Party, ask
from rayrdma.actors.laboratory.wiring import InstanceReport, Wiring
from rayrdma.actors.process.sweeper import claim
from rayrdma.actors.ray_support.cluster import Reaper
from rayrdma.faults.network import Network
from rayrdma.faults.plan import After, Fault, Restart
from rayrdma.transports import SHARED_MEMORY

GRACE_SECONDS = 5.0
"""How long after a round's time-out an actor may take to report."""
GLANCE = 0.2
"""Seconds between two looks whether those who have not reported can be reached."""


class CoordinatorHost:
    """One run on Ray. Made into an actor by `CoordinatorActor`.

    Args:
        nodes: Ray's names of the machines, the coordinator's first.
    """

    def __init__(self, wiring: Wiring, nodes: Sequence[str]) -> None:
        place = SHARED_MEMORY if SHARED_MEMORY.is_dir() else Path(tempfile.gettempdir())
        folder = tempfile.mkdtemp(prefix="rayrdma-", dir=place)
        self._reaper, self._claim = Reaper(folder), claim(Path(folder), os.getpid())
        self._scenario = wiring.scenario
        self._network = Network(self._scenario.faults)
        self._restarts = [fault for fault in self._scenario.faults if isinstance(fault, Restart)]
        self._parties = Parties(replace(wiring, folder=folder), nodes)
        self._machines = MachineWatch(nodes)
        self._injector: Injector | None = None
        self._began = 0.0
        self._restarted: set[Restart] = set()

    def set_up(self) -> tuple[dict[str, int], int]:
        """Make all parties and connect them.

        Returns:
            How many (process, memory) pairs use which transport, and how many queue pairs that takes.
        Raises:
            EnvironmentProblem, UsageError: it can not be done here.
        """
        connected = self._parties.set_up()
        self._injector = Injector(self._parties, self._scenario.faults)
        ask([party.actor.beat.remote() for party in self._parties.processes])
        threading.Thread(target=self._parties.watch, name="watch", daemon=True).start()
        self._machines.watch()
        return connected

    def run_round(self, instance: int) -> list[InstanceReport]:
        """Run one instance at every live process; what each reports, without those that died in it.

        A process that says nothing until after the time-out (somebody has stopped it) counts as undecided. Who can not
        be reached is not waited for once all others are done.
        """
        if not self._began:
            assert self._injector is not None
            self._began = time.monotonic()
            self._injector.begin()
        self._empty_memories(instance)
        began = time.perf_counter_ns()  # once: the times of all traces count from it
        reports: list[InstanceReport] = []
        calls = {}
        for party in reversed(self._parties.processes):  # p0 leads at first: the start of others would slow it down
            if party.alive and self._machines.away(party.node):
                reports += _lost(party)
            elif party.alive:
                calls[party.actor.run_round.remote(instance, self._scenario.timeout, began)] = party
        deadline = time.monotonic() + self._scenario.timeout + GRACE_SECONDS
        goes_on = self._scenario.protocol.goes_on
        if goes_on:
            self._await_settled(instance, list(calls.values()), deadline)
        cut_off: set[int] = set()
        while calls:
            cut_off |= self._cut_off(calls.values(), reports)
            free = cut_off | self._anew()
            if goes_on or all(self._lawless(party) or free.issuperset(party.members) for party in calls.values()):
                # Nobody needs anything of those who are left, and they might go on for ever.
                for party in calls.values():
                    party.actor.end_round.remote(instance)
            done, _ = ray.wait(list(calls), num_returns=1, timeout=self._patience(deadline))
            for call in done:
                party = calls.pop(call)
                try:
                    reports += ray.get(call)
                except RayActorError:
                    self._parties.lost(party)
            for call in [call for call, party in calls.items() if self._machines.away(party.node)]:
                party = calls.pop(call)
                party.actor.end_round.remote(instance)  # should it come back
                reports += _lost(party)
            if time.monotonic() > deadline:
                reports += self._silent(list(calls.values()))
                break
        self._parties.dead_processes.update(report.process for report in reports if report.stopped)
        self._restarted.update(fault for report in reports for fault in report.restarted)
        return [
            replace(report, absent="was cut off") if report.process in cut_off and not report.settled else report
            for report in sorted(reports, key=lambda report: report.process)
            if not report.stopped
        ]

    def _patience(self, deadline: float) -> float:
        """How long to wait until somebody has to be looked for."""
        left = max(0.0, deadline - time.monotonic())
        return min(left, GLANCE) if self._network or self._machines.others or self._restarts else left

    def _await_settled(self, instance: int, parties: Sequence[Party], deadline: float) -> None:
        """Wait until all that can be reached and obey the protocol have nothing left to do."""
        settling = {party.actor.settled.remote(instance): party for party in parties if not self._lawless(party)}
        while settling and time.monotonic() < deadline:
            done, _ = ray.wait(list(settling), num_returns=len(settling), timeout=self._patience(deadline))
            settling = {
                call: party
                for call, party in settling.items()
                if call not in done and not self._machines.away(party.node)
            }

    def _cut_off(self, parties: Iterable[Party], reports: Collection[InstanceReport]) -> set[int]:
        """Their processes between which and all of those who are done something is in the way."""
        hears, now = self._network.hears, time.monotonic() - self._began
        done = [f"p{report.process}" for report in reports if report.settled]
        if not done or not self._network:
            return set()
        return {
            process
            for party in parties
            for process in party.members
            if not any(hears(f"p{process}", other, now) and hears(other, f"p{process}", now) for other in done)
        }

    def _anew(self) -> set[int]:
        """The processes that started anew: they need not decide once all others have."""
        now = time.monotonic() - self._began
        return {fault.process for fault in self._restarts if fault.at < now}

    def _silent(self, parties: list[Party]) -> list[InstanceReport]:
        """Reports on those that made none in time."""
        asked = [party.actor.place.remote() for party in parties]
        answered, _ = ray.wait(asked, num_returns=len(asked), timeout=1) if asked else ([], [])
        places = [ray.get(call) if call in answered else None for call in asked]
        return [
            InstanceReport.silent(process, place)
            for party, place in zip(parties, places, strict=True)
            for process in party.members
        ]

    def _lawless(self, party: Party) -> bool:
        return self._scenario.byzantine().keys() >= set(party.members)

    def _empty_memories(self, instance: int) -> None:
        """Empty every live memory for a new instance; one that does not answer in time has crashed.

        One whose machine can not be reached takes part again when it has heard of the instance.
        """
        calls = {party.actor.reset.remote(instance): party for party in self._parties.memories if party.alive}
        deadline = time.monotonic() + self._scenario.timeout
        while calls := {call: party for call, party in calls.items() if not self._machines.away(party.node)}:
            done, _ = ray.wait(list(calls), num_returns=len(calls), timeout=self._patience(deadline))
            for call in done:
                party = calls.pop(call)
                try:
                    ray.get(call)
                except RayActorError:
                    self._parties.lost(party)
            if time.monotonic() > deadline:
                for party in calls.values():
                    self._parties.lost(party)
                return

    def pids(self) -> dict[str, int]:
        """The operating system's process of every live party on this host: "p0" -> pid."""
        return self._parties.pids()

    def crash_after(self, process: int, after: After) -> None:
        """Have a process crash after so many operations, counted from now on."""
        ask([self._parties.process(process).actor.crash_after.remote(process, after)])

    def dead(self) -> tuple[list[int], list[int]]:
        """The processes and the memories that have crashed so far."""
        return sorted(self._parties.dead_processes), sorted(self._parties.dead_memories)

    def never_struck(self) -> list[Fault]:
        """The planned faults that have not struck so far."""
        assert self._injector is not None
        restarts = [fault for fault in self._restarts if fault not in self._restarted]
        lasted = time.monotonic() - self._began if self._began else -1
        cuts = [cut for cut in self._network.partitions if cut.at > lasted]
        return [*self._injector.never_struck(), *restarts, *cuts]

    def close(self) -> None:
        """End all actors and remove every file."""
        if self._injector is not None:
            self._injector.close()
        self._machines.close()
        self._parties.close(self._machines.away)
        self._reaper.close()
        os.close(self._claim)


def _lost(party: Party) -> list[InstanceReport]:
    return [InstanceReport.silent(process, None, "is on a machine that does not answer") for process in party.members]


CoordinatorActor: Any = ray.remote(num_cpus=0, max_restarts=0, max_task_retries=0, max_concurrency=4)(CoordinatorHost)
"""`CoordinatorHost` as a Ray actor."""
