"""The files that show which call a replica's process is running, and which calls have killed a process.

A *marker* (``note-PID``) is set while the process runs a user's code. A *strike* (``strike-*``) records that a process
died, or was killed by a watchdog, with its marker set. Both are in the log's shared-memory directory.
``replica/watchdog.py`` writes the markers and judges the strikes.

Processes share no lock: a marker's flag is set last, and a strike file appears atomically.
"""

from __future__ import annotations

import contextlib
import os
import struct
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import msgspec

from rayrdma.framework.core.coroutines.named_calls import MAX_ID_CHARS
from rayrdma.framework.core.state_machine.outbox_records import OUTBOX_PREFIX
from rayrdma.framework.core.state_machine.outcomes import LOOP_COMMANDS
from rayrdma.model.regions import ENCODE, Record
from rayrdma.system.process.omega import is_process_dead, is_process_running

STRIKE_LIFETIME_S = 30.0
"""How long a strike counts before it expires."""
CRASHED_TWICE = "crashed its process twice"
MAX_METHOD_BYTES = 100
"""A marker holds this much of a method's name."""
OUTER_CALL_LAYOUT = struct.Struct(f"=??QdI16s{MAX_METHOD_BYTES}s")
NESTED_CALL_LAYOUT = struct.Struct(f"=Q16s{MAX_METHOD_BYTES}s")
CALL_LAYOUT = struct.Struct(f"{OUTER_CALL_LAYOUT.format}{NESTED_CALL_LAYOUT.format[1:]}??")
TASK_LAYOUT = struct.Struct(f"=Q??{4 * MAX_ID_CHARS}s")
MARKER_LAYOUT = struct.Struct(f"{CALL_LAYOUT.format}{TASK_LAYOUT.format[1:]}?")
STARTED_CALL_LAYOUT = struct.Struct(f"=2xQdI16s{MAX_METHOD_BYTES}s{NESTED_CALL_LAYOUT.size}x??{TASK_LAYOUT.size}x")
"""`MARKER_LAYOUT` without the fields that are zero when a call starts, and without the last, which never changes."""
TASK, CLEANUP = "@task", "@cleanup"
"""Stand for the method in the `CallKey` of a task, before and after its cancellation."""


class CallMarker(NamedTuple):
    """The marker that says which call a process is running, as it is laid out in shared memory.

    Attributes:
        stands: whether the marker is set, that is, the call is still running.
        collects: whether Python's garbage collector is running. That time is not charged to the call.
        number: a counter that increases with each marker that the process sets.
        seconds: the time limit of the call; 0 for no limit.
        checksum: a checksum of the call's arguments.
        origin: the actor id of the pool's member that was called; empty for a stand-alone actor.
        method: the name of the method that was called.
        inner: a counter that identifies the nested call to another member that is running now; 0 if there is none.
        inner_origin: the actor id of the member that runs the nested call.
        inner_method: the method name of the nested call.
        is_committed: whether the call is already in the log, and is being replayed.
        is_retry: whether this is a first execution, and the process knows that an earlier attempt killed a process.
        task, is_cleanup, call_id: the step of a coroutine that is running now, as in `ExecutionMarkers.set_task`.
        is_task_retry: whether the process knows that an earlier step of that task killed a process.
        is_hosted: whether the process is one of the actor's own, and not a user's program that has joined it.
    """

    stands: bool
    collects: bool
    number: int
    seconds: float
    checksum: int
    origin: bytes
    method: bytes
    inner: int
    inner_origin: bytes
    inner_method: bytes
    is_committed: bool
    is_retry: bool
    task: int
    is_cleanup: bool
    is_task_retry: bool
    call_id: bytes
    is_hosted: bool

    @property
    def is_uncommitted(self) -> bool:
        """Whether a call is running that is not in the log, so that a failover would discard its work."""
        return self.stands and not self.is_committed

    @property
    def is_stand_alone_attempt(self) -> bool:
        """Whether a stand-alone actor's leader is running a call that is not in the log."""
        return self.is_uncommitted and not any(self.origin)


CallKey = tuple[str, str, float, int]
"""Identifies a call across retries: the member's actor id, the method, the time limit and the arguments' checksum."""


def task_key(task: int, is_cleanup: bool) -> CallKey:
    """Return the key of a task, which stays the same whichever command resumes it."""
    return "", CLEANUP if is_cleanup else TASK, 0.0, task


class Strike(Record, frozen=True):
    """Evidence that a call has crashed or hung a process, or that a pool's member has diverged.

    Attributes:
        origin: the actor id of the member that is blamed; empty for a stand-alone actor.
        call: the outermost call that was running: its actor id, method, time limit and checksum of the arguments.
        count: how many strikes this record counts as, 1 or 2.
        why: the reason that the status shows if the member is moved.
        is_committed: whether the call was already in the log.
        reason: what the call did, such as "crashed its process twice".
        cancelled_id: the id by which an operator has cancelled a task; otherwise empty.
    """

    origin: str
    call: CallKey
    count: int
    why: str
    is_committed: bool = False
    reason: str = ""
    cancelled_id: str = ""


_decode_strike = msgspec.msgpack.Decoder(Strike).decode


def marker_path(directory: Path, pid: int) -> Path:
    """Return the path of a process's marker."""
    return directory / f"note-{pid}"


