"""The `LogClock` of a live replica."""

from __future__ import annotations

import contextlib
import os
import time
from functools import partial
from pathlib import Path

from rayrdma.actors.objects.background import attempt
from rayrdma.replication.log_clock import LogClock

elapsed_ns = partial(time.clock_gettime_ns, time.CLOCK_BOOTTIME)
"""Unlike `time.monotonic_ns`, this keeps counting while the node is suspended."""


def log_clock(directory: Path, actor_id: str) -> LogClock:
    """Return a clock that continues the log time known on this node, even if the wall clock has been set since.

    Args:
        directory: the log's shared-memory directory, in which replicas leave the offset of log time.
    """
    path = directory / f"clock-{_time_namespace()}"
    try:
        offset_ns = int(path.read_bytes())
    except FileNotFoundError:
        offset_ns = None
    return LogClock(time.time_ns, elapsed_ns, offset_ns, partial(_save_offset, path, actor_id))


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
