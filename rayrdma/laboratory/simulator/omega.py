"""Omega, the failure detector that names a leader to each process, as the simulator provides it."""

from __future__ import annotations

from collections.abc import Sequence

from rayrdma.laboratory.faults.network import Network
from rayrdma.model.trace import LeaderChanged

from .process import SimulatedProcess
from .schedule import Schedule
from .world import FAULT, VirtualClock


class SimulatedOmega:
    """The Omega failure detector of one run.

    Until it stabilises, Omega outputs whatever leaders the schedule specifies. From then on it is accurate: it names to
    each process the lowest-numbered process that is neither crashed nor paused.

    Attributes:
        network: the run's partitions. Omega does not name a leader that the process cannot hear from.
    """

    def __init__(self, timeline: VirtualClock, schedule: Schedule, processes: Sequence[SimulatedProcess]) -> None:
        self._timeline = timeline
        self._schedule = schedule
        self._processes = processes
        self._accurate = False
        self.network = Network()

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
        self._timeline.at(self._timeline.now + self._schedule.detection, FAULT, self._look, None)

    def elect(self, output: tuple[int, int]) -> None:
        """Handle a scheduled (process, leader) output. Ignore it if Omega has already stabilised."""
        if not self._accurate:
            self._set_leader(*output)

    def stabilise(self, _: None) -> None:
        """Make Omega accurate from now on, and send every process its correct leader."""
        self._accurate = True
        up = [process.id for process in self._processes if not process.crashed and process.held is None]
        for process in self._processes:
            if up:
                leader = self.network.leader(process.id, up, self._timeline.now) if self.network else up[0]
                self._set_leader(process.id, leader)

    def _look(self, _: None) -> None:
        if self._accurate:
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
