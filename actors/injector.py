"""Inject the planned crashes into a run on Ray, and keep the record of which faults have struck."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from functools import partial

from rayrdma.actors.participants import Participant, Participants
from rayrdma.actors.reports import HostReport
from rayrdma.actors.timetable import TimedAction, Timetable
from rayrdma.laboratory.faults.plan import After, Byzantine, ClockSkew, Crash, Down, Fault, Partition, Restart


class FaultInjector:
    """Crashes the memories of a run at the planned times, and the processes that crash before the first round.

    A memory counts its own operations, and a host applies all other faults of its processes: see
    `rayrdma.actors.host.faults`. A fault has struck only once its actor has confirmed it and, as in the
    simulator, only if the protocol had something left to do.

    Attributes:
        timetable: the timed faults, and the clock of the run.
    """

    def __init__(self, participants: Participants, faults: Sequence[Fault]) -> None:
        self._participants = participants
        self._faults = [fault for fault in faults if not isinstance(fault, Byzantine)]
        self._byzantine = {fault.process for fault in faults if isinstance(fault, Byzantine)}
        dead = {fault.process for fault in faults if isinstance(fault, Crash) and fault.at == 0}
        self._never_started: list[Fault] = [
            each for each in faults if isinstance(each, Byzantine) and each.process in dead
        ]
        # The faults that are in effect, with their times. Every host applies a partition as soon as it is due.
        self._confirmed: dict[Fault, float] = {fault: fault.at for fault in faults if isinstance(fault, Partition)}
        self._struck: set[Fault] = set()
        self.timetable = Timetable(self._crashes())

    def _crashes(self) -> Iterator[TimedAction]:
        """Yield one action for all the members of an actor that crash at the same time."""
        processes: dict[Participant, dict[int, Crash]] = defaultdict(dict)
        memories: dict[tuple[float, Participant], dict[int, Crash]] = defaultdict(dict)
        for fault in self._faults:
            if not isinstance(fault, Crash) or isinstance(fault.at, After):
                continue
            if fault.memory is not None:
                memories[fault.at, self._participants.memory(fault.memory)][fault.memory] = fault
            elif fault.process is not None and fault.at == 0:
                processes[self._participants.process(fault.process)][fault.process] = fault
        for party, crashes in processes.items():
            yield 0.0, partial(self._crash_processes, party, crashes)
        for (at, party), crashes in memories.items():
            yield at, partial(self._crash_memories, party, crashes)

    def _crash_processes(self, party: Participant, crashes: dict[int, Crash]) -> None:
        if not party.alive:
            return
        self._participants.dead_processes.update(crashes)
        # An actor that is never asked to run a round takes no step, however long its kill takes. Any other stops these
        # processes before its first turn, and confirms that in its report.
        if self._participants.kill_if_unneeded(party):
            self._confirm(crashes.values())

    def _crash_memories(self, party: Participant, crashes: dict[int, Crash]) -> None:
        self._confirm([crashes[number] for number in self._participants.crash_memories(party, [*crashes])])

    def _confirm(self, faults: Collection[Fault]) -> None:
        self._confirmed.update(dict.fromkeys(faults, max(0.0, self.timetable.elapsed_s)))

    def review(self, hosts: Sequence[HostReport]) -> None:
        """Take the reports of a round that has just ended, and record the faults that have struck by now."""
        for host in hosts:
            self._confirmed.update(host.applied)
        if not self._confirmed:
            return
        last_active_s = max((host.last_active_s for host in hosts), default=0.0)
        unfinished = {each.process: each for host in hosts for each in host.processes if not each.has_finished}
        is_complete = all(each.stopped or id in self._byzantine for id, each in unfinished.items())
        for fault, at in self._confirmed.copy().items():
            has_struck = at <= last_active_s or isinstance(fault, Restart | Down)
            if isinstance(fault, Crash):  # it may be the reason why nothing has followed it
                has_struck |= isinstance(fault.at, After) or fault.process in unfinished or not is_complete
            if has_struck:
                self._struck.add(fault)
                del self._confirmed[fault]

    def give_up_on_reports(self) -> None:
        """Stop listing the faults that may have struck by now, because the actors that knew have been killed."""
        for fault in self._faults:
            at = 0.0 if isinstance(fault, ClockSkew) else fault.at
            if isinstance(at, After) or at <= self.timetable.elapsed_s:
                self._struck.add(fault)

    def never_struck(self) -> list[Fault]:
        """Return the planned faults that had not struck when the last round ended."""
        counted = self._participants.crashed_by_count
        return self._never_started + [
            fault
            for fault in self._faults
            if fault not in self._struck
            and not (isinstance(fault, Crash) and isinstance(fault.at, After) and fault.memory in counted)
        ]
