"""Omega for live processes, by heartbeats in memory (P18, section 5: who is timely is seen by reading).

Every process increments a counter of its own on every memory and reads everybody's, each on a thread and
over connections of its own, so that a busy protocol neither delays heartbeats nor is delayed by them. A
process whose counter did not move for ``patience`` of the *observer's* own steps is suspected; when it moves
again it is trusted again and its patience grows, so that false suspicions end. The leader is the least
process that is not suspected.

Nobody tells the survivors that a leader died; but if it is silent and on the same host, the kernel is asked
whether it was killed. The others wait for a mutex that the leader holds: so they know at once. With a process on
another host patience is what its death costs, and a cut between machines says nothing of how slow it is. So its
patience grows in even steps, where that of a process here doubles, and half of it is forgotten after a calm time.

Without memories the counters travel as messages.
"""

from __future__ import annotations

import contextlib
import math
import os
import signal
import threading
from collections.abc import Callable, Mapping, Sequence
from itertools import cycle
from pathlib import Path
from typing import Any, NamedTuple, Protocol

import msgspec

from rayrdma.actors.process.robust_mutex import RobustMutex
from rayrdma.model.operations import READ_REGION, WRITE, Kind
from rayrdma.model.outcomes import NAK
from rayrdma.model.permissions import everyone
from rayrdma.model.process import LIFE
from rayrdma.model.regions import UNREADABLE, Record, Region
from rayrdma.transports.connection import PENDING, Connection
from rayrdma.transports.links import Inbox, Outbox

HEARTBEATS = "heartbeats"
PERIOD = 0.002
PATIENCE, LITTLE_PATIENCE = 30, 10
"""So many steps without a heartbeat are a death, at first; the second where steps are long."""
CALM = 300
"""So many heartbeats in a row, each within a quarter of the patience, show that half of it will do."""
NEW = 2
"""Steps after which others have seen that a process is there."""
HANGS = 10.0
"""Seconds of a process in one and the same step."""
DEAD = math.inf
"""For so many steps a process is silent that was killed."""
STATE, FLAGS, SIGNALS = 0, 6, 28
"""Of the fields of /proc/PID/stat, those after the name."""
EXITING, KILLED = 0x4, 0x400
"""PF_EXITING and PF_SIGNALED of the kernel."""
TO_BE_KILLED = 1 << signal.SIGKILL - 1
"""Among the signals that the process will get as soon as it runs."""

OPEN = 100
"""So many processes are known at a time by a file that is kept open; that of the first one is closed then."""


def heartbeat_region(n: int) -> Region:
    """One counter a process."""
    return Region(HEARTBEATS, registers=n, of=int, permission=everyone(n), register_bytes=16)


class Board(Protocol):
    """Where heartbeats are shown."""

    def show(self, count: int) -> None:
        """Show this process's own count."""

    def look(self) -> Mapping[int, int]:
        """The highest count of each process that could be seen in this step."""


class Beating(NamedTuple):
    """An operation on the heartbeats; no protocol waits for it."""

    kind: Kind
    register: int
    argument: int | None
    region: str = HEARTBEATS


LOOK = Beating(READ_REGION, 0, None)


class MemoryBoard:
    """Counters in registers on every memory; any memory that answers will do.

    They are shown on all. Who has memories on its own machine looks at those alone, at one in each step.
    """

    def __init__(self, owner: int, connections: Sequence[Connection]) -> None:
        self._owner = owner
        self._connections = connections
        everywhere = range(len(connections))
        near = [[memory] for memory in everywhere if connections[memory].transport == "shm"]
        self._looks = cycle(near or [everywhere])
        self._busy: list[Beating | None] = [None] * len(connections)
        self._unread: set[int] = set()  # memories on which a write was under way when it was time to read
        self._seen: dict[int, int] = {}

    def show(self, count: int) -> None:
        """Write on every memory whose earlier operation is over. Where answers take a while, reads take turns."""
        for memory in range(len(self._connections)):
            self._post(memory, LOOK if memory in self._unread else Beating(WRITE, self._owner, count))

    def look(self) -> Mapping[int, int]:
        """Read all counters where it is time to, if no earlier operation is under way there."""
        for memory in next(self._looks):
            if self._busy[memory] is not LOOK:
                self._unread.add(memory)
            self._post(memory, LOOK)
        return self._seen

    def _post(self, memory: int, operation: Beating) -> None:
        """Have an operation carried out, unless an earlier one is under way there."""
        connection = self._connections[memory]
        if self._busy[memory] is not None:
            self._take(memory, connection.poll())
        if self._busy[memory] is None:
            self._busy[memory] = operation
            self._unread.discard(memory)
            self._take(memory, connection.post(operation))

    def _take(self, memory: int, response: Any) -> None:
        if response is PENDING:
            return
        operation, self._busy[memory] = self._busy[memory], None
        if operation is not None and operation.kind == READ_REGION and response is not NAK:
            for process, count in enumerate(response):
                if count is not None and count > self._seen.get(process, -1):
                    self._seen[process] = count


