"""Omega, the failure detector that names a leader to each process, as the simulator provides it."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

from rayrdma.laboratory.faults.network import Network
from rayrdma.model.trace import LeaderChanged

from .process import SimulatedProcess
from .schedule import Schedule
from .world import FAULT, VirtualClock


class SimulatedOmega:
    """The Omega failure detector of one run.

    Until it stabilises, Omega outputs whatever leaders the schedule specifies. From then on it is accurate: it names to
    each process the lowest-numbered process that is neither crashed, paused nor down.

    Attributes:
        network: the run's partitions. Omega does not name a leader that the process cannot hear from.
        trip: the time of one of the delays that it takes to notice a fault. Slow links make it longer.
    """

    def __init__(self, timeline: VirtualClock, schedule: Schedule, processes: Sequence[SimulatedProcess]) -> None:
        self._timeline = timeline
        self._schedule = schedule
        self._processes = processes
        self._accurate = False
        self._looked_at: float | None = None  # the time of the last look, or None if a fault has come since
        self.network = Network()
        self.trip: float = 1
        # Processes on the same sides of all partitions form a group, and get the same leader.
        self._groups: list[deque[SimulatedProcess]] = []
        self._group_of: list[int] = []
        self._leaders: list[int | None] = []  # the leader that each group was last given

    def begin(self) -> None:
        """Schedule the leader changes that the schedule specifies, and the time at which Omega stabilises."""
        timeline, schedule = self._timeline, self._schedule
        for time, process, leader in schedule.leaderships():
            if time == 0:
                self._processes[process].omega = leader
            else:
                timeline.at(timeline.now + time, FAULT, self.elect, (process, leader))
        timeline.at(timeline.now + schedule.stabilises, FAULT, self.stabilise, None)

    def schedule_detection(self) -> None:
        """Report that a process crashed, paused or resumed, or that a partition began or ended.

        Omega recomputes its output after the schedule's detection delay, provided that it has stabilised by then.
        """
        self._looked_at = None
        self._timeline.at(self._timeline.now + self._schedule.detection * self.trip, FAULT, self._look, None)

    def elect(self, output: tuple[int, int]) -> None:
        """Handle a scheduled (process, leader) output. Ignore it if Omega has already stabilised."""
        if not self._accurate:
            self._set_leader(*output)

    def stabilise(self, _: None) -> None:
        """Make Omega accurate from now on, and send every process its correct leader."""
        self._accurate, self._looked_at = True, self._timeline.now
        if not self._groups:
            self._form_groups()
        up = sorted(first for group in self._groups if (first := _first_up(group)) is not None)
        if not up:
            return
        leaders = [self._leader_of(group, up) for group in self._groups]
        if leaders != self._leaders:  # most faults change no leader, and must not cost a visit to every process
            self._leaders = leaders
            for number, group in enumerate(self._group_of):
                leader = leaders[group]
                self._set_leader(number, number if leader is None else leader)

    def _form_groups(self) -> None:
        numbers: dict[int | None, int] = {}
        representatives = self.network.representatives if self.network else {}
        for process in self._processes:
            representative = representatives.get(process.id)
            if representative not in numbers:
                numbers[representative] = len(self._groups)
                self._groups.append(deque())
            self._groups[numbers[representative]].append(process)
            self._group_of.append(numbers[representative])

    def _leader_of(self, group: deque[SimulatedProcess], up: Sequence[int]) -> int | None:
        """Return the first of the processes ``up`` that a group can receive from, or None if there is none."""
        if not (self.network and group):
            return up[0]
        leader = self.network.leader(group[0].id, up, self._timeline.now)
        return leader if leader in up else None

    def _look(self, _: None) -> None:
        if self._accurate and self._looked_at != self._timeline.now:  # simultaneous faults need only one look
            self.stabilise(None)

    def _set_leader(self, number: int, leader: int) -> None:
        process = self._processes[number]
        if process.crashed or process.omega == leader:
            return
        process.omega = leader
        if self._timeline.trace is not None:
            self._timeline.trace.append(LeaderChanged(self._timeline.now, number, leader))
        if process.held is None:
            process._omega_changed()
            process.run_ready()


def _first_up(group: deque[SimulatedProcess]) -> int | None:
    """Return the first process of a group that is neither crashed nor paused. Drop the crashed ones at its front."""
    while group and group[0].crashed:
        group.popleft()
    return next((process.id for process in group if not process.crashed and process.held is None), None)
