"""The inputs of the failure detector of a live process: heartbeats in memory, and what the kernel knows of a process.

As in P18, section 5, a process finds out which processes are timely by reading. Every process increments its own
counter on every memory and reads all counters. It does so on a separate thread and over separate connections, so that
the protocol and the heartbeats do not delay each other. `rayrdma.system.failure_detector` decides whom to suspect.
"""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Callable, Mapping, Sequence
from itertools import cycle
from pathlib import Path
from typing import Any, NamedTuple

from rayrdma.model.operations import READ_REGION, WRITE, Kind
from rayrdma.model.outcomes import NAK
from rayrdma.system.failure_detector import Probes
from rayrdma.transports.connection import PENDING, Connection

HEARTBEATS = "heartbeats"
STATE, FLAGS, SIGNALS = 0, 6, 28
"""Indexes into the fields of /proc/PID/stat, counted from the first field after the process name."""
EXITING, KILLED = 0x4, 0x400
"""The kernel's process flags PF_EXITING and PF_SIGNALED."""
SIGKILL_PENDING = 1 << signal.SIGKILL - 1
"""The bit for SIGKILL in a process's mask of pending signals."""

MAX_OPEN_STAT_FILES = 100
"""The maximum number of /proc/PID/stat files that are kept open. Beyond it, the oldest is closed."""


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


def kernel_probes(pid_of: Callable[[int], int | None], is_vouched_for: Callable[[int], bool]) -> Probes:
    """Return probes that ask the kernel. ``pid_of`` returns 0 for a process that is not running, and None if remote."""
    return Probes(
        is_local=lambda process: pid_of(process) is not None,
        is_dead=lambda process: (pid := pid_of(process)) is not None and is_process_dead(pid),
        is_paused=lambda process: (pid := pid_of(process)) is not None and not is_process_running(pid),
        is_vouched_for=is_vouched_for,
    )