class Beat(Record, frozen=True):
    """A heartbeat as a message."""

    count: int


_decode_beat = msgspec.msgpack.Decoder(Beat).decode


class MessageBoard:
    """Counters by messages, where there is no memory."""

    def __init__(self, owner: int, n: int, inbox: Inbox, outbox: Outbox) -> None:
        self._others = [process for process in range(n) if process != owner]
        self._inbox = inbox
        self._outbox = outbox
        self._inbox.start(0)
        self._seen: dict[int, int] = {}

    def show(self, count: int) -> None:
        """Send it to everybody."""
        for other in self._others:
            self._outbox.send(other, 0, 0, Beat(count))

    def look(self) -> Mapping[int, int]:
        """Take what has come."""
        while (envelope := self._inbox.receive()) is not None:
            with contextlib.suppress(*UNREADABLE):
                count = _decode_beat(envelope.payload).count
                self._seen[envelope.sender] = max(count, self._seen.get(envelope.sender, -1))
        return self._seen


def is_ending(pid: int) -> bool:
    """Whether a process of this host was killed. Until all its threads are gone takes longer; this is known at once."""
    return _is(pid, "ZX")


def pid_namespace() -> str:
    """The same for two processes exactly if both know any process by the same number: one kernel, one container."""
    boot = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    return f"{boot}/{os.readlink('/proc/self/ns/pid')}"


def goes_on(pid: int) -> bool:
    """Whether a process of this host lives, and was not stopped by a signal or a debugger."""
    return not _is(pid, "ZXTt")


def _is(pid: int, states: str) -> bool:
    """Whether a process is in one of these states of the kernel, or was killed."""
    fields = _stat(pid).rpartition(b")")[2].split()
    if fields and not (int(fields[FLAGS]) & (EXITING | KILLED) or int(fields[SIGNALS]) & TO_BE_KILLED):
        return fields[STATE].decode() in states
    _stats.pop(pid, None)
    return True


class _Stat:
    """/proc/PID/stat, kept open: to read it again takes a sixth of the time."""

    def __init__(self, pid: int) -> None:
        self.file = os.open(f"/proc/{pid}/stat", os.O_RDONLY)

    def __del__(self) -> None:
        with contextlib.suppress(AttributeError):  # it could not be opened
            os.close(self.file)


_stats: dict[int, _Stat] = {}


def _stat(pid: int) -> bytes:
    """What the kernel tells of the process that has this number now; empty: there is none."""
    for _ in range(2):
        try:
            stat = _stats.get(pid) or _stats.setdefault(pid, _Stat(pid))
            if len(_stats) > OPEN:
                _stats.pop(next(iter(_stats)), None)
            return os.pread(stat.file, 1000, 0)
        except OSError:  # it has ended, and there may be another one of that number
            _stats.pop(pid, None)
    return b""


