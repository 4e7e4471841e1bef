"""A mutex in a file of shared memory that tells other processes of its holder's death.

The kernel frees it at the very beginning of that, some 10 ms before it closes the process's sockets. Until then who
waits for it takes no processor time.
"""

from __future__ import annotations

import ctypes
import mmap
import time
from functools import partial
from pathlib import Path

from rayrdma.transports.ownership import open_trusted

_threads = ctypes.CDLL(None)
_PROCESS_SHARED = _ROBUST = 1
_TIMED_OUT = 110


class _Until(ctypes.Structure):
    _fields_ = (("seconds", ctypes.c_long), ("nanoseconds", ctypes.c_long))


class RobustMutex:
    """A thread that holds it does so until it ends.

    Args:
        path: of the file. Only who has made it by `make` may hold it.
    Raises:
        OSError: there is no such file.
    """

    def __init__(self, path: Path) -> None:
        with open(path, "r+b", opener=open_trusted) as file:
            self._memory = mmap.mmap(file.fileno(), 0)
        self._mutex = ctypes.byref(ctypes.c_char.from_buffer(self._memory))

    @classmethod
    def make(cls, path: Path) -> RobustMutex:
        """Put a new one in the place of whatever is there."""
        new = path.with_suffix(".new-mutex")
        new.write_bytes(bytes(mmap.PAGESIZE))
        made = cls(new)
        kind = ctypes.create_string_buffer(64)
        _threads.pthread_mutexattr_init(kind)
        _threads.pthread_mutexattr_setpshared(kind, _PROCESS_SHARED)
        _threads.pthread_mutexattr_setrobust(kind, _ROBUST)
        _threads.pthread_mutex_init(made._mutex, kind)
        new.rename(path)
        return made

    def hold(self) -> None:
        """Hold it until this thread ends, or its process is killed."""
        _threads.pthread_mutex_lock(self._mutex)

    def outlives(self, seconds: float) -> bool:
        """Whether its holder has ended, or does so within so many seconds."""
        until = time.monotonic() + seconds
        told = self._lock_until(until)
        if told == _TIMED_OUT:
            return False
        _threads.pthread_mutex_unlock(self._mutex)  # it was left as it was, so from now on nobody gets it
        if told:
            return True
        time.sleep(max(0.0, until - time.monotonic()))  # nobody has held it yet
        return False

    def _lock_until(self, deadline: float) -> int:
        """Try to lock until a `time.monotonic` deadline, and return the error number."""
        if hasattr(_threads, "pthread_mutex_clocklock"):
            lock = partial(_threads.pthread_mutex_clocklock, self._mutex, time.CLOCK_MONOTONIC)
        else:  # musl, or glibc before 2.30: a step of the wall clock changes this one wait
            lock = partial(_threads.pthread_mutex_timedlock, self._mutex)
            deadline += time.clock_gettime(time.CLOCK_REALTIME) - time.monotonic()
        return int(lock(ctypes.byref(_Until(int(deadline), int(deadline % 1 * 1e9)))))
