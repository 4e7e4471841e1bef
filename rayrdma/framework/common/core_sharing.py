"""Moves a leader's thread off the core that it shares with its caller, if the host's other cores are idle.

While the followers catch up, Linux packs a leader and its caller onto one core. Both then yield to each other and never
sleep, so the kernel regards them as cache-hot, and leaves them there after the other cores have become idle. Each call
then costs two context switches, and runs with cold caches.
"""

from __future__ import annotations

import contextlib
import os
import resource

ROUNDS_PER_CHECK = 4
"""A thread shares its core if it has lost the core as often as it has served requests, over this many rounds."""
_PROCESSOR_FIELD = 36
"""The index of the current core among the fields of a ``stat`` file that follow the command's name."""


class CoreSharing:
    """The detector of one thread, which must belong to rayrdma, because its affinity is changed for a moment."""

    def __init__(self) -> None:
        self._rounds = self._sleeps = self._yields = 0

    def on_served(self) -> None:
        """Record that the calling thread has served a round of requests, and move it if that pays."""
        self._rounds += 1
        if self._rounds % ROUNDS_PER_CHECK == 0:
            sleeps, yields = context_switches()
            # Skip a thread that has blocked, for example in fsync: the kernel already picks a core when it wakes it.
            if sleeps == self._sleeps and yields >= self._yields + ROUNDS_PER_CHECK:
                with contextlib.suppress(OSError, IndexError, ValueError):  # a sandbox may refuse or fake any step
                    _move_if_others_idle()
            self._sleeps, self._yields = sleeps, yields


def context_switches() -> tuple[int, int]:
    """Return how often the calling thread has slept, and how often it has lost its core while it could run."""
    usage = resource.getrusage(resource.RUSAGE_THREAD)
    return usage.ru_nvcsw, usage.ru_nivcsw


def _move_if_others_idle() -> None:
    """Move the calling thread to another core, if it and its neighbour are the host's only runnable threads."""
    runnable = int(_read("/proc/loadavg").split()[3].partition(b"/")[0])
    # Never touch an affinity that an operator or a container has restricted.
    if runnable == 2 and 1 < len(cores := os.sched_getaffinity(0)) == os.cpu_count():
        os.sched_setaffinity(0, cores - {_current_core()})
        os.sched_setaffinity(0, cores)


def _current_core() -> int:
    return int(_read("/proc/thread-self/stat").rpartition(b")")[2].split()[_PROCESSOR_FIELD])


def _read(path: str) -> bytes:
    file = os.open(path, os.O_RDONLY)
    try:
        return os.read(file, 4096)
    finally:
        os.close(file)
