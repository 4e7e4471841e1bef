"""Finds the pooled actor that crashes or hangs a process of its pool, so that it can be moved out.

These steps enforce rule N1 in ``pool_machine.py``: a member that hangs or kills a process is moved out, not run again.

1. Before a process runs a member's code, it writes a *marker* to shared memory. It clears the marker afterwards.
2. The `PoolWatchdog` of another process kills the process if one marker stays set for too long.
3. The marker of a dead process becomes a *strike* against the member. A kill by the watchdog counts as two strikes. Any
   other death counts as one, because something unrelated may have killed the process, and as less during a committed
   call. A single strike is withdrawn if the same call later completes.
4. A member with two strikes is a *suspect*. The next leader has it moved out of the pool, to its own processes. If it
   has failed only in a dry run or a read, its committed calls are still executed, so their callers get the results.

Markers (``note-PID``) and strikes (``strike-*``) are files in the pool's shared-memory directory.

Threads and locks: a marker is written by the thread that holds the replica's lock, and each `PoolWatchdog` is a
background job. Processes share no lock: a marker's flag is set last, and a strike file appears atomically.
"""

from __future__ import annotations

import contextlib
import gc
import mmap
import os
import signal
import struct
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple
from zlib import crc32

import msgspec

from rayrdma.actors.objects.common.scheduler import NEVER, Job
from rayrdma.actors.process.omega import is_process_dead, is_process_running
from rayrdma.model.regions import ENCODE, Record
from rayrdma.replication.pools.member_table import DRY_RUN_TIMEOUT_S, EXECUTE_TIMEOUT_S
from rayrdma.replication.pools.members import ExecutionMarkers
from rayrdma.replication.state_machine.outbox_records import OUTBOX_PREFIX

SINGLE_NODE_CHECK_INTERVAL_S = 0.1
"""The interval between two checks by the watchdog of a single-node pool."""
MULTI_NODE_CHECK_INTERVAL_S = 0.02
"""The check interval for a multi-node pool. It is short, so that a strike reaches other nodes before they take over."""
IDLE_CHECK_INTERVAL_S = 0.25
"""The check interval while the pool is idle."""
POOL_IDLE_AFTER_S = 10.0
"""The watchdog considers the pool idle when no other process on this node has set a marker for this long."""
STRIKE_LIFETIME_S = 30.0
"""How long a strike counts against a member before it expires."""
COMMITTED_CALL_WEIGHT = 0.3
"""What a death counts during a committed call, which has passed its dry run and which all replicas execute at once.

Three replicas can be killed twice before the member is blamed, and the call's result is lost.
"""
_OUTER_CALL_LAYOUT, _NESTED_CALL_LAYOUT = struct.Struct("=??QdI16s100s"), struct.Struct("=Q16s100s")
_MARKER_LAYOUT = struct.Struct(_OUTER_CALL_LAYOUT.format + _NESTED_CALL_LAYOUT.format[1:])


