"""Measures how long a process waits for a CPU, so that a busy node does not make its work look slow or stuck."""

from __future__ import annotations

import contextlib
from pathlib import Path


class CpuWaitClock:
    """A clock that advances only while a process could run, but has no CPU. It starts at its first reading.

    A reading opens a file for each thread, so take one only for work that already seems slow.

    Attributes:
        total_ns: the last reading.
    """

    def __init__(self, pid: int) -> None:
        self._pid = pid
        self._waits: dict[str, int] = {}
        self.total_ns = 0

    def read_ns(self) -> int:
        """Return the nanoseconds that the process has waited so far."""
        previous, self._waits = self._waits, run_queue_waits_ns(self._pid)
        # Any thread may hold up the others, through the GIL. Their waits overlap, so only the longest counts.
        threads = self._waits.keys() & previous.keys()
        self.total_ns += max((self._waits[thread] - previous[thread] for thread in threads), default=0)
        return self.total_ns


def run_queue_waits_ns(pid: int) -> dict[str, int]:
    """Return the nanoseconds that each thread of a process has spent waiting for a CPU, if the kernel reports that."""
    waits = {}
    with contextlib.suppress(OSError):  # the process may have ended
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with contextlib.suppress(OSError):
                waits[thread.name] = int((thread / "schedstat").read_text().split()[1])
    return waits
