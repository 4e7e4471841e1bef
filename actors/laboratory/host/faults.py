"""The crashes, pauses and restarts of a host's own processes.

A signal would hit every process of a host, and its trace, so a host with several processes or a trace stops them
itself. Any other is really killed or stopped, by `rayrdma.actors.laboratory.injector` or at its planned operation.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial

from rayrdma.actors.laboratory.host.agenda import Agenda
from rayrdma.actors.laboratory.timetable import TimedAction, Timetable
from rayrdma.actors.process.live_process import CrashCountdown
from rayrdma.laboratory.faults.plan import After, Crash, Fault, Pause, Restart


class HostFaults:
    """The state of a host's faults, which a thread advances even between rounds.

    Args:
        gets_signals: whether the host's only process is killed and stopped by signals.
        on_crash: called at once with the id of a process that crashes.

    Attributes:
        running: a byte for each process in ``ids``, which is 0 while it is paused and once it has crashed.
        due_restarts: the restarts that the scheduler has yet to apply.
    """

    def __init__(
        self,
        faults: Iterable[Fault],
        ids: Sequence[int],
        gets_signals: bool,
        agenda: Agenda,
        on_crash: Callable[[int], None],
    ) -> None:
        self.gets_signals = gets_signals
        self._positions = {process: position for position, process in enumerate(ids)}
        self._agenda = agenda
        self._on_crash = on_crash
        self._lock = threading.Lock()
        self.running = bytearray(b"\1" * len(ids))
        self.crashed: set[int] = set()
        self.paused: set[int] = set()
        self.due_restarts: dict[int, deque[Restart]] = {}
        self.countdowns = {process: CrashCountdown(None, partial(self._crash, process)) for process in ids}
        own = [fault for fault in faults if getattr(fault, "process", None) in self._positions]
        self.timetable = Timetable(action for fault in own for action in self._plan(fault))

    def _plan(self, fault: Fault) -> Iterator[TimedAction]:
        match fault:
            case Crash(process, _, After() as after) if process is not None:
                self.countdowns[process].crash_after = after
            case Crash(process, _, at) if process is not None and not (self.gets_signals or isinstance(at, After)):
                yield at, partial(self._crash, process)
            case Pause(process, at, until) if not self.gets_signals:
                yield at, partial(self._change, self.paused.add, process)
                yield until, partial(self._change, self.paused.remove, process)
            case Restart(process, at):
                self.due_restarts[process] = deque()
                yield at, partial(self._restart, fault)

    def _crash(self, process: int) -> None:
        self._on_crash(process)
        self._change(self.crashed.add, process)

    def _change(self, update: Callable[[int], None], process: int) -> None:
        with self._lock:
            update(process)
            self.running[self._positions[process]] = process not in self.crashed and process not in self.paused
        self._agenda.notify([process])

    def _restart(self, fault: Restart) -> None:
        self.due_restarts[fault.process].append(fault)
        self._agenda.notify([fault.process])
