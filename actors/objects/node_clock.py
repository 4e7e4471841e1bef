"""The `LogClock` of a live replica."""

from __future__ import annotations

import contextlib
import os
import threading
import time
from functools import partial
from pathlib import Path

from ray.exceptions import GetTimeoutError

from rayrdma.actors.objects.background import attempt
from rayrdma.actors.objects.log_client import LogClient
from rayrdma.actors.objects.log_folder import LogFolder
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.replication.log_clock import LogClock
from rayrdma.replication.packing import NO_ARGUMENTS, unpack
from rayrdma.replication.serving import LOG_TIME, ReadCall

SYNC_TIMEOUT_SECONDS = 30.0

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
    if not (folder := LogFolder(directory.name)).whole:
        threading.Thread(target=synchronize, args=(clock, folder), name="clock sync", daemon=True).start()
    return clock


def synchronize(clock: LogClock, folder: LogFolder) -> None:
    """Ask the leader for the log time. Old batches cannot show it: an idle log looks like a clock that is ahead."""
    request = ReadCall(LOG_TIME, NO_ARGUMENTS)
    # If there is no leader, or the actor was stopped, there is no other time to adopt.
    expected = GetTimeoutError, EnvironmentProblem, FileNotFoundError
    with contextlib.closing(LogClient(folder)) as client, contextlib.suppress(*expected):
        for _ in range(2):  # the second result is more precise, as the leader has been found
            asked_at = clock.elapsed()
            clock.synchronize(unpack(client.ask(request, SYNC_TIMEOUT_SECONDS)), asked_at)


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
