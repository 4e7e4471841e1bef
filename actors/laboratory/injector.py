"""Inject the planned crashes and pauses into a run on Ray."""

from __future__ import annotations

import signal
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from functools import partial

import ray
from ray.exceptions import RayActorError

from rayrdma.actors.laboratory.participants import Participant, Participants
from rayrdma.actors.laboratory.timetable import TimedAction, Timetable
from rayrdma.laboratory.faults.plan import After, Crash, Fault, Pause


class FaultInjector:
    """Kills and stops the actors of a run at the planned times, and crashes its memories.

    A party counts its own operations, and an actor with several processes or a trace stops them itself: see
    `rayrdma.actors.laboratory.host.faults`.

    Attributes:
        timetable: the timed faults, and the clock of the run.
    """

    def __init__(self, participants: Participants, faults: Iterable[Fault]) -> None:
        self._participants = participants
        self._faults = [fault for fault in faults if isinstance(fault, Crash | Pause)]
        self.timetable = Timetable([*self._crashes(), *self._pauses()])

    def _crashes(self) -> Iterator[TimedAction]:
        """Yield one action for all the members of an actor that crash at the same time."""
        participants = self._participants
        together: dict[tuple[float, Callable[..., None], Participant], list[int]] = defaultdict(list)
        for fault in self._faults:
            if isinstance(fault, Pause) or isinstance(fault.at, After):
                continue
            if fault.process is not None:
                together[fault.at, participants.crash_processes, participants.process(fault.process)] += [fault.process]
            elif fault.memory is not None:
                together[fault.at, participants.crash_memories, participants.memory(fault.memory)] += [fault.memory]
        for (at, crash, party), numbers in together.items():
            yield at, partial(crash, party, numbers)

    def _pauses(self) -> Iterator[TimedAction]:
        for fault in self._faults:
            if isinstance(fault, Pause) and self._participants.gets_signals(fault.process):
                party = self._participants.process(fault.process)
                yield fault.at, partial(self._participants.signal, party, signal.SIGSTOP)
                yield fault.until, partial(self._participants.signal, party, signal.SIGCONT)

    def never_struck(self, lasted_s: float) -> list[Crash | Pause]:
        """Return the planned crashes and pauses that had not occurred when the last round ended, after ``lasted_s``."""
        counted = [fault.memory for fault in self._faults if isinstance(fault, Crash) and isinstance(fault.at, After)]
        # A memory that counts its operations crashes itself, so ask its actor whether it has.
        for party in {self._participants.memory(memory) for memory in counted if memory is not None}:
            try:
                self._participants.dead_memories |= ray.get(party.actor.crashed.remote())
            except RayActorError:
                self._participants.mark_lost(party)
        return [fault for fault in self._faults if not self._has_occurred(fault, lasted_s)]

    def _has_occurred(self, fault: Crash | Pause, lasted_s: float) -> bool:
        if isinstance(fault, Crash) and isinstance(fault.at, After):
            participants = self._participants
            return fault.process in participants.dead_processes or fault.memory in participants.dead_memories
        return not isinstance(fault.at, After) and fault.at <= lasted_s
