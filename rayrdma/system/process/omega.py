"""Omega, the leader-electing failure detector, for live processes, based on heartbeats in memory.

As in P18, section 5, a process finds out which processes are timely by reading. Every process increments its own
counter on every memory and reads all counters. It does so on a separate thread and over separate connections, so that
the protocol and the heartbeats do not delay each other. A process is suspected if its counter has not changed for
``timeout_steps`` steps of the *observer*. If the counter changes again, the process is trusted again and its timeout
grows, so that false suspicions eventually stop. The leader is the lowest-numbered process that is not suspected.
Replicated actors replace that last rule, in ``replica/election.py``.

Nothing notifies the survivors that a leader has died. If a silent leader is on the same host, however, the observer
asks the kernel whether it was killed. Followers also wait on a mutex that the leader holds, so they learn of its death
at once. The death of a process on another host is detected only by the timeout, and a network partition says nothing
about how slow that process is. Its timeout therefore grows by a bounded amount each time, whereas that of a local
process doubles, and it is halved again after a period of prompt heartbeats.

A leader that is executing a call keeps leading, however long the call takes, because a failover would discard its work.
The call may hold the GIL and so stop the heartbeats. Observers therefore check a silent process with ``is_executing``.

The laboratory runs one detector for all processes of an actor, and sends its counters as messages.

A *step* of the detector is one pass of its loop: publish a heartbeat, read the others, and sleep. An *incarnation* is
one lifetime of a process, between two restarts.
"""

from __future__ import annotations

import contextlib
import math
import os
import signal
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import cycle
from pathlib import Path
from typing import Any, NamedTuple, Protocol

from rayrdma.model.operations import READ_REGION, WRITE, Kind
from rayrdma.model.outcomes import NAK
from rayrdma.model.permissions import everyone
from rayrdma.model.process import COUNTS_PER_INCARNATION
from rayrdma.model.regions import Region
from rayrdma.system.process.robust_mutex import RobustMutex
from rayrdma.transports.connection import PENDING, Connection

HEARTBEATS = "heartbeats"
HEARTBEAT_PERIOD_S = 0.002
SUSPICION_TIMEOUT_STEPS, SHORT_SUSPICION_TIMEOUT_STEPS = 30, 10
"""The initial number of steps without a heartbeat after which a process is suspected. The second value is for detectors
with a long period between steps.
"""
HEARTBEATS_BEFORE_TIMEOUT_DECAY = 300
"""The number of consecutive prompt heartbeats after which a remote process's increased timeout is halved. A heartbeat
is prompt if it arrives within a quarter of the timeout.
"""
RESTART_GRACE_STEPS = 2
"""The number of steps after which the other processes can be assumed to have seen a restarted process's heartbeat."""
HANG_TIMEOUT_S = 10.0
"""A process that spends this many seconds in one step of its protocol code counts as hung, unless it is executing a
call. It then stops sending heartbeats, so that another process takes over.
"""
EXECUTION_CHECK_AFTER_S = 2.0
"""How long one step of a process's protocol code must last before the detector checks whether it executes a call."""
DEAD_SILENCE_STEPS = math.inf
"""The count of silent steps that is recorded for a process that is known to be dead. It exceeds every timeout."""
STATE, FLAGS, SIGNALS = 0, 6, 28
"""Indexes into the fields of /proc/PID/stat, counted from the first field after the process name."""
EXITING, KILLED = 0x4, 0x400
"""The kernel's process flags PF_EXITING and PF_SIGNALED."""
SIGKILL_PENDING = 1 << signal.SIGKILL - 1
"""The bit for SIGKILL in a process's mask of pending signals."""

MAX_OPEN_STAT_FILES = 100
"""The maximum number of /proc/PID/stat files that are kept open. Beyond it, the oldest is closed."""


def heartbeat_region(n: int) -> Region:
    """Return the memory region for the heartbeats of ``n`` processes, with one counter per process."""
    return Region(HEARTBEATS, registers=n, of=int, permission=everyone(n), register_bytes=16)


class Board(Protocol):
    """The medium through which processes publish and read heartbeat counters."""

    def show(self, count: int) -> None:
        """Publish this process's heartbeat count."""

    def look(self) -> Mapping[int, int]:
        """Return the highest heartbeat count that has been seen so far for each process."""


class HeartbeatOperation(NamedTuple):
    """A memory operation on the heartbeat region. No protocol task waits for it."""

    kind: Kind
    register: int
    argument: Any
    region: str = HEARTBEATS


