"""Which planned faults have affected a simulated round. One that came after the protocol had finished has not."""

from __future__ import annotations

import math
from collections.abc import Sequence

from rayrdma.laboratory.faults.plan import (
    After,
    Byzantine,
    ClockSkew,
    Crash,
    Down,
    Fault,
    LostCompletion,
    Partition,
    Pause,
    Restart,
)
from rayrdma.model.trace import CameUp, Crashed, Event, LeaderChanged, Paused, Resumed, WentDown

from .kernel import Kernel

BACKGROUND_EVENTS = frozenset((Crashed, Paused, Resumed, WentDown, CameUp, LeaderChanged))
"""Trace events that occur even if no process is active any more, and so do not show that the run was in progress."""


class Activity:
    """A summary of a trace that tells when each fault came, and whether the run was still in progress.

    Attributes:
        crashes: the position in the trace of each crash, by ``("process", id)`` or ``("memory", id)``.
        pauses: the times and positions of each process's pauses.
        last_position: that of the last event that is not one of the `BACKGROUND_EVENTS`, or -1.
        quiet_partitions: the partitions during which there has been no such event.
    """

    def __init__(self, faults: Sequence[Fault]) -> None:
        self.crashes: dict[tuple[str, int | None], int] = {}
        self.pauses: dict[int, list[tuple[float, int]]] = {}
        self.last_position = -1
        # Not a set, because hashing a partition visits all its parties.
        self.quiet_partitions = [fault for fault in faults if isinstance(fault, Partition)]
        self._length = 0
        # A count would not do, because a memory that a protocol releases crashes without a plan.
        self._crashes_to_come = {_party_of(fault) for fault in faults if isinstance(fault, Crash)}
        self._pauses_to_come = sum(isinstance(fault, Pause) for fault in faults)
        self._last_fault_position = -1

    @property
    def needs_events(self) -> bool:
        """Whether later events could still change what `fault_had_effect` returns."""
        is_fault_ahead = bool(self._crashes_to_come or self._pauses_to_come > 0 or self.quiet_partitions)
        return is_fault_ahead or self._last_fault_position > self.last_position

    def add(self, events: Sequence[Event]) -> None:
        """Take the next events of the trace into account."""
        if not self.needs_events:
            return
        for position, event in enumerate(events, self._length):
            if type(event) not in BACKGROUND_EVENTS:
                self.last_position = position
            elif type(event) is Crashed:
                self.crashes.setdefault((event.what, event.number), position)
                self._crashes_to_come.discard((event.what, event.number))
                self._last_fault_position = position
            elif type(event) is Paused:
                self.pauses.setdefault(event.process, []).append((event.time, position))
                self._pauses_to_come -= 1
                self._last_fault_position = position
        self._length += len(events)
        if self.quiet_partitions:
            times = {event.time for event in events if type(event) not in BACKGROUND_EVENTS}
            self.quiet_partitions = [
                cut for cut in self.quiet_partitions if not any(cut.at <= time < cut.until for time in times)
            ]


def _party_of(crash: Crash) -> tuple[str, int | None]:
    return ("process", crash.process) if crash.memory is None else ("memory", crash.memory)


def without_effect(faults: Sequence[Fault], kernel: Kernel, activity: Activity | None = None) -> list[Fault]:
    """Return the faults that have not affected a finished kernel.

    Args:
        activity: the summary of its trace for these faults. If None, the kernel must have the trace.
    """
    if activity is None:
        activity = Activity(faults)
        activity.add(kernel.trace or ())
    all_finished = bool(faults) and kernel.all_finished()
    return [fault for fault in faults if not fault_had_effect(fault, kernel, activity, all_finished)]


def fault_had_effect(fault: Fault, kernel: Kernel, activity: Activity, all_finished: bool) -> bool:
    """Return whether one fault affected a finished kernel."""
    if isinstance(fault, Byzantine):  # a process that crashes at the start never runs its behaviour
        return kernel.processes[fault.process].has_started
    if isinstance(fault, Restart | Down | LostCompletion | ClockSkew):
        return fault in kernel.world.struck
    if isinstance(fault, Partition):
        return fault not in activity.quiet_partitions
    if isinstance(fault, Pause):
        # An instance may begin in the middle of a pause, so the event can be later than the planned start.
        return any(
            math.floor(fault.at) <= time <= math.ceil(fault.until) and position < activity.last_position
            for time, position in activity.pauses.get(fault.process, ())
        )
    party = _party_of(fault)
    if party not in activity.crashes:  # the crash never happened, or happened in an earlier instance
        return fault.process in kernel.world.dead_processes or fault.memory in kernel.world.dead_memories
    had_finished = fault.process is None or kernel.has_finished(fault.process)
    is_late = had_finished and all_finished and activity.last_position < activity.crashes[party]
    return isinstance(fault.at, After) or not is_late
