"""Follows one round on all process actors, ends it when it is over or has timed out, and collects the reports.

`is_over` says when a round is over. It is at rest when all live, correct processes have returned, or when the
`RestDetector` has proved that none will take another step. A round does not wait for a process on an unreachable node,
or for one that a partition cuts off from all that have finished. The last round waits for a restart, and for the end of
a partition, if that comes before its timeout. An earlier round leaves them to the next one.

A round with a duration is over only at rest. Otherwise each host stops at the end of the duration by its own clock, and
the timeout counts from then.
"""

from __future__ import annotations

import time
from bisect import bisect_left
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

import ray
from ray.exceptions import RayActorError

from rayrdma.actors.participants import Participant, Participants
from rayrdma.actors.reports import HostReport, HostStatus, InstanceReport, Known, Progress, fingerprint
from rayrdma.actors.rest import LingerDetector, RestDetector, Wave
from rayrdma.actors.stalls import StallDetector
from rayrdma.actors.timetable import Timetable
from rayrdma.laboratory.checks.ending import is_over, may_linger
from rayrdma.laboratory.checks.observation import Holdup
from rayrdma.laboratory.faults.network import Network
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.model.errors import NotGivingWay
from rayrdma.system.failure_detector import HANG_TIMEOUT_S
from rayrdma.system.process.live_process import SECONDS_PER_MS

REPORT_GRACE_S = 5.0
"""The extra time, after a round's timeout, that the coordinator waits for an actor's report."""
REPORT_S_PER_PROCESS = 0.0002
"""What each process adds to that."""
STATUS_INTERVAL_S = 0.2
"""A shorter round costs no request for a status."""
PROBE_INTERVAL_S = 0.03
"""The interval between statuses while a round seems to be at rest, or about to be over."""
STUCK_S = 2.0
"""After the timeout, a turn that has lasted so long is taken never to end."""
PROMPT_KILL_S = 1.0
"""For so long after a crash, the receivers of the actor's last messages are polled without a pause."""


@dataclass
class RunningHost:
    """A process actor that has not reported yet.

    Attributes:
        unfinished: its processes that are not known to have finished.
        running: a byte for each of its processes, which is 0 once that is known to have crashed.
        is_followed: whether it has been asked to announce its ``progress``.
        heard_at: the monotonic time of its latest ``status``.
        stuck_s: how long its current step has lasted. This counts statuses, so it omits a pause of the whole actor.
        is_interrupted: whether it has been asked to report in the middle of that turn.
    """

    party: Participant
    unfinished: set[int]
    running: bytearray
    known: Known = field(default_factory=Known)
    progress: Progress = field(default_factory=Progress)
    is_followed: bool = False
    status: HostStatus | None = None
    heard_at: float = 0.0
    is_asked: bool = False
    stuck_s: float = 0.0
    is_interrupted: bool = False


