"""Inject the planned crashes and pauses into a run on Ray."""

from __future__ import annotations

import signal
import threading
import time
from collections.abc import Callable, Iterable, Sequence

import ray
from ray.exceptions import RayActorError

from rayrdma.actors.laboratory.participants import Participants, get_setup_results
from rayrdma.laboratory.faults.plan import After, Crash, Fault, Pause
from rayrdma.model.errors import UsageError


class FaultInjector:
    """Crashes and pauses the processes and memories of a run at the planned times.

    A crash that is planned after a number of operations is not timed here: the process or memory counts its operations
    and crashes itself. The injector only sends that plan to the memories.

    Raises:
        UsageError: a pause is planned for a process that shares its actor with other processes.
    """

    def __init__(self, parties: Participants, faults: Iterable[Fault]) -> None:
        self._participants = parties
        self._faults = [fault for fault in faults if isinstance(fault, Crash | Pause)]
        self._started_at = 0.0
        self._closed = threading.Event()
        for fault in self._faults:
            if isinstance(fault, Pause) and len(parties.process(fault.process).members) > 1:
                raise UsageError(
                    f"fault {fault}: process {fault.process} shares its actor with others, which would be paused "
                    "too; use --processes-per-actor 1"
                )
            if isinstance(fault, Crash) and fault.memory is not None and isinstance(fault.at, After):
                get_setup_results([parties.memory(fault.memory).actor.crash_after.remote(fault.memory, fault.at)])

    def begin(self) -> None:
        """Start the run's clock: inject the faults planned for time 0 now, and the later ones from a thread."""
        self._started_at = time.monotonic()
        timed: list[tuple[float, Callable[[], None]]] = []
        for fault in self._faults:
            if isinstance(fault, Pause):
                timed += [
                    (fault.at, self._signal(fault, signal.SIGSTOP)),
                    (fault.until, self._signal(fault, signal.SIGCONT)),
                ]
            elif not isinstance(fault.at, After):
                timed.append((fault.at, self._crash(fault)))
        timed.sort(key=lambda entry: entry[0])
        while timed and timed[0][0] == 0:
            timed.pop(0)[1]()
        if timed:
            threading.Thread(target=self._run, args=(timed,), name="faults", daemon=True).start()

    def _run(self, timed: Sequence[tuple[float, Callable[[], None]]]) -> None:
        for at, act in timed:
            if self._closed.wait(max(0.0, self._started_at + at - time.monotonic())):
                return
            act()

    def _signal(self, pause: Pause, number: signal.Signals) -> Callable[[], None]:
        return lambda: self._participants.signal(self._participants.process(pause.process), number)

    def _crash(self, fault: Crash) -> Callable[[], None]:
        if fault.process is not None:
            process = fault.process
            return lambda: self._participants.crash_process(process)
        assert fault.memory is not None
        memory = fault.memory
        return lambda: self._participants.crash_memory(memory)

    def never_struck(self) -> list[Crash | Pause]:
        """Return the planned crashes and pauses that have not occurred yet."""
        # A memory that counts its operations kills itself, so probe its actor to find out whether it has.
        for fault in self._faults:
            if isinstance(fault, Crash) and fault.memory is not None and isinstance(fault.at, After):
                party = self._participants.memory(fault.memory)
                try:
                    if fault.memory not in self._participants.dead_memories:
                        ray.get(party.actor.whereabouts.remote())
                except RayActorError:
                    self._participants.mark_lost(party)
        return [fault for fault in self._faults if not self._has_occurred(fault)]

    def _has_occurred(self, fault: Crash | Pause) -> bool:
        if isinstance(fault, Pause):
            return 0 < self._started_at <= time.monotonic() - fault.at
        return fault.process in self._participants.dead_processes or fault.memory in self._participants.dead_memories

    def close(self) -> None:
        """Cancel the faults that have not been injected yet."""
        self._closed.set()
