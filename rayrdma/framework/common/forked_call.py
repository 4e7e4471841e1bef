"""Runs a function on a frozen copy of this process, so that a replica keeps serving while its state is serialized.

The child must see exactly the state at the fork, and must not affect the parent. It therefore gives up the parent's
file descriptors and its access to shared mappings, which a fork does not freeze. If the function needs either, or would
issue a new warning, the child fails. The caller then runs the function itself. Its standard output and error are
discarded.
"""

from __future__ import annotations

import ctypes
import faulthandler
import gc
import logging
import math
import os
import resource
import signal
import struct
import sys
import warnings
import weakref
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from time import sleep
from typing import NoReturn

from rayrdma.framework.common.memory_file import create_memory_file
from rayrdma.framework.common.scheduler import NEVER, Job
from rayrdma.system.capacity import private_bytes
from rayrdma.system.linux_constants import O_PATH
from rayrdma.system.ray_support.memory_monitor import free_ram_bytes

FREE_MEMORY_FACTOR = 4
"""A process forks only if this multiple of its private memory is free. Several replicas may fork at once, and each
child copies the pages that it touches.
"""
PROGRESS_CPU_S, CPU_LIMIT_FACTOR = 0.05, 5
"""The CPU time that restarts a child's timeout, and the multiple of that timeout after which the child is spinning."""
OUTPUT_DESCRIPTORS = 1, 2
NICE_INCREMENT = 4
"""A child gets less CPU than the replica that serves calls, but is not starved, because that may need its result."""
MAX_READ_BYTES = 1 << 30
WAIT_POLL_S = 0.001
REAP_INTERVAL_S = 1.0
"""How often a job checks for the child's exit. An idle actor does not poll, and would leave a zombie."""
PR_SET_PDEATHSIG, PROT_NONE = 1, 0
_RESULT_SIZE = struct.Struct("Q")  # precedes the result, and is written last
_libc = ctypes.CDLL(None)
_is_child = False

logger = logging.getLogger(__name__)


class ForkedCall:
    """A function that runs in a child process. The child is killed if this object, or the thread that forked, ends."""

    def __init__(self, pid: int, result_file: int, is_paused: bool) -> None:
        self._running, self._file = [pid], result_file
        self._is_paused = is_paused
        weakref.finalize(self, _discard, self._running, result_file)
        _reap_later(self._running)

    def poll(self) -> int | None:
        """Return the size of the result in bytes, 0 if the function has failed, or None if it is still running."""
        if _is_running(self._running):
            if self._is_paused:  # the child may have begun to wait only after the previous poll
                self._resume()
            return None
        size: int = _RESULT_SIZE.unpack(os.pread(self._file, _RESULT_SIZE.size, 0))[0]
        return size

    def _resume(self) -> None:
        for pid in self._running.copy():  # another thread may empty the list
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGCONT)

    def wait(self) -> int:
        """Block until the function has ended or timed out, and return what `poll` then does."""
        while (size := self.poll()) is None:
            sleep(WAIT_POLL_S)
        return size

    def result(self) -> bytes:
        """Wait for the result and return it; empty if the function has failed."""
        size = self.wait()
        return b"".join(
            os.pread(self._file, min(MAX_READ_BYTES, size - offset), _RESULT_SIZE.size + offset)
            for offset in range(0, size, MAX_READ_BYTES)
        )


def fork_call(function: Callable[[], bytes], timeout_s: float) -> ForkedCall | None:
    """Start a function that returns bytes. Return None if this process cannot afford a fork, or is one."""
    return _fork(function, timeout_s, is_paused=False)


def fork_paused_call(function: Callable[[], bytes], timeout_s: float) -> ForkedCall | None:
    """Freeze the state now, as `fork_call` does, but start the function only once the call is polled."""
    return _fork(function, timeout_s, is_paused=True)


def _fork(function: Callable[[], bytes], timeout_s: float, is_paused: bool) -> ForkedCall | None:
    parent = os.getpid()
    if _is_child or free_ram_bytes() < FREE_MEMORY_FACTOR * private_bytes():
        return None
    try:
        file = create_memory_file()
    except OSError:
        return None
    try:
        os.ftruncate(file, _RESULT_SIZE.size)  # a write would count as an effect of the method that is running
        pid = os.fork()
    except OSError:
        os.close(file)
        return None
    if pid == 0:
        _run_child(function, file, parent, timeout_s, is_paused)
    return ForkedCall(pid, file, is_paused)