class RoundMonitor:
    """The coordinator's side of one round.

    Args:
        timetable: the coordinator's timed faults, and the clock of the run.
        is_unreachable: takes the id of a Ray node.

    Attributes:
        finished: the correct processes that are known to have finished.
        reported: the report of each actor that has delivered one.
        interrupted: those of them that reported in the middle of a turn.
        was_over: whether the round was over before its timeout.
        lasted_s: the time from its start until it was over or timed out.
        uncounted: the correct processes that were alive at the start, and whose actors have not reported.
    """

    def __init__(
        self,
        scenario: Scenario,
        instance: int,
        participants: Participants,
        network: Network,
        timetable: Timetable,
        is_unreachable: Callable[[str], bool],
    ) -> None:
        self._scenario = scenario
        self._instance = instance
        self._participants = participants
        self._network = network
        self._timetable = timetable
        self._is_unreachable = is_unreachable
        self._byzantine = set(scenario.byzantine())
        self._has_duration = scenario.duration is not None
        self._awaits_faults = instance >= scenario.rounds or self._has_duration
        self._hosts: dict[int, RunningHost] = {}
        self._calls: dict[Any, tuple[RunningHost, Callable[[RunningHost, Any], None]]] = {}
        self._reports: list[InstanceReport] = []
        self._departed = Progress(True, True)  # of the hosts that have reported
        self._departed_flags: dict[Participant, bytes] = {}
        self._dying: dict[Participant, float] = {}  # each crashed actor that is still alive, and when it reported
        self._cut_off: set[int] = set()
        self._wave: dict[int, HostStatus] = {}
        self._wave_at = time.monotonic()
        self._poll_at = time.monotonic() + STATUS_INTERVAL_S
        # Both by the clock of the run. Nothing that is planned after the limit belongs to this round.
        duration_s = (scenario.duration or 0.0) * SECONDS_PER_MS
        self._timeout_s = timetable.elapsed_s + duration_s + scenario.timeout
        self._limit_s = self._timeout_s - scenario.timeout if self._has_duration else self._timeout_s
        self._began_ns = time.time_ns()
        # The waves would slow down every round of a benchmark. The simulator covers a built-in protocol's later steps.
        lingers = may_linger(scenario.protocol) and not scenario.protocol.__module__.startswith("rayrdma.")
        self._linger = LingerDetector() if lingers else None
        self.lasted_s = 0.0
        self.rest = RestDetector()
        self.stalls = StallDetector()
        self.finished: set[int] = set()
        self.reported: dict[Participant, HostReport] = {}
        self.interrupted: set[Participant] = set()
        self.was_over = False
        self.uncounted = set(range(scenario.n)) - participants.dead_processes - self._byzantine

    def run(self) -> list[InstanceReport]:
        """Run the round, and return the reports of the processes whose actors were not lost.

        Raises:
            NotGivingWay: the code of one process has held up the others of its actor.
        """
        self._start()
        is_ended = False
        grace_s = REPORT_GRACE_S + REPORT_S_PER_PROCESS * self._scenario.n
        while self._hosts and self._timetable.elapsed_s < self._timeout_s + grace_s:
            if not is_ended:
                is_ended = self._end_if_due()
            self._handle_next_result(max(0.0, self._poll_at - time.monotonic()))
            self._kill_crashed_actors()
            if time.monotonic() >= self._poll_at:
                self._poll()
        for party in self._dying:
            self._participants.kill_if_unneeded(party)
        for host in self._hosts.values():
            _check_gives_way(host, STUCK_S)
            self._reports += self._placeholders(host.party, holdup=Holdup.SLOW_ACTOR)
        return [
            replace(report, absent="was cut off")
            if report.process in self._cut_off and not (report.has_finished or report.stopped)
            else report
            for report in sorted(self._reports, key=lambda report: report.process)
        ]

    def _start(self) -> None:
        # Start p0 last: it is the initial leader, and the start-up of the others would slow it down.
        for party in reversed(self._participants.processes):
            if party.alive and self._is_unreachable(party.node):
                self._give_up(party)
            elif party.alive:
                self._hosts[party.id] = RunningHost(party, {*party.members}, bytearray(b"\1" * len(party.members)))
        began = time.perf_counter_ns()  # read once, so that all traces have the same time origin
        gone = self._gone()
        for host in self._hosts.values():
            epoch_ns = began + host.party.clock_offset_ns
            call = host.party.actor.run_round.remote(self._instance, self._scenario.timeout, epoch_ns, gone)
            self._calls[call] = host, self._on_report
        # Otherwise each actor reports as soon as its processes and their operations are done, which saves a call.
        if self._scenario.protocol.goes_on or self._scenario.faults or self._participants.dead_memories:
            for host in self._hosts.values():
                self._follow(host)

    def _gone(self) -> list[int]:
        return [party.id for party in self._participants.processes if party.id not in self._hosts]

    # The end of the round

    def _end_if_due(self) -> bool:
        """End the round if it is over or has timed out, and return whether it has been ended."""
        progress = [self._departed, *(host.progress for host in self._hosts.values())]
        at_rest = self.rest.is_at_rest or all(each.has_returned and not self._must_drain(each) for each in progress)
        all_finished = not self._has_duration and all(each.has_finished for each in progress)
        may_decide = any(each.has_only_settled for each in progress)
        if all_finished and not may_decide and self._linger is not None and not self._linger.is_done:
            may_decide = True
            self._poll_at = min(self._poll_at, time.monotonic() + PROBE_INTERVAL_S)
        self.lasted_s = (time.time_ns() - self._began_ns) / 1e9
        protocol = self._scenario.protocol
        self.was_over = is_over(protocol, at_rest=at_rest, all_finished=all_finished, may_decide=may_decide)
        if not (self.was_over or self._has_duration) and self._network:
            self._cut_off = self._find_cut_off()
            self.was_over = bool(self._cut_off)
        if not self.was_over and self._timetable.elapsed_s < self._timeout_s:
            return False
        for host in self._hosts.values():
            host.party.actor.end_round.remote(self._instance)
        return True

    def _must_drain(self, progress: Progress) -> bool:
        """Return whether the round waits for operations that processes have left behind, which may trigger a fault."""
        if not progress.unanswered or self._instance != self._scenario.rounds:
            return False  # an earlier round would run at the pace of the slowest memory
        if any(cut.at < self._limit_s < cut.until for cut in self._network.partitions):
            return False  # they may be held back until after the timeout
        return not progress.unanswered <= self._silent_memories()

    def _silent_memories(self) -> frozenset[int]:
        """Return the memories that have crashed or are unreachable."""
        parties = (party for party in self._participants.memories if self._is_unreachable(party.node))
        return frozenset(self._participants.dead_memories).union(*(party.members for party in parties))

    def _find_cut_off(self) -> set[int]:
        """Return the unfinished processes if all of them are cut off and the round does not wait, or else none."""
        times = [self._timetable.elapsed_s, *[self._limit_s] * self._awaits_faults]
        if not (
            self.finished and all(any(cut.at <= at < cut.until for cut in self._network.partitions) for at in times)
        ):
            return set()  # the usual case, which must not visit the processes
        dead = self._participants.dead_processes
        unfinished = set[int]().union(
            *(host.unfinished for host in self._hosts.values() if not host.progress.has_finished)
        )
        unfinished -= self._byzantine | dead
        is_cut_off = all(self._network.separates(unfinished, self.finished - dead, at) for at in times)
        return unfinished if is_cut_off and self._departed.has_finished else set()

    # Responses

    def _handle_next_result(self, timeout: float) -> None:
        done, _ = ray.wait([*self._calls], num_returns=1, timeout=timeout)
        for call in done:
            host, handle = self._calls.pop(call)
            try:
                result = ray.get(call)
            except RayActorError:
                # An actor that has reported may be dead by plan. If not, the participants' own watch notices.
                if self._hosts.pop(host.party.id, None) is not None:
                    self._participants.mark_lost(host.party)
            else:
                if host.party.id in self._hosts:
                    handle(host, result)

    def _follow(self, host: RunningHost) -> None:
        host.is_followed = True
        self._calls[host.party.actor.await_progress.remote(self._instance, host.progress)] = host, self._on_progress

    def _on_progress(self, host: RunningHost, progress: Progress | None) -> None:
        if progress is not None:  # otherwise the host has left the round, and its report is on the way
            host.progress = progress
            self._follow(host)

    def _on_report(self, host: RunningHost, report: HostReport) -> None:
        party = host.party
        del self._hosts[party.id]
        self.reported[party] = report
        self._reports += map(partial(self._align_clock, time.time_ns()), report.processes)
        self.uncounted.difference_update(party.members)
        self._participants.dead_processes.update(report.crashed)
        self._departed_flags[party] = bytes(member not in report.crashed for member in party.members)
        live = [each for each in report.processes if not each.stopped and each.process not in self._byzantine]
        self.finished.update(each.process for each in live if each.has_finished)
        self._departed = Progress(
            self._departed.has_returned and all(each.has_returned for each in live),
            self._departed.has_finished and all(each.has_finished for each in live),
            has_only_settled=self._departed.has_only_settled or any(each.is_only_settled for each in live),
        )
        if len(report.crashed) == len(party.members):
            self._dying[party] = time.monotonic()

    def _on_interrupted_report(self, host: RunningHost, report: HostReport) -> None:
        self.interrupted.add(host.party)
        self._on_report(host, report)
        if self._dying.pop(host.party, None) is not None:  # even a traced actor, which could not run another round
            self._participants.kill(host.party)

    def _align_clock(self, returned_ns: int, report: InstanceReport) -> InstanceReport:
        assert report.spending is not None
        return replace(report, spending=report.spending.within(self._began_ns, returned_ns))

    def _kill_crashed_actors(self) -> None:
        """Kill the actors whose processes have all crashed, once what they had sent before has arrived.

        A message may stay in its sender's actor for as long as the receiver is paused. Over Ray's calls, all but the
        first batch do. Only the end of the round therefore kills an actor whose messages have not arrived.
        """
        for party, reported_at in [*self._dying.items()]:
            sent = self.reported[party].sent
            behind = [host for id, host in self._hosts.items() if sent.get(id, 0) > self._received(host, party)]
            if not behind:
                del self._dying[party]
                self._participants.kill_if_unneeded(party)
            elif time.monotonic() < reported_at + PROMPT_KILL_S:
                for host in behind:
                    self._request_status(host)

    def _received(self, host: RunningHost, sender: Participant) -> int:
        status = host.status
        return status.received.get(sender.id, 0) if status is not None and status.instance == self._instance else 0

    # Statuses

    def _poll(self) -> None:
        """Give up the actors on unreachable nodes, and request the status of the others."""
        self._poll_at = time.monotonic() + STATUS_INTERVAL_S
        for host in [host for host in self._hosts.values() if self._is_unreachable(host.party.node)]:
            del self._hosts[host.party.id]
            host.party.actor.end_round.remote(self._instance)  # stops the round there if the node comes back
            self._give_up(host.party)
        for host in self._hosts.values():
            self._request_status(host)
            if not host.is_followed:
                self._follow(host)

    def _request_status(self, host: RunningHost) -> None:
        if not host.is_asked:
            host.is_asked = True
            alive = self._scenario.n - len(self._participants.dead_processes)
            call = host.party.actor.status.remote(self._instance, self._gone(), alive, self.rest.probe, host.known)
            self._calls[call] = host, self._on_status

    def _on_status(self, host: RunningHost, status: HostStatus | None) -> None:
        earlier, host.status = host.status, status
        interval = min(time.monotonic() - host.heard_at, STATUS_INTERVAL_S)
        host.heard_at = time.monotonic()
        host.is_asked = False
        if status is None:
            return
        self._take_changes(host, status)
        is_same_step = earlier is not None and status.step is not None and status.step == earlier.step
        host.stuck_s = host.stuck_s + interval if is_same_step else 0.0
        _check_gives_way(host, HANG_TIMEOUT_S)
        if status.instance != self._instance:  # the host is still in an earlier round
            return
        self._interrupt_if_stuck(host, status)
        self._wave[host.party.id] = status
        if self._wave.keys() >= self._hosts.keys():
            self._examine_wave()

    def _take_changes(self, host: RunningHost, status: HostStatus) -> None:
        host.known = Known(status.crashed, host.known.finishes + len(status.new_finishes))
        self._participants.dead_processes.update(status.new_crashes)
        for process in status.new_crashes:
            host.running[bisect_left(host.party.members, process)] = False
        for process, has_finished in status.new_finishes:
            if has_finished:
                self.finished.add(process)
            (host.unfinished.discard if has_finished else host.unfinished.add)(process)

    def _interrupt_if_stuck(self, host: RunningHost, status: HostStatus) -> None:
        """Fetch the report of an actor whose turn does not end, if it has crashed or the round has timed out."""
        has_crashed = status.crashed == len(host.party.members)
        # With several processes, `_check_gives_way` raises an error instead.
        has_timed_out = len(host.party.members) == 1 and self._timetable.elapsed_s > self._timeout_s
        if (has_crashed or has_timed_out) and host.stuck_s >= STUCK_S and not host.is_interrupted:
            host.is_interrupted = True
            self._calls[host.party.actor.report_round.remote()] = host, self._on_interrupted_report

    def _examine_wave(self) -> None:
        wave = Wave(
            {id: self._wave[id] for id in self._hosts},
            {party.id: report.sent for party, report in self.reported.items()},
            self._silent_memories(),
        )
        self._wave = {}
        self.stalls.examine(wave, min(time.monotonic() - self._wave_at, STATUS_INTERVAL_S))
        self._wave_at = time.monotonic()
        # A host that has left with running processes has timed out, so nobody knows what they would still do.
        self.rest.examine(wave, not self._departed.has_returned or self._expects_fault(wave) or self._may_elect(wave))
        has_only_settled = any(host.progress.has_only_settled for host in self._hosts.values())
        if self._linger is not None and self._departed.has_returned and not has_only_settled:
            self._linger.examine(wave)
        if self.rest.probe is not None:
            self._poll_at = min(self._poll_at, time.monotonic() + PROBE_INTERVAL_S)

    def _expects_fault(self, wave: Wave) -> bool:
        statuses = wave.statuses.values()
        if not (self._awaits_faults or any(status.unfinished for status in statuses)):
            return False  # the fault will strike a later round
        return self._timetable.is_pending(self._limit_s) or any(status.expects_fault for status in statuses)

    def _may_elect(self, wave: Wave) -> bool:
        """Return whether Omega's output may still change at some host."""
        if not self._scenario.protocol.elects:
            return False
        now = self._timetable.elapsed_s
        if any(cut.at < self._limit_s and now < cut.until for cut in self._network.partitions):
            return True
        expected = fingerprint(map(self._running_flags, self._participants.processes))
        return any(status.trusted != expected for status in wave.statuses.values())

    def _running_flags(self, party: Participant) -> bytes:
        """Return a byte for each process of an actor, which is 1 if Omega will trust it in the end."""
        if party.id in self._hosts:
            return bytes(self._hosts[party.id].running)
        # An actor that has reported keeps sending heartbeats. Any other is lost, or on an unreachable node.
        return (
            self._departed_flags[party] if party in self._departed_flags and party.alive else bytes(len(party.members))
        )

    # Actors that do not report

    def _give_up(self, party: Participant) -> None:
        self._reports += self._placeholders(party, absent="is on a machine that does not answer")

    def _placeholders(
        self, party: Participant, holdup: Holdup | None = None, absent: str = ""
    ) -> Iterator[InstanceReport]:
        for process in party.members:
            if process not in self._participants.dead_processes:
                yield InstanceReport(process, waiting_for="its actor to answer", holdup=holdup, absent=absent)


def _check_gives_way(host: RunningHost, limit_s: float) -> None:
    """Raise NotGivingWay if one turn has held up other processes, for which a verdict would blame the protocol."""
    others = len(host.party.members) - 1
    if others and host.status is not None and host.stuck_s >= limit_s:
        raise NotGivingWay(
            f"p{host.status.current} has not yielded for {host.stuck_s:.0f} s ({host.status.place}), and holds up "
            f"{others} more in its actor; end the loop, or await a Process method such as process.sleep"
        )
