"""The `LogClock` of a live replica."""

from __future__ import annotations

import contextlib
import os
import threading
import time
import weakref
from functools import partial
from pathlib import Path

from rayrdma.actors.objects.client.blocking import LogClient
from rayrdma.actors.objects.common.background_failures import attempt, report, resolve
from rayrdma.actors.objects.node.dialing import LocalDialer
from rayrdma.actors.objects.node.log_directory import LogDirectory
from rayrdma.replication.consensus.log_clock import LogClock
from rayrdma.replication.consensus.serving import LOG_TIME, ReadCall
from rayrdma.replication.serde.calls import NO_ARGUMENTS, unpack

SYNC_JOB = "clock synchronization"
SYNC_TIMEOUT_SECONDS = 30.0
SYNC_RETRY_SECONDS = 1.0

elapsed_ns = partial(time.clock_gettime_ns, time.CLOCK_BOOTTIME)
"""Unlike `time.monotonic_ns`, this keeps counting while the node is suspended."""


def log_clock(directory: Path, actor_id: str) -> LogClock:
    """Return a clock that continues the log's time, even if this node's wall clock has been set or differs from others.

    Args:
        directory: the log's shared-memory directory, in which replicas leave the offset of log time.
    """
    path = directory / f"clock-{_time_namespace()}"
    try:
        offset_ns = int(path.read_bytes())
    except FileNotFoundError:
        offset_ns = None
    clock = LogClock(time.time_ns, elapsed_ns, offset_ns, partial(_save_offset, path, actor_id))
    if not (folder := LogDirectory(directory.name)).segments.single_node:
        arguments = weakref.ref(clock), folder, actor_id
        threading.Thread(target=synchronize, args=arguments, name="clock sync", daemon=True).start()
    return clock


def synchronize(clock: weakref.ref[LogClock], folder: LogDirectory, actor_id: str) -> None:
    """Ask the leader for the log time, until it responds or the replica has ended.

    Old batches cannot show that time: an idle log looks like a clock that is ahead.
    """
    request, pending = ReadCall(LOG_TIME, NO_ARGUMENTS), 2  # the second result is more precise: the leader is known
    with contextlib.closing(LogClient(LocalDialer(folder))) as client:
        while pending and clock() is not None and not (folder.removed or folder.vacated):
            asked_at = elapsed_ns()
            try:
                log_time = unpack(client.ask(request, SYNC_TIMEOUT_SECONDS))
            except Exception as error:
                if not folder.removed:
                    report(actor_id, SYNC_JOB, error)
                    time.sleep(SYNC_RETRY_SECONDS)
            else:
                pending -= 1
                if (live := clock()) is not None:
                    live.synchronize(log_time, asked_at)
    resolve(actor_id, SYNC_JOB)


def _save_offset(path: Path, actor_id: str, offset_ns: int) -> None:
    draft = path.with_name(f"{path.name}.{os.urandom(4).hex()}")
    with attempt(actor_id, "saving the log time"), contextlib.suppress(FileNotFoundError):  # the actor was stopped
        try:
            draft.write_bytes(b"%d" % offset_ns)
            draft.replace(path)
        finally:
            draft.unlink(missing_ok=True)


def _time_namespace() -> int:
    """Return a number that is equal for processes whose `elapsed_ns` agree."""
    try:
        return os.stat("/proc/self/ns/time").st_ino
    except FileNotFoundError:  # the kernel has no time namespaces
        return 0