READ_HEARTBEATS = HeartbeatOperation(READ_REGION, 0, None)


class MemoryBoard:
    """Heartbeat counters that are stored in registers on every memory, so that any one responsive memory is enough.

    A process writes its counter to all memories. If some memories are on its own node, it reads only those, one per
    step in rotation. Otherwise it reads all memories in every step.
    """

    def __init__(self, owner: int, connections: Sequence[Connection]) -> None:
        self._owner = owner
        self._connections = connections
        everywhere = range(len(connections))
        local = [[memory] for memory in everywhere if connections[memory].transport == "shm"]
        self._looks = cycle(local or [everywhere])
        self._busy: list[HeartbeatOperation | None] = [None] * len(connections)
        self._unread: set[int] = set()  # memories that were due for a read while a write was in flight
        self._seen: dict[int, int] = {}

    def show(self, count: int) -> None:
        """Write the heartbeat count to every memory that has no operation in flight.

        If a read of a memory had to be postponed, send that read instead. Otherwise the writes would starve the reads
        on a slow memory.
        """
        write = HeartbeatOperation(WRITE, self._owner, self._register_value(count))
        for memory in range(len(self._connections)):
            self._post(memory, READ_HEARTBEATS if memory in self._unread else write)

    def _register_value(self, count: int) -> object:
        return count

    def look(self) -> Mapping[int, int]:
        """Start reading the memories that are due in this step. Return each process's highest known count."""
        for memory in next(self._looks):
            self._read(memory)
        return self._seen

    def _is_reading(self, memory: int) -> bool:
        return self._busy[memory] is READ_HEARTBEATS

    def _read(self, memory: int) -> None:
        if not self._is_reading(memory):
            self._unread.add(memory)
        self._post(memory, READ_HEARTBEATS)

    def _post(self, memory: int, operation: HeartbeatOperation) -> None:
        """Send an operation to a memory, unless an earlier operation is still in flight there."""
        self._collect(memory)
        if self._busy[memory] is None:
            self._busy[memory] = operation
            self._unread.discard(memory)
            self._take(memory, self._connections[memory].post(operation))

    def _collect(self, memory: int) -> None:
        if self._busy[memory] is not None:
            self._take(memory, self._connections[memory].poll())

    def _take(self, memory: int, response: Any) -> None:
        if response is PENDING:
            return
        operation, self._busy[memory] = self._busy[memory], None
        if operation is not None and operation.kind == READ_REGION and response is not NAK:
            self._on_read(memory, response)

    def _on_read(self, memory: int, registers: Sequence[Any]) -> None:
        for process, count in enumerate(registers):
            if count is not None and count > self._seen.get(process, -1):
                self._seen[process] = count


def is_process_dead(pid: int) -> bool:
    """Return whether a process on this host has exited or been killed, even if its threads are not all gone yet."""
    return _is_dead_or_in_state(pid, "ZX")


def pid_namespace() -> str:
    """Return an id that is equal for two processes exactly if they share a kernel and a PID namespace."""
    boot = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    try:
        return f"{boot}/{os.readlink('/proc/self/ns/pid')}"
    except FileNotFoundError:  # the kernel was built without PID namespaces
        return boot


def is_process_running(pid: int) -> bool:
    """Return whether a process on this host is alive and has not been stopped by a signal or a debugger."""
    return not _is_dead_or_in_state(pid, "ZXTt")


def _is_dead_or_in_state(pid: int, states: str) -> bool:
    """Return whether a process is in one of the given kernel states, has been killed, or does not exist."""
    fields = _stat(pid).rpartition(b")")[2].split()
    if fields and not (int(fields[FLAGS]) & (EXITING | KILLED) or int(fields[SIGNALS]) & SIGKILL_PENDING):
        return fields[STATE].decode() in states
    _stats.pop(pid, None)
    return True


class _Stat:
    """An open /proc/PID/stat file. Reading it again takes a sixth of the time of opening and reading it."""

    def __init__(self, pid: int) -> None:
        self.file = os.open(f"/proc/{pid}/stat", os.O_RDONLY)

    def __del__(self) -> None:
        with contextlib.suppress(AttributeError):  # os.open failed in __init__, so there is nothing to close
            os.close(self.file)


_stats: dict[int, _Stat] = {}


def _stat(pid: int) -> bytes:
    """Return /proc/PID/stat of the process that now has this PID, or empty bytes if there is no such process."""
    for _ in range(2):
        try:
            stat = _stats.get(pid) or _stats.setdefault(pid, _Stat(pid))
            if len(_stats) > MAX_OPEN_STAT_FILES:
                _stats.pop(next(iter(_stats)), None)
            return os.pread(stat.file, 1000, 0)
        except OSError:  # the process has exited; reopen the file, because its PID may have been reused
            _stats.pop(pid, None)
    return b""