class LiveOmega(threading.Thread):
    """The failure detector of one process. ``leader`` is its output.

    Args:
        process: whose it is.
        n: how many processes.
        board: where heartbeats are shown.
        period: seconds between two steps.
        pid: gives the operating system's number of a process of this host, 0 if there is no such process now, or None
            if that is not known.
        steps: how many the process has taken, whose code may never return from one; None: it has nothing to do.
        life: of this process; it counts on from there.
        changed: is called on this thread when the leader is another one: with whether the one before was ever heard of.
        patience: so many steps without a heartbeat are a death, at first.
        mutex: gives the one that a process of this host holds for as long as it lives, if it has one.
    """

    def __init__(
        self,
        process: int,
        n: int,
        board: Board,
        period: float = PERIOD,
        pid: Callable[[int], int | None] = lambda process: None,
        steps: Callable[[], int | None] = lambda: None,
        life: int = 0,
        changed: Callable[[bool], None] = lambda led: None,
        patience: int = PATIENCE,
        mutex: Callable[[int], RobustMutex | None] = lambda process: None,
    ) -> None:
        super().__init__(name=f"omega-p{process}", daemon=True)
        self.leader = 0
        self._process = process
        self._board = board
        self._period = period
        self._pid = pid
        self._changed = changed
        self._mutex = mutex
        self._steps = steps
        self._step: int | None = None
        self._stood = 0.0
        self._count = life * LIFE
        self._last = [-1] * n
        self._silent: list[float] = [0] * n
        self._first_patience, self._patience = patience, [patience] * n
        self._calm = [0] * n
        self._holds: RobustMutex | None = None  # what the leader holds
        self._new = NEW if life > 1 else 0  # for so many steps others may not know of this process
        self._stopped = threading.Event()

    def run(self) -> None:
        """Beat and look, until stopped."""
        if (own := self._mutex(self._process)) is not None:
            own.hold()
            self._held = own  # what the kernel shall free has to stay in memory for longer than this thread
        while not self._stopped.is_set():
            if not self._hangs():
                self._count = self._next_count()
                self._board.show(self._count)
            self.step(self._board.look())
            self._new = max(0, self._new - 1)
            self._rest()

    def _next_count(self) -> int:
        return self._count + 1

    def _missed(self, process: int) -> float:
        """How many heartbeats of a process are missing after one more step without any."""
        return 1

    def _rest(self) -> None:
        """Until the next step, or until the leader is killed."""
        if self.leader != self._process and self._holds is None:
            self._holds = self._mutex(self.leader)
        if self.leader != self._process and self._holds is not None:
            if self._holds.outlives(self._period):
                self._bury(self.leader)
                self._new = 0
        else:
            self._sleep()

    def _sleep(self) -> None:
        self._stopped.wait(self._period)

    def _bury(self, process: int) -> None:
        """Suspect it for ever in this life."""
        self._last[process] |= LIFE - 1  # no count of this life is a heartbeat any more
        self._silent[process] = DEAD
        self._holds = None

    def _hangs(self) -> bool:
        """Whether the process has been in one step for so long that others should lead. Looks are counted, not timed: a
        process that was stopped does not hang."""
        step = self._steps()
        if step is None or step != self._step:
            self._step, self._stood = step, 0.0
            return False
        self._stood += self._period
        return self._stood >= HANGS

    def step(self, counts: Mapping[int, int]) -> None:
        """Take the counts of one look into account."""
        for process in range(len(self._last)):
            count = counts.get(process, -1)
            if process == self._process or count > self._last[process]:
                if self._patience[process] <= self._silent[process] < DEAD:
                    self._relent(process)
                elif self._patience[process] > self._first_patience:
                    self._forget(process)
                self._last[process] = count
                self._silent[process] = 0
            elif self._silent[process] < self._patience[process]:
                self._silent[process] += self._missed(process)
                if process == self.leader and self._was_killed(process):
                    self._bury(process)
                elif process == self.leader and self._stands_still(process):
                    self._silent[process] = self._patience[process]
        leader = self._first_trusted()
        while leader not in (self.leader, self._process) and self._was_killed(leader):
            self._bury(leader)  # else who comes late would need a step for each that led before
            leader = self._first_trusted()
        if leader != self.leader:
            led, self.leader, self._holds = self._last[self.leader] >= 0, leader, None
            self._changed(led)

    def _first_trusted(self) -> int:
        """The least process that is not suspected, as it never is by itself. Who is new lets others lead, if any live:
        they would go on beside it."""
        trusted = (q for q, silent in enumerate(self._silent) if silent < self._patience[q] or q == self._process)
        return next((q for q in trusted if q != self._process or not self._new), self._process)

    def _was_killed(self, process: int) -> bool:
        """Whether the kernel says so."""
        pid = self._pid(process)
        return pid is not None and is_ending(pid)

    def _stands_still(self, process: int) -> bool:
        """Whether the kernel says that a signal or a debugger has stopped it."""
        pid = self._pid(process)
        return pid is not None and not goes_on(pid)

    def _relent(self, process: int) -> None:
        """Have more patience with a process that was suspected falsely."""
        most = 2 * self._first_patience if self._pid(process) is None else self._patience[process]
        self._patience[process] += min(self._patience[process], most)
        self._calm[process] = 0

    def _forget(self, process: int) -> None:
        """Have less patience again with a process that has been quick for long."""
        quick = 4 * self._silent[process] < self._patience[process]
        self._calm[process] = self._calm[process] + 1 if quick else 0
        if self._calm[process] == CALM:
            self._calm[process] = 0
            if self._pid(process) is None:  # else the kernel tells of its death, and patience costs nothing
                self._patience[process] //= 2

    def trusted(self) -> int:
        """How many processes are not suspected."""
        return sum(silent < patience for silent, patience in zip(self._silent, self._patience, strict=True))

    def stop(self) -> None:
        """Beat no more."""
        self._stopped.set()
