"""A mutex in a shared-memory file, through which other processes learn that its holder has died.

The kernel releases a robust mutex at the very start of a process's exit, about 10 ms before it closes the process's
sockets. A process that waits for the mutex uses no CPU time.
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


class _Timespec(ctypes.Structure):
    _fields_ = (("seconds", ctypes.c_long), ("nanoseconds", ctypes.c_long))


class RobustMutex:
    """A process-shared robust mutex that a thread locks once and holds until the thread exits.

    Args:
        path: the mutex's file. Only the process that created the file with `create` may hold the mutex.

    Raises:
        OSError: the file does not exist.
    """

    def __init__(self, path: Path) -> None:
        with open(path, "r+b", opener=open_trusted) as file:
            self._memory = mmap.mmap(file.fileno(), 0)
        self._mutex = ctypes.byref(ctypes.c_char.from_buffer(self._memory))

    @classmethod
    def create(cls, path: Path) -> RobustMutex:
        """Create a new, unlocked mutex at ``path``, atomically replacing any existing file."""
        new = path.with_suffix(".new-mutex")
        new.write_bytes(bytes(mmap.PAGESIZE))
        mutex = cls(new)
        attributes = ctypes.create_string_buffer(64)
        _threads.pthread_mutexattr_init(attributes)
        _threads.pthread_mutexattr_setpshared(attributes, _PROCESS_SHARED)
        _threads.pthread_mutexattr_setrobust(attributes, _ROBUST)
        _threads.pthread_mutex_init(mutex._mutex, attributes)
        new.rename(path)
        return mutex

    def hold(self) -> None:
        """Lock the mutex. It stays locked until this thread exits or its process is killed."""
        _threads.pthread_mutex_lock(self._mutex)

    def wait_for_holder_death(self, seconds: float) -> bool:
        """Wait up to ``seconds`` for the mutex's holder to die. Return True if it is dead, and False otherwise."""
        deadline = time.monotonic() + seconds
        error = self._lock_until(deadline)
        if error == _TIMED_OUT:
            return False
        # Do not mark a dead holder's mutex consistent before unlocking it. Every later lock attempt then fails at once,
        # so the other waiters also learn of the death.
        _threads.pthread_mutex_unlock(self._mutex)
        if error:
            return True
        # The lock succeeded, so the future holder has not locked the mutex yet. Sleep for the rest of the timeout.
        time.sleep(max(0.0, deadline - time.monotonic()))
        return False

    def _lock_until(self, deadline: float) -> int:
        """Try to lock until a `time.monotonic` deadline. Return 0 on success, otherwise the error number."""
        if hasattr(_threads, "pthread_mutex_clocklock"):
            lock = partial(_threads.pthread_mutex_clocklock, self._mutex, time.CLOCK_MONOTONIC)
        else:  # musl, or glibc before 2.30: a jump of the wall clock affects this one wait
            lock = partial(_threads.pthread_mutex_timedlock, self._mutex)
            deadline += time.clock_gettime(time.CLOCK_REALTIME) - time.monotonic()
        return int(lock(ctypes.byref(_Timespec(int(deadline), int(deadline % 1 * 1e9)))))