class LiveOmega:
    """The failure detector of one process, which runs on its own thread. Its output is the attribute ``leader``.

    Args:
        process: the id of the process that runs this detector.
        n: the number of processes.
        board: the medium through which heartbeats are published and read.
        period: seconds between two steps of the detector.
        pid: maps a process id to its PID on this host. It returns 0 if the process is not running now, and None if the
            PID is unknown.
        steps: returns how many steps this process's protocol has taken, or None if it is idle. The detector uses it to
            notice code that hangs in a step.
        life: the incarnation of this process. Each incarnation's heartbeat counts start above those of the previous
            one.
        changed: called on this thread when the leader changes. Its argument is True if a heartbeat of the previous
            leader was ever seen.
        timeout_steps: the initial number of steps without a heartbeat after which a process is suspected.
        mutex: maps a process id to the mutex that the process holds while it is alive, or to None if it has none on
            this host.
        is_executing: maps a process id to whether that process is running, and inside a call that is not committed.
    """

    def __init__(
        self,
        process: int,
        n: int,
        board: Board,
        period: float = HEARTBEAT_PERIOD_S,
        pid: Callable[[int], int | None] = lambda process: None,
        steps: Callable[[], int | None] = lambda: None,
        life: int = 0,
        changed: Callable[[bool], None] = lambda led: None,
        timeout_steps: int = SUSPICION_TIMEOUT_STEPS,
        mutex: Callable[[int], RobustMutex | None] = lambda process: None,
        is_executing: Callable[[int], bool] = lambda process: False,
    ) -> None:
        self.thread = threading.Thread(target=self._run, name=f"omega-p{process}", daemon=True)
        self.leader = 0
        self._process = process
        self._board = board
        self._period = period
        self._pid = pid
        self._changed = changed
        self._mutex = mutex
        self._steps = steps
        self._is_executing = is_executing
        self._step: int | None = None
        self._stuck_seconds = 0.0
        self._count = life * COUNTS_PER_INCARNATION
        self._last = [-1] * n
        self._silent: list[float] = [0] * n
        self._first_timeout, self._timeouts = timeout_steps, [timeout_steps] * n
        self._calm = [0] * n
        self._leader_mutex: RobustMutex | None = None  # the mutex that the current leader holds
        # The remaining steps during which the others may not have seen this restarted process's heartbeat.
        self._new = RESTART_GRACE_STEPS if life > 1 else 0
        self._stopped = threading.Event()

    def start(self) -> None:
        """Publish and read heartbeats until `stop` is called."""
        self.thread.start()

    def _run(self) -> None:
        if (own := self._mutex(self._process)) is not None:
            own.hold()
            self._held = own  # keep the mutex mapped after this thread exits, so that the kernel can release it
        while not self._stopped.is_set():
            if not self._is_unfit():
                self._send_heartbeat()
            self.step(self._board.look())
            self._new = max(0, self._new - 1)
            self._wait_for_next_step()

    def _send_heartbeat(self) -> None:
        self._count = self._next_count()
        self._board.show(self._count)

    def _next_count(self) -> int:
        return self._count + 1

    def _missed(self, process: int) -> float:
        """Return the number of missed heartbeats to add for a process that was silent in this step."""
        return 1

    def _wait_for_next_step(self) -> None:
        """Sleep until the next step is due, or until the leader dies."""
        is_watched = self.leader != self._process and self._silent[self.leader] < DEAD_SILENCE_STEPS
        if is_watched and self._leader_mutex is None:
            self._leader_mutex = self._mutex(self.leader)
        if is_watched and self._leader_mutex is not None:
            if self._leader_mutex.wait_for_holder_death(self._period):
                self._mark_dead(self.leader)
                self._new = 0
        else:
            self._sleep()

    def _sleep(self) -> None:
        self._stopped.wait(self._period)

    def _mark_dead(self, process: int) -> None:
        """Mark a process as dead: it stays suspected until a new incarnation of it sends a heartbeat."""
        # Skip to the highest count of the dead incarnation, so that its late heartbeats are ignored.
        self._last[process] |= COUNTS_PER_INCARNATION - 1
        self._silent[process] = DEAD_SILENCE_STEPS
        self._leader_mutex = None

    def _is_unfit(self) -> bool:
        """Return whether this process's protocol code is stuck in one step for so long that another should lead.

        The time is derived from the number of checks, not from the clock, so a process that was paused by a signal does
        not count as hung.
        """
        step = self._steps()
        if step is None or step != self._step:
            self._step, self._stuck_seconds = step, 0.0
            return False
        # An idle protocol steps less often than the detector, so skip the check while the delay is still short.
        is_excused = self._stuck_seconds >= EXECUTION_CHECK_AFTER_S and self._is_executing(self._process)
        self._stuck_seconds = 0.0 if is_excused else self._stuck_seconds + self._period
        return self._stuck_seconds >= HANG_TIMEOUT_S

    def step(self, counts: Mapping[int, int]) -> None:
        """Update the suspicions and the leader from one reading of the heartbeat counts."""
        for process in range(len(self._last)):
            count = counts.get(process, -1)
            if process == self._process or count > self._last[process]:
                self._on_heartbeat(process, count)
            elif self._silent[process] < self._timeouts[process]:
                self._silent[process] += self._missed(process)
                if process == self.leader and self._was_killed(process):
                    self._mark_dead(process)
                elif process == self.leader and self._is_paused(process):
                    self._silent[process] = self._timeouts[process]
                elif self._has_missed_heartbeat(process) and self._is_vouched_for(process):
                    self._silent[process] = 0
        self._elect()

    def _on_heartbeat(self, process: int, count: int) -> None:
        if self._timeouts[process] <= self._silent[process] < DEAD_SILENCE_STEPS:
            self._increase_timeout(process)
        elif self._timeouts[process] > self._first_timeout:
            self._decay_timeout(process)
        self._last[process] = count
        self._silent[process] = 0

    def _elect(self) -> None:
        """Update `leader` from the suspicions."""
        leader = self._first_trusted()
        while leader not in (self.leader, self._process) and self._was_killed(leader):
            # Skip all dead processes now; a late starter would otherwise need one step for each.
            self._mark_dead(leader)
            leader = self._first_trusted()
        if leader != self.leader:
            led, self.leader, self._leader_mutex = self._last[self.leader] >= 0, leader, None
            self._changed(led)

    def _first_trusted(self) -> int:
        """Return the lowest-numbered process that is not suspected. A process never suspects itself.

        A process that has just restarted defers to any other trusted process. The others have not seen it yet, so there
        would otherwise be two leaders.
        """
        return next((q for q in self._trusted_processes() if q != self._process or not self._new), self._process)

    def _trusted_processes(self) -> Iterator[int]:
        return (q for q, silent in enumerate(self._silent) if silent < self._timeouts[q] or q == self._process)

    def _was_killed(self, process: int) -> bool:
        """Return whether the kernel reports the process as killed or gone. Return False if its PID is unknown."""
        pid = self._pid(process)
        return pid is not None and is_process_dead(pid)

    def _is_paused(self, process: int) -> bool:
        """Return whether the kernel reports that the process is not running, as after SIGSTOP or under a debugger."""
        pid = self._pid(process)
        return pid is not None and not is_process_running(pid)

    def _has_missed_heartbeat(self, process: int) -> bool:
        """Return whether a heartbeat is overdue from the leader, or from another process that has ever sent one."""
        return self._silent[process] >= 1 and (process == self.leader or self._last[process] >= 0)

    def _is_vouched_for(self, process: int) -> bool:
        """Return whether a process that has missed a heartbeat is known to be executing a call."""
        return self._is_executing(process)

    def _increase_timeout(self, process: int) -> None:
        """Increase the timeout of a process that was wrongly suspected."""
        max_increase = 2 * self._first_timeout if self._pid(process) is None else self._timeouts[process]
        self._timeouts[process] += min(self._timeouts[process], max_increase)
        self._calm[process] = 0

    def _decay_timeout(self, process: int) -> None:
        """Halve the increased timeout of a remote process once its heartbeats have been prompt for a long time."""
        quick = 4 * self._silent[process] < self._timeouts[process]
        self._calm[process] = self._calm[process] + 1 if quick else 0
        if self._calm[process] == HEARTBEATS_BEFORE_TIMEOUT_DECAY:
            self._calm[process] = 0
            # A local process keeps its long timeout, because the kernel reports its death anyway.
            if self._pid(process) is None:
                self._timeouts[process] //= 2

    def trusted(self) -> int:
        """Return how many processes are not suspected."""
        return len([*self._trusted_processes()])

    def stop(self) -> None:
        """Stop sending heartbeats, and let the thread exit."""
        self._stopped.set()