class CallMarker(NamedTuple):
    """The marker that says which member's code a process is running, as it is laid out in shared memory.

    Attributes:
        stands: whether the marker is set, that is, the call is still running.
        collects: whether Python's garbage collector is running. That time is not charged to the member.
        number: a counter that increases with each marker that the process sets.
        seconds: the time limit of the call; 0 for no limit.
        checksum: a checksum of the start of the call's arguments.
        origin: the actor id of the member that was called.
        method: the name of the method that was called.
        inner: a counter that identifies the nested call to another member that is running now; 0 if there is none.
        inner_origin: the actor id of the member that runs the nested call.
        inner_method: the method name of the nested call.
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


CallKey = tuple[str, str, float, int]
"""Identifies a call across retries: the member's actor id, the method, the time limit and the arguments' checksum."""


class Strike(Record, frozen=True):
    """Evidence that a member has crashed or hung a process, or has diverged.

    Attributes:
        origin: the actor id of the member that is blamed.
        call: the outermost call that was running: its actor id, method, time limit and checksum of the arguments.
        count: how many strikes this record counts as, 1 or 2.
        why: the reason that the status shows if the member is moved.
    """

    origin: str
    call: CallKey
    count: int
    why: str


_decode_strike = msgspec.msgpack.Decoder(Strike).decode


class SharedMarkers(ExecutionMarkers):
    """The writer of this process's marker, and the reader of the strikes that other processes have left."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self._directory, self._marker_count, self._nested_count = directory, 0, 0
        self._unsafe: set[str] = set()  # the suspects that have failed outside a dry run or a read
        # A strike file of each call that has too few strikes to make a suspect.
        self._calls_with_one_strike: dict[CallKey, Path] = {}
        self._running_call: CallKey | None = None  # the running call; tracked only while some call has one strike
        with open(directory / f"note-{os.getpid()}", "a+b") as file:
            # Allocate now, because touching a sparse page on a full /dev/shm raises SIGBUS.
            os.posix_fallocate(file.fileno(), 0, _MARKER_LAYOUT.size)
            self._marker = mmap.mmap(file.fileno(), _MARKER_LAYOUT.size)
        gc.callbacks[:] = [
            *(each for each in gc.callbacks if getattr(each, "__func__", None) is not SharedMarkers._on_gc),
            self._on_gc,
        ]
        self.refresh_suspects()

    def _on_gc(self, phase: str, info: dict[str, int]) -> None:
        """Record in the marker whether the garbage collector is running. This is a `gc.callbacks` entry."""
        self._marker[1] = phase == "start"

    def start_call(self, origin: str, method: str, seconds: float, arguments: bytes = b"") -> None:
        self._marker_count += 1
        checksum = crc32(arguments[:256])
        _MARKER_LAYOUT.pack_into(
            self._marker,
            0,
            False,
            False,
            self._marker_count,
            seconds,
            checksum,
            origin.encode(),
            method.encode(),
            0,
            b"",
            b"",
        )
        self._marker[0] = True  # set the flag last, so that no other process trusts a half-written marker
        self._running_call = (origin, method, seconds, checksum) if self._calls_with_one_strike else None

    def set_nested_call(self, origin: str = "", method: str = "") -> None:
        self._nested_count += 1
        _NESTED_CALL_LAYOUT.pack_into(
            self._marker, _OUTER_CALL_LAYOUT.size, self._nested_count if origin else 0, origin.encode(), method.encode()
        )

    def end_call(self) -> None:
        self._marker[0] = False
        if self._running_call in self._calls_with_one_strike:
            self._calls_with_one_strike.pop(self._running_call).unlink(missing_ok=True)

    def refresh_suspects(self) -> None:
        with contextlib.suppress(FileNotFoundError):  # the directory is gone if the pool was stopped
            for pid, marker in _read_markers(self._directory):
                _reap_if_dead(self._directory, pid, marker)
            counts = defaultdict[CallKey, float](float)
            for path, strike in _read_strikes(self._directory):
                _, method, seconds, has_arguments = call = strike.call  # loading and pickling have no arguments
                self._calls_with_one_strike[call] = path
                is_committed = has_arguments and seconds == EXECUTE_TIMEOUT_S
                counts[call] += COMMITTED_CALL_WEIGHT if is_committed and strike.count == 1 else strike.count
                if counts[call] >= 2:
                    self.suspects.setdefault(strike.origin, strike.why)
                    if method and not (has_arguments and seconds == DRY_RUN_TIMEOUT_S):
                        self._unsafe.add(strike.origin)
            self._calls_with_one_strike = {
                call: path for call, path in self._calls_with_one_strike.items() if counts[call] < 2
            }

    def may_execute(self, origin: str) -> bool:
        return origin not in self._unsafe

    def mark_suspect(self, origin: str, why: str) -> None:
        super().mark_suspect(origin, why)
        add_strike(self._directory, f"strike-{origin}", ENCODE(Strike(origin, (origin, "", 0.0, 0), 2, why)))


class PoolWatchdog:
    """A job that kills any other process of the pool on this node whose call exceeds its time limit.

    The job starts at once, and runs until the pool's directory is removed.

    Args:
        directory: the pool's shared-memory directory on this node.
        forward_strike: called with the file name and content of each new strike, to send it to the pool's other nodes;
            None for a single-node pool.
        actor_id: the pool's id, under which background failures are reported.
    """

    def __init__(
        self, directory: Path, forward_strike: Callable[[str, bytes], None] | None = None, actor_id: str = ""
    ) -> None:
        self._directory, self._forward_strike = directory, forward_strike
        self._interval_s = SINGLE_NODE_CHECK_INTERVAL_S if forward_strike is None else MULTI_NODE_CHECK_INTERVAL_S
        # By pid: the last marker seen, the seconds charged to it so far, and the last result of `_run_queue_waits_ns`.
        self._running_calls: dict[int, tuple[CallMarker, float, dict[str, int]]] = {}
        self._forwarded: set[Path] = set()
        # The sum of all markers' counters changes with every call, which shows whether the pool is idle.
        self._counter_sum, self._last_activity_at = 0, time.monotonic()
        self._checked_at = time.monotonic()
        Job(actor_id, "pool watchdog", self._check, self._interval_s).run_in(self._interval_s)

    def _check(self) -> float:
        """Check the markers, and return the seconds until the next check."""
        # Files disappear when the pool stops or one of its processes exits, which is not a failure.
        with contextlib.suppress(FileNotFoundError):
            # Cap the elapsed time, because the whole host may have been paused.
            self._check_markers(min(time.monotonic() - self._checked_at, 2 * self._interval_s))
        self._checked_at = now = time.monotonic()
        if not self._directory.exists():
            return NEVER
        return IDLE_CHECK_INTERVAL_S if now > self._last_activity_at + POOL_IDLE_AFTER_S else self._interval_s

    def _check_markers(self, elapsed_s: float) -> None:
        """Charge the elapsed time to each call that is still running, and kill the processes that exceed the limit."""
        seen, self._running_calls = self._running_calls, {}
        markers = dict(_read_markers(self._directory))
        counter_sum = sum(marker.number for marker in markers.values())
        if counter_sum != self._counter_sum or any(marker.stands for marker in markers.values()):
            self._counter_sum, self._last_activity_at = counter_sum, time.monotonic()
        elif time.monotonic() > self._last_activity_at + POOL_IDLE_AFTER_S:
            return
        for pid, marker in markers.items():
            if (
                not (marker.stands and marker.seconds)
                or _reap_if_dead(self._directory, pid, marker)
                or not is_process_running(pid)
            ):
                continue
            last, seconds, previous_waits = seen.get(pid, (None, 0.0, {}))
            # This call has started since the last check. Most finish before the next one, so do not read /proc yet.
            if last is None or last.number != marker.number:
                self._running_calls[pid] = marker, 0.0, {}
                continue
            # Do not charge the call for the time that its process spent waiting for a CPU.
            waits = _run_queue_waits_ns(pid)
            threads = waits.keys() & previous_waits.keys()
            waited = max((waits[thread] - previous_waits[thread] for thread in threads), default=0) / 1e9
            seconds += 0.0 if marker.collects else max(0.0, elapsed_s - waited)
            self._running_calls[pid] = marker, seconds, waits
            if seconds >= marker.seconds:
                # Blame a nested call's member only if that same nested call was running at the previous check. If the
                # outer method calls it repeatedly in a loop, blame the outer member.
                _record_strike(
                    self._directory,
                    pid,
                    marker if marker.inner == last.inner else marker._replace(inner=0),
                    2,
                    f"did not return within {marker.seconds:g} s",
                )
                self._forward_new_strikes()
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
        self._forward_new_strikes()

    def _forward_new_strikes(self) -> None:
        """Forward this node's new strikes to the pool's other nodes."""
        if self._forward_strike is not None:
            strikes = dict(_read_strikes(self._directory))
            for path in sorted(strikes.keys() - self._forwarded):
                if not path.name.endswith(REMOTE_STRIKE_SUFFIX):
                    self._forward_strike(
                        f"{path.name}-{self._directory.name}{REMOTE_STRIKE_SUFFIX}", ENCODE(strikes[path])
                    )
            self._forwarded = set(strikes)


