"""The crashes, pauses, restarts and downtimes of a host's own processes.

A host applies them itself, by one clock, so they combine in the same way wherever a process runs. A signal would hit
every process of a host, and its trace. Only a host with one process and no trace is therefore also stopped during a
pause. The coordinator kills a host whose processes have all crashed, once it has their reports.

The clock alone says whether a process is down, and not the thread, which may be late. All hosts therefore agree, and
processes that come up together lose none of each other's messages.
"""

from __future__ import annotations

import math
import threading
from bisect import insort
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from operator import attrgetter

from rayrdma.actors.host.agenda import Agenda
from rayrdma.actors.timetable import TimedAction, Timetable
from rayrdma.laboratory.faults.plan import After, Crash, Down, Fault, Pause, Restart
from rayrdma.system.process.live_process import CrashCountdown


class HostFaults:
    """The state of a host's faults, which a thread advances even between rounds.

    Args:
        gets_signals: whether the host's only process is also killed and stopped by signals.
        on_crash: called at once with the id of a process that crashes.
        on_pause: called when a pause has begun.

    Attributes:
        running: a byte for each process in ``ids``, which is 0 while it is paused or down, and once it has crashed.
        crash_order: the processes in ``crashed``, in the order of their crashes.
        paused: the planned end of the pause of each paused process.
        due_restarts: the restarts that the scheduler has yet to apply.
        downtimes: for each process that has any, those whose end the scheduler has yet to apply, in order.
        round_began_s: the start of the current round, by the clock of the faults.
    """

    def __init__(
        self,
        faults: Iterable[Fault],
        ids: Sequence[int],
        gets_signals: bool,
        agenda: Agenda,
        on_crash: Callable[[int], None],
        on_pause: Callable[[], None],
    ) -> None:
        self.gets_signals = gets_signals
        self._positions = {process: position for position, process in enumerate(ids)}
        self._agenda = agenda
        self._on_crash = on_crash
        self._on_pause = on_pause
        self._lock = threading.Lock()
        self.running = bytearray(b"\1" * len(ids))
        self.crashed: set[int] = set()
        self.crash_order: list[int] = []
        self.paused: dict[int, float] = {}
        self.due_restarts: dict[int, deque[Restart]] = {}
        self.downtimes: dict[int, list[Down]] = {}
        self.round_began_s = 0.0
        self._restart_times: defaultdict[int, list[float]] = defaultdict(list)  # of those not applied yet
        self._crash_times: dict[int, float] = {}
        self._applied: dict[Fault, float] = {}
        self.countdowns = {process: CrashCountdown(None, partial(self._crash_now, process)) for process in ids}
        own = [fault for fault in faults if getattr(fault, "process", None) in self._positions]
        self.timetable = Timetable(action for fault in own for action in self._plan(fault))

    def _plan(self, fault: Fault) -> Iterator[TimedAction]:
        match fault:
            case Crash(process, _, After() as after) if process is not None:
                self.countdowns[process].crash_after = after
            case Crash(process, _, at) if process is not None and not isinstance(at, After):
                self._crash_times[process] = min(at, self._crash_times.get(process, math.inf))
                yield at, partial(self._crash, process, fault)
            case Pause(process, at, until):
                yield at, partial(self._pause, fault)
                yield until, partial(self._resume, process)
            case Restart(process, at):
                self.due_restarts[process] = deque()
                self._restart_times[process].append(at)
                yield at, partial(self._queue_restart, fault)
            case Down(process, at, until):
                insort(self.downtimes.setdefault(process, []), fault, key=attrgetter("at"))
                yield at, partial(self._begin_downtime, fault)
                yield until, partial(self._resume, process)

    def _crash_now(self, process: int) -> None:
        after = self.countdowns[process].crash_after
        assert after is not None
        self._crash(process, Crash(process=process, at=after))

    def _crash(self, process: int, fault: Crash) -> None:
        with self._lock:
            self._confirm(process, fault)
            if process not in self.crashed:
                self.crashed.add(process)
                self.crash_order.append(process)
            # The others must detect a real kill by themselves, so the heartbeats do not announce it.
            if not self.gets_signals:
                self.running[self._positions[process]] = False
        self._on_crash(process)
        self._agenda.notify([process])

    def _pause(self, fault: Pause) -> None:
        with self._lock:
            self._confirm(fault.process, fault)
            self.paused[fault.process] = fault.until
            self.running[self._positions[fault.process]] = False
        self._agenda.notify([fault.process])
        self._on_pause()

    def _resume(self, process: int) -> None:
        with self._lock:
            self.paused.pop(process, None)
            self.running[self._positions[process]] = process not in self.crashed
        self._agenda.notify([process])

    def _begin_downtime(self, fault: Down) -> None:
        self.running[self._positions[fault.process]] = False
        self._agenda.notify([fault.process])

    def is_gone(self, process: int) -> bool:
        """Return whether a process has crashed, or will have before the first round's first step."""
        return process in self.crashed or self._crash_times.get(process) == 0

    def is_down(self, process: int) -> bool:
        """Return whether a process is down now."""
        if not (downtimes := self.downtimes.get(process)):
            return False
        now = self.timetable.elapsed_s
        return any(each.at <= now < each.until for each in downtimes)

    def begin_round(self, began: float) -> None:
        """Drop the downtimes that had ended at a round's monotonic start time, because its processes are new."""
        self.round_began_s = self.timetable.since_start_s(began)
        for process, downtimes in self.downtimes.items():
            self.downtimes[process] = [each for each in downtimes if self.round_began_s < each.until]

    def _queue_restart(self, fault: Restart) -> None:
        self.due_restarts[fault.process].append(fault)
        self._agenda.notify([fault.process])

    def _confirm(self, process: int, fault: Fault) -> None:
        if process not in self.crashed:  # nothing strikes a process that is gone
            self._applied[fault] = max(0.0, self.timetable.elapsed_s)

    def take_restart(self, process: int) -> Restart:
        """Remove and return the first due restart of a process, which the caller applies."""
        fault = self.due_restarts[process].popleft()
        self._restart_times[process].remove(fault.at)
        with self._lock:
            self._confirm(process, fault)
        return fault

    def confirm_downtime(self, fault: Down) -> None:
        """Record that the caller has taken a process down."""
        with self._lock:
            self._confirm(fault.process, fault)

    def will_restart(self, process: int, before_s: float = math.inf) -> bool:
        """Return whether a restart of a process is due, or one or the end of a downtime is planned before a time."""
        if (downtimes := self.downtimes.get(process)) and downtimes[0].until < before_s:
            return True
        times = self._restart_times.get(process, ())
        return bool(times) and (bool(self.due_restarts[process]) or min(times) < before_s)

    def take_applied(self) -> dict[Fault, float]:
        """Return the faults that have been applied since the previous call, with their times."""
        with self._lock:
            applied, self._applied = self._applied, {}
        return applied

    def seconds_to_freeze(self, process: int) -> float:
        """Return for how long a process's host may be stopped. It must run again to report a crash."""
        until = min(self.paused.get(process, 0.0), self._crash_times.get(process, math.inf))
        return until - self.timetable.elapsed_s if self.gets_signals and process not in self.crashed else 0.0
