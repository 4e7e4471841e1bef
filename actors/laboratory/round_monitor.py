"""Follows one round on all process actors, ends it when no process is awaited any more, and collects the reports.

A round does not wait for a process that is Byzantine, has crashed or restarted, is on an unreachable node, or is cut
off from every process that has decided. If the protocol's own checks must see what its processes do after deciding, the
round lasts until they have been idle for a whole interval between two requests for their status.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import ray
from ray.exceptions import RayActorError

from rayrdma.actors.laboratory.participants import Participant, Participants
from rayrdma.actors.laboratory.wiring import ACTORS_ANSWER, FIRST_TURN, HostStatus, InstanceReport
from rayrdma.actors.process.omega import HANG_TIMEOUT_S
from rayrdma.laboratory.checks.registry import must_come_to_rest
from rayrdma.laboratory.faults.network import Network
from rayrdma.laboratory.faults.plan import Restart
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.model.errors import NotGivingWay

REPORT_GRACE_S = 5.0
"""The extra time, after a round's timeout, that the coordinator waits for an actor's report."""
STATUS_INTERVAL_S = 0.2
"""A shorter round costs no request for a status."""
RECENT_S = 2.0


@dataclass
class RunningHost:
    """A process actor that has not reported yet.

    Attributes:
        awaited: its processes that the round is waiting for.
        heard_at: the monotonic time of its latest ``status``.
        stuck_s: how long its current turn has lasted. This counts statuses, so it omits a pause of the whole actor.
        idle_since: the time of the first in the latest series of statuses between which its processes did nothing.
    """

    party: Participant
    awaited: set[int]
    status: HostStatus | None = None
    heard_at: float = 0.0
    is_asked: bool = False
    stuck_s: float = 0.0
    idle_since: float = math.inf


class RoundMonitor:
    """The coordinator's side of one round.

    Args:
        clock: returns the seconds since the start of the run.
        is_unreachable: takes the id of a Ray node.

    Attributes:
        settled: the correct processes that are known to have decided, or to have no work left.
        restarted: the restarts that have been reported.
        reporters: the actors that have delivered their reports.
        came_to_rest: whether the round was ended because all processes were idle.
        uncounted: the correct processes that were alive at the start, and whose actors have not reported.
    """

    def __init__(
        self,
        scenario: Scenario,
        instance: int,
        participants: Participants,
        network: Network,
        clock: Callable[[], float],
        is_unreachable: Callable[[str], bool],
    ) -> None:
        self._scenario = scenario
        self._instance = instance
        self._participants = participants
        self._network = network
        self._clock = clock
        self._is_unreachable = is_unreachable
        self._byzantine = set(scenario.byzantine())
        self._hosts: dict[int, RunningHost] = {}
        self._calls: dict[Any, tuple[RunningHost, Callable[[RunningHost, Any], None]]] = {}
        self._reports: list[InstanceReport] = []
        self._timeout_at = time.monotonic() + scenario.timeout
        self._last_delivery_at = 0.0
        self.settled: set[int] = set()
        self.restarted: set[Restart] = set()
        self.reporters: list[Participant] = []
        self.came_to_rest = False
        self._must_rest = must_come_to_rest(scenario.protocol)
        self._last_report_at = 0.0
        self._began_ns = time.time_ns()
        self.uncounted = set(range(scenario.n)) - participants.dead_processes - self._byzantine

    def run(self) -> list[InstanceReport]:
        """Run the round, and return the reports of the processes whose actors have survived.

        Raises:
            NotGivingWay: the code of one process has held up the others of its actor.
        """
        self._start()
        cut_off = None
        poll_at = time.monotonic() + STATUS_INTERVAL_S
        while self._hosts and time.monotonic() < self._timeout_at + REPORT_GRACE_S:
            if cut_off is None:
                cut_off = self._end_if_complete()
            self._handle_next_result(max(0.0, poll_at - time.monotonic()))
            if time.monotonic() >= poll_at:
                self._poll()
                poll_at = time.monotonic() + STATUS_INTERVAL_S
        for host in self._hosts.values():
            self._reports += self._timeout_reports(host)
        return [
            replace(report, absent="was cut off")
            if report.process in (cut_off or ()) and not (report.settled or report.stopped)
            else report
            for report in sorted(self._reports, key=lambda report: report.process)
        ]

    @property
    def was_busy_at_timeout(self) -> bool:
        """Whether messages were still being delivered shortly before the round's timeout."""
        return self._last_delivery_at > self._timeout_at - min(RECENT_S, self._scenario.timeout / 2)

    @property
    def had_slow_actor(self) -> bool:
        """Whether a correct process was still waiting for its actor at the round's timeout."""
        present = (each for each in self._reports if not (each.absent or each.stopped))
        correct = (each for each in present if each.process not in self._byzantine)
        return any(each.waiting_for in (FIRST_TURN, ACTORS_ANSWER) for each in correct)

    def _start(self) -> None:
        # Start p0 last: it is the initial leader, and the start-up of the others would slow it down.
        for party in reversed(self._participants.processes):
            if party.alive and self._is_unreachable(party.node):
                self._reports += self._unreachable_reports(party)
            elif party.alive:
                self._hosts[party.id] = RunningHost(party, {*party.members} - self._byzantine)
        began = time.perf_counter_ns()  # read once, so that all traces have the same time origin
        gone = self._gone()
        for host in self._hosts.values():
            call = host.party.actor.run_round.remote(self._instance, self._scenario.timeout, began, gone)
            self._calls[call] = host, self._on_reports
        may_linger = self._scenario.protocol.goes_on or self._participants.dead_memories or self._network.partitions
        for host in self._hosts.values():
            # Any other actor returns as soon as its processes and their operations are done.
            if may_linger or not self._byzantine.isdisjoint(host.party.members):
                self._calls[host.party.actor.settled.remote(self._instance)] = host, self._on_settled

    def _gone(self) -> list[int]:
        return [party.id for party in self._participants.processes if party.id not in self._hosts]

    def _end_if_complete(self) -> set[int] | None:
        """End the round if all awaited processes are cut off, and return those. Otherwise return None."""
        awaited = {process for host in self._hosts.values() for process in host.awaited}
        if awaited and not self._network.separates(awaited, self.settled, self._clock()):
            return None
        if self._must_rest and not awaited:
            self.came_to_rest = self._is_at_rest()
            if not self.came_to_rest:
                return None
        for host in self._hosts.values():
            host.party.actor.end_round.remote(self._instance)
        return awaited

    def _is_at_rest(self) -> bool:
        """Return whether all actors were idle during one common interval, after the last of the others had left."""
        since = max(self._last_report_at, *(host.idle_since for host in self._hosts.values()))
        return all(host.heard_at > since + STATUS_INTERVAL_S / 2 for host in self._hosts.values())

    def _handle_next_result(self, timeout: float) -> None:
        done, _ = ray.wait([*self._calls], num_returns=1, timeout=timeout)
        for call in done:
            host, handle = self._calls.pop(call)
            try:
                result = ray.get(call)
            except RayActorError:
                self._participants.mark_lost(host.party)
                self._hosts.pop(host.party.id, None)
            else:
                if host.party.id in self._hosts:
                    handle(host, result)

    def _on_reports(self, host: RunningHost, reports: list[InstanceReport]) -> None:
        del self._hosts[host.party.id]
        self._reports += map(partial(self._align_clock, time.time_ns()), reports)
        self.uncounted.difference_update(host.party.members)
        self.reporters.append(host.party)
        self._last_report_at = time.monotonic()
        self.settled |= {each.process for each in reports if each.settled and not each.stopped} - self._byzantine
        self._participants.dead_processes.update(each.process for each in reports if each.stopped)
        self.restarted.update(fault for each in reports for fault in each.restarted)

    def _align_clock(self, returned_ns: int, report: InstanceReport) -> InstanceReport:
        assert report.spending is not None
        return replace(report, spending=report.spending.within(self._began_ns, returned_ns))

    def _on_settled(self, host: RunningHost, _: None) -> None:
        host.awaited = set()

    def _poll(self) -> None:
        """Give up the actors on unreachable nodes, and request the status of the others."""
        for host in [host for host in self._hosts.values() if self._is_unreachable(host.party.node)]:
            del self._hosts[host.party.id]
            host.party.actor.end_round.remote(self._instance)  # stops the round there if the node comes back
            self._reports += self._unreachable_reports(host.party)
        alive = self._scenario.n - len(self._participants.dead_processes)
        for host in self._hosts.values():
            if not host.is_asked:
                host.is_asked = True
                self._calls[host.party.actor.status.remote(self._instance, self._gone(), alive)] = host, self._on_status

    def _on_status(self, host: RunningHost, status: HostStatus | None) -> None:
        earlier = host.status
        host.status = status
        host.heard_at = time.monotonic()
        host.is_asked = False
        if status is None:
            return
        self._participants.dead_processes.update(status.crashed)
        if status.instance == self._instance:
            host.awaited &= status.awaited
            self.settled |= status.settled - self._byzantine
        if earlier is not None and status.delivered > earlier.delivered:
            self._last_delivery_at = host.heard_at
        if status.is_expecting or status.instance != self._instance:
            host.idle_since = math.inf
        elif earlier is None or earlier.activity != status.activity or host.idle_since == math.inf:
            host.idle_since = host.heard_at
        is_same_turn = earlier is not None and status.current is not None and status.turns == earlier.turns
        host.stuck_s = host.stuck_s + STATUS_INTERVAL_S if is_same_turn else 0.0
        _check_gives_way(host, HANG_TIMEOUT_S)

    def _timeout_reports(self, host: RunningHost) -> Iterator[InstanceReport]:
        """Yield placeholders for the processes of an actor that did not report in time."""
        _check_gives_way(host, RECENT_S)
        is_stuck = host.stuck_s >= RECENT_S and time.monotonic() < host.heard_at + RECENT_S
        place = host.status.place if host.status is not None and is_stuck else None
        return (InstanceReport.silent(process, place) for process in self._survivors(host.party))

    def _unreachable_reports(self, party: Participant) -> Iterator[InstanceReport]:
        why = "is on a machine that does not answer"
        return (InstanceReport.silent(process, None, why) for process in self._survivors(party))

    def _survivors(self, party: Participant) -> list[int]:
        return [process for process in party.members if process not in self._participants.dead_processes]


def _check_gives_way(host: RunningHost, limit_s: float) -> None:
    """Raise NotGivingWay if one turn has held up other processes, for which a verdict would blame the protocol."""
    others = len(host.party.members) - 1
    if others and host.status is not None and host.stuck_s >= limit_s:
        raise NotGivingWay(
            f"p{host.status.current} has not yielded for {host.stuck_s:.0f} s ({host.status.place}), and holds up "
            f"{others} more in its actor; end the loop, or await a Process method such as process.sleep"
        )