REMOTE_STRIKE_SUFFIX = ".far"
"""The file-name suffix of a strike that was received from another node. Such strikes are not forwarded again."""


def add_strike(directory: Path, name: str, strike: bytes) -> None:
    """Publish a strike to the processes on this node, atomically. Do nothing if a strike of that name exists."""
    temporary = directory / f"new-{os.getpid()}-{threading.get_ident()}"
    with contextlib.suppress(FileNotFoundError, FileExistsError):
        try:
            temporary.write_bytes(strike)
            os.link(temporary, directory / name)
        finally:
            temporary.unlink()


def _record_strike(directory: Path, pid: int, marker: CallMarker, count: int, reason: str) -> None:
    """Publish a strike against the member that a marker names: that of the nested call, if one was running."""
    texts = marker.origin, marker.method, marker.inner_origin, marker.inner_method
    origin, method, *inner = (text.rstrip(b"\0").decode(errors="ignore") for text in texts)
    blamed, blamed_method = inner if marker.inner else (origin, method)
    strike = Strike(
        blamed,
        (origin, method, marker.seconds, marker.checksum),
        count,
        f"{blamed_method.removeprefix(OUTBOX_PREFIX)} {reason}",
    )
    add_strike(directory, f"strike-{pid}", ENCODE(strike))


def _reap_if_dead(directory: Path, pid: int, marker: CallMarker) -> bool:
    """Return whether a process has died. If so, delete its marker, and record a strike if the marker was set."""
    if not is_process_dead(pid):
        return False
    if marker.stands:
        _record_strike(directory, pid, marker, 1, "crashed its process twice")
    (directory / f"note-{pid}").unlink(missing_ok=True)
    return True


def _read_markers(directory: Path) -> Iterator[tuple[int, CallMarker]]:
    """Yield the pid and the marker of every other process of the pool on this node."""
    for name in os.listdir(directory):
        if name.startswith("note-") and (pid := int(name[5:])) != os.getpid():
            with (
                contextlib.suppress(FileNotFoundError, struct.error),
                open(directory / name, "rb", buffering=0) as file,
            ):
                yield pid, CallMarker(*_MARKER_LAYOUT.unpack(file.read(_MARKER_LAYOUT.size)))


def _read_strikes(directory: Path) -> Iterator[tuple[Path, Strike]]:
    """Yield the path and the content of each unexpired strike, and delete the expired ones."""
    for path in (directory / name for name in os.listdir(directory) if name.startswith("strike-")):
        with contextlib.suppress(FileNotFoundError):
            # A strike dated in the future means that the clock was set back. Expire it too, or it would last too long.
            if not -1 < time.time() - path.stat().st_mtime <= STRIKE_LIFETIME_S:
                path.unlink()
            else:
                yield path, _decode_strike(path.read_bytes())


def _run_queue_waits_ns(pid: int) -> dict[str, int]:
    """Return the nanoseconds that each thread of a process has spent waiting for a CPU, if the kernel reports that."""
    waits = {}
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(OSError):
            waits[thread.name] = int((thread / "schedstat").read_text().split()[1])
    return waits
