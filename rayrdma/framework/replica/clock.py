"""Creates a live replica's `LogClock`, which supplies the timestamps of log entries ("log time").

Log time must continue smoothly across failovers, even if a node's wall clock is changed or differs from that of other
nodes. Replicas on one node share their offset of log time through a file. On a multi-node log, each new replica also
requests the log time from the leader, in a background job. This module takes no locks.
"""

from __future__ import annotations

import contextlib
import os
import time
import weakref
from functools import partial
from pathlib import Path

from rayrdma.framework.caller.sessions.blocking import LogClient
from rayrdma.framework.common.background_failures import attempt
from rayrdma.framework.common.scheduler import NEVER, Job
from rayrdma.framework.core.consensus.log_clock import LogClock
from rayrdma.framework.core.consensus.serving import LOG_TIME, ReadCall
from rayrdma.framework.core.serde.calls import NO_ARGUMENTS, unpack
from rayrdma.framework.node.dialing import LocalDialer
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.system.files import replacing
from rayrdma.system.linux_constants import CLOCK_BOOTTIME

SYNC_JOB, SAVE_JOB = "clock synchronization", "saving the log time"
SYNC_TIMEOUT_S = 30.0
SYNC_RETRY_DELAY_S = 1.0

elapsed_ns = partial(time.clock_gettime_ns, CLOCK_BOOTTIME)
"""Return nanoseconds since boot. Unlike `time.monotonic_ns`, this clock keeps counting while the node is suspended."""


def log_clock(directory: Path, actor_id: str) -> LogClock:
    """Return a clock that continues the log's time, even if this node's wall clock was changed or differs from others.

    Args:
        directory: the log's shared-memory directory, where replicas save the offset between log time and `elapsed_ns`.
        actor_id: the id under which background failures are reported.
    """
    path = directory / f"clock-{_time_namespace()}"
    clock = LogClock(time.time_ns, elapsed_ns, _read_offset(path), _OffsetFile(path, actor_id).save)
    log_dir = LogDirectory(directory.name)
    if log_dir.segments.single_node:
        clock.shared_offset = partial(_read_offset, path)
    else:
        Job(actor_id, SYNC_JOB, partial(synchronize, weakref.ref(clock), log_dir), SYNC_RETRY_DELAY_S).run_in(0)
    return clock


def synchronize(clock: weakref.ref[LogClock], log_dir: LogDirectory) -> float:
    """Set the clock from the leader's log time, unless the replica or the actor is gone.

    The timestamps of old batches are not enough, because a log that has been idle looks the same as a local clock that
    runs ahead.
    """
    with contextlib.closing(LogClient(LocalDialer(log_dir))) as client:
        for _ in range(2):  # the second request is faster, and so more precise, because the leader is known by then
            if clock() is None or not log_dir.has_share:
                break
            sent_at = elapsed_ns()
            try:
                log_time = unpack(client.ask(ReadCall(LOG_TIME, NO_ARGUMENTS), SYNC_TIMEOUT_S))
            except Exception:
                if not log_dir.has_share:
                    break
                raise
            if (live := clock()) is not None:
                live.synchronize(log_time, sent_at)
    return NEVER


class _OffsetFile:
    """Saves a clock's offset. After a failure, one job retries with the latest offset, and clears the report."""

    def __init__(self, path: Path, actor_id: str) -> None:
        self._path, self._actor_id, self._offset_ns = path, actor_id, 0
        self._retry = Job(actor_id, SAVE_JOB, lambda: _write_offset(path, self._offset_ns), SYNC_RETRY_DELAY_S)

    def save(self, offset_ns: int) -> None:
        self._offset_ns = offset_ns
        with attempt(self._actor_id, SAVE_JOB):
            _write_offset(self._path, offset_ns)
            return
        self._retry.run_in(SYNC_RETRY_DELAY_S)


def _read_offset(path: Path) -> int | None:
    try:
        return int(path.read_bytes())
    except FileNotFoundError:
        return None


def _write_offset(path: Path, offset_ns: int) -> float:
    # The directory is gone if the actor was stopped.
    with contextlib.suppress(FileNotFoundError), replacing(path, writer=os.urandom(4).hex()) as draft:
        draft.write_bytes(b"%d" % offset_ns)
    return NEVER


def _time_namespace() -> int:
    """Return the id of this process's Linux time namespace. Processes with the same id agree on `elapsed_ns`."""
    try:
        return os.stat("/proc/self/ns/time").st_ino
    except FileNotFoundError:  # the kernel has no time namespaces
        return 0