def read_marker(directory: Path, pid: int) -> CallMarker | None:
    """Return the marker of a process on this node, or None if it has none."""
    try:
        with open(marker_path(directory, pid), "rb", buffering=0) as file:
            return CallMarker(*MARKER_LAYOUT.unpack(file.read(MARKER_LAYOUT.size)))
    except (FileNotFoundError, struct.error):
        return None


def read_markers(directory: Path) -> Iterator[tuple[int, CallMarker]]:
    """Yield the pid and the marker of every other process of the log on this node."""
    for pid in sorted(int(name[5:]) for name in os.listdir(directory) if name.startswith("note-")):
        if pid != os.getpid() and (marker := read_marker(directory, pid)) is not None:
            yield pid, marker


def is_executing(directory: Path, pid: int | None) -> bool:
    """Return whether a process on this node is running an uncommitted call, and is neither dead nor paused."""
    with contextlib.suppress(OSError):  # failure detection must continue, for example without file descriptors
        if pid and (marker := read_marker(directory, pid)) is not None:
            return marker.is_uncommitted and is_process_running(pid)
    return False


def has_uncommitted_death(directory: Path) -> bool:
    """Return whether a stand-alone actor's leader has recently died in a call that is not in the log."""
    if any(marker.is_stand_alone_attempt and is_process_dead(pid) for pid, marker in read_markers(directory)):
        return True
    return any(not (strike.origin or strike.is_committed) for _, strike in read_strikes(directory))


def add_strike(directory: Path, name: str, strike: bytes) -> None:
    """Publish a strike to the processes on this node, atomically. Do nothing if a strike of that name exists."""
    temporary = directory / f"new-{os.getpid()}-{threading.get_ident()}"
    with contextlib.suppress(FileNotFoundError, FileExistsError):
        try:
            temporary.write_bytes(strike)
            os.link(temporary, directory / name)
        finally:
            temporary.unlink()


def marker_text(field: bytes) -> str:
    """Return the actor id or method name in a field of a marker."""
    return field[:MAX_METHOD_BYTES].rstrip(b"\0").decode(errors="ignore")


def record_strike(directory: Path, pid: int, marker: CallMarker, count: int, reason: str) -> None:
    """Publish a strike against the member that a marker names: that of the nested call, if one was running."""
    actor_id, method, *inner = map(
        marker_text, (marker.origin, marker.method, marker.inner_origin, marker.inner_method)
    )
    blamed, blamed_method = inner if marker.inner else (actor_id, method)
    call = actor_id, method, marker.seconds, marker.checksum
    why = f"{blamed_method.removeprefix(OUTBOX_PREFIX)} {reason}"
    add_strike(directory, f"strike-{pid}", ENCODE(Strike(blamed, call, count, why, marker.is_committed, reason)))


def record_task_strike(
    directory: Path, pid: int, marker: CallMarker, count: int, reason: str, cancelled_id: str = ""
) -> None:
    """Publish a strike against the task that a marker names. ``reason`` follows "because"."""
    strike = Strike(
        "", task_key(marker.task, marker.is_cleanup), count, reason, reason=reason, cancelled_id=cancelled_id
    )
    add_strike(directory, f"strike-{pid}", ENCODE(strike))


def _renewed_strike(pid: int, marker: CallMarker) -> str:
    """Return the name of a renewed strike. It records where the process died, because its marker is deleted."""
    return f"strike-{pid}-renewed-{marker.number}-{marker.task}"


def has_died_in(directory: Path, pid: int, marker: CallMarker) -> bool:
    """Return whether a process of this node that got an operator's strike has died with this marker still set."""
    with contextlib.suppress(FileNotFoundError):  # the directory is gone if the actor was stopped
        # The marker comes first, because it is deleted only after the strike has been renewed.
        if is_process_dead(pid) and read_marker(directory, pid) == marker:
            return True
        return _renewed_strike(pid, marker) in os.listdir(directory)
    return False


def reap_if_dead(directory: Path, pid: int, marker: CallMarker) -> bool:
    """Return whether a process has died. If so, delete its marker, and record a strike if the marker was set."""
    if not is_process_dead(pid):
        return False
    if marker.is_stand_alone_attempt:
        # An operator's strike must count from now, because the successor may have taken long to load its state.
        with contextlib.suppress(FileNotFoundError):
            add_strike(directory, _renewed_strike(pid, marker), (directory / f"strike-{pid}").read_bytes())
    # A retry counts for both deaths, because the first strike may have expired during a slow call.
    # A new call answers for the tasks that it wakes, because refusing it harms no accepted work.
    if marker.stands and marker.task and marker_text(marker.method) in LOOP_COMMANDS:
        record_task_strike(directory, pid, marker, 2 if marker.is_task_retry else 1, f"it {CRASHED_TWICE}")
    elif marker.stands:
        record_strike(directory, pid, marker, 2 if marker.is_retry else 1, CRASHED_TWICE)
    marker_path(directory, pid).unlink(missing_ok=True)
    return True


def read_strikes(directory: Path) -> Iterator[tuple[Path, Strike]]:
    """Yield the path and the content of each unexpired strike, and delete the expired ones."""
    for path in (directory / name for name in sorted(os.listdir(directory)) if name.startswith("strike-")):
        with contextlib.suppress(FileNotFoundError):
            # A strike dated in the future means that the clock was set back. Expire it too, or it would last too long.
            if not -1 < time.time() - path.stat().st_mtime <= STRIKE_LIFETIME_S:
                path.unlink()
            else:
                yield path, _decode_strike(path.read_bytes())