def _run_child(function: Callable[[], bytes], file: int, parent: int, timeout_s: float, is_paused: bool) -> NoReturn:
    global _is_child
    try:
        _is_child = True
        os.nice(NICE_INCREMENT)
        _isolate(file, parent, timeout_s)
        if is_paused:
            _wait_for_first_poll(timeout_s)
        if (torch := sys.modules.get("torch")) is not None:
            torch.set_num_threads(1)  # OpenMP would wait for its threads, which exist only in the parent
        with open(file, "wb", closefd=False) as result:
            result.seek(_RESULT_SIZE.size)
            size = result.write(function())
        os.pwrite(file, _RESULT_SIZE.pack(size), 0)
    finally:
        os._exit(0)


def _isolate(file: int, parent: int, timeout_s: float) -> None:
    """Detach the child from everything that it shares with its parent, and bound its lifetime."""
    gc.disable()
    faulthandler.disable()
    logging.disable()
    warnings.showwarning = lambda *args, **kwargs: os._exit(0)
    for number in signal.SIGALRM, signal.SIGSEGV, signal.SIGTERM:
        signal.signal(number, signal.SIG_DFL)
    _exit_when_stalled(timeout_s)
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    _libc.prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != parent:
        os._exit(0)
    with suppress(OSError):  # if memory runs out, the kernel should kill this child first
        Path("/proc/self/oom_score_adj").write_text("1000")
    for mapping in Path("/proc/self/maps").read_bytes().splitlines():
        addresses, rights = mapping.split()[:2]
        if rights[1:2] == b"w" and rights.endswith(b"s"):
            start, stop = (int(address, 16) for address in addresses.split(b"-"))
            if _libc.mprotect(ctypes.c_void_p(start), ctypes.c_size_t(stop - start), PROT_NONE):
                os._exit(0)
    descriptors = [int(name) for name in os.listdir("/proc/self/fd")]
    # Replace the descriptors instead of closing them, so that no file that the function opens gets one's number.
    unusable, discarding = os.open(os.devnull, O_PATH), os.open(os.devnull, os.O_WRONLY)
    for descriptor in {*descriptors} - {file, unusable, discarding}:
        os.dup2(discarding if descriptor in OUTPUT_DESCRIPTORS else unusable, descriptor)


def _wait_for_first_poll(timeout_s: float) -> None:
    signal.alarm(0)  # waiting is no stall
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGCONT})
    signal.sigwait({signal.SIGCONT})
    _exit_when_stalled(timeout_s)


def _exit_when_stalled(timeout_s: float) -> None:
    """End the child once it has made no progress for some time. It may wait for a lock that another thread held.

    A child that is only slow, as on a busy node, must continue, or its parent would repeat the work while calls wait.
    """
    extensions = iter(range(math.ceil(CPU_LIMIT_FACTOR * timeout_s / PROGRESS_CPU_S)))

    def extend(*_: object) -> None:
        if next(extensions, None) is not None:
            signal.alarm(math.ceil(timeout_s))

    extend()
    signal.signal(signal.SIGPROF, extend)
    signal.setitimer(signal.ITIMER_PROF, PROGRESS_CPU_S, PROGRESS_CPU_S)


def _is_running(running: list[int]) -> bool:
    """Return whether the child in the list still runs. If not, reap it and empty the list."""
    try:
        for pid in running.copy():  # another thread may empty the list
            reaped, status = os.waitpid(pid, os.WNOHANG)
            if reaped:
                running.clear()
                _report_timeout(status)
    except ChildProcessError:  # the child is already reaped, or this process is a fork of the one that started it
        running.clear()
    return bool(running)


def _report_timeout(status: int) -> None:
    if os.waitstatus_to_exitcode(status) == -signal.SIGALRM:
        logger.warning(
            "a forked copy of this replica hung while it processed the state, so calls wait while the replica does "
            "that itself; avoid libraries that need their own threads in __getstate__ or __reduce__"
        )


def _reap_later(running: list[int]) -> None:
    job = Job("", "reaping a forked child", lambda: None if _is_running(running) else NEVER, REAP_INTERVAL_S)
    with suppress(RuntimeError):  # no thread can be started, so the next poll has to do it
        job.run_in(REAP_INTERVAL_S)


def _discard(running: list[int], file: int) -> None:
    for pid in running if _is_running(running) else ():
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)  # a large child takes long to exit, so the job of `_reap_later` waits for that
    os.close(file)
