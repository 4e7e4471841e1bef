"""Continues a leader's heartbeats to the storage while its storage thread is busy with a long write.

Otherwise another cluster would find the heartbeats overdue, and restore the actor. These heartbeats release no
response: only the storage thread decides what may be acknowledged.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from rayrdma.framework.common.scheduler import NEVER, Job
from rayrdma.framework.storage.files import StorageFiles, open_storage_files
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.system.steady_clock import monotonic

MIN_DELAY_S = 0.25
"""How long a write must have taken before it starts heartbeats. After a shorter one, the storage thread is in time."""


class InterimHeartbeats:
    """The background job that writes those heartbeats.

    Args:
        path: the actor's directory in the storage.
        write: writes one heartbeat to the given files, which have connections of their own.
    """

    def __init__(self, path: str, write: Callable[[StorageFiles], None], interval_s: float) -> None:
        # Open the files now, because pyarrow creates an S3 client only when the process has no request in flight.
        self._files = open_storage_files(path)
        self._write = write
        self._interval_s = interval_s
        self._is_needed = False
        self._writing = threading.Lock()
        self._job = Job("", "writing a heartbeat", self._beat, interval_s)

    @contextmanager
    def continuing(self, last_at: float) -> Iterator[None]:
        """Write heartbeats during the ``with`` block, given the monotonic time of the last one."""
        self._is_needed = True
        try:
            self._job.run_in(max(MIN_DELAY_S, last_at + self._interval_s - monotonic()))
            yield
        finally:
            self._is_needed = False
            with self._writing:  # a heartbeat in flight must not overwrite the storage thread's next one
                pass

    def _beat(self) -> float:
        started_at = monotonic()
        with self._writing:
            if not self._is_needed:
                return NEVER
            # The storage thread finds a takeover or a failing storage itself, before it acknowledges anything.
            with suppress(EnvironmentProblem):
                self._write(self._files)
        return max(0.0, started_at + self._interval_s - monotonic())
