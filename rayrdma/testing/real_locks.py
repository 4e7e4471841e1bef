"""Failing a test that blocks on a real lock, which stops the one thread on which the lock's holder could run.

A wait inside the interpreter's own lock cannot be intercepted. So a real thread asks Linux whether the simulation's
thread is asleep without a timeout, and interrupts it with a signal. If ``/proc`` does not say, nothing is interrupted.
"""

from __future__ import annotations

import _thread
import contextlib
import os
import signal
import sys
import threading
from pathlib import Path
from types import FrameType

from rayrdma.model.errors import UsageError
from rayrdma.testing.user_locks import has_real_work, is_user_module
from rayrdma.testing.world.kernel import Kernel
from rayrdma.testing.world.linker import Linker

CHECK_INTERVAL_S = 0.2
MAX_WAIT_FOR_THREADS_S = 10.0
"""How long a caller may be blocked while a real thread could still release the lock, but is not computing."""
THREADS = Path("/proc/self/task")
FUTEX_CALL = {"x86_64": "202", "aarch64": "98", "riscv64": "98", "ppc64le": "221"}.get(os.uname().machine)
SIGNAL = signal.SIGURG
"""A process ignores this signal by default, so one that arrives after the simulation does no harm."""
REAL_LOCK = (
    "{} waits for a real lock or queue, which stops the whole simulated cluster; "
    "create it inside the `with` block, as threading.Lock() or queue.Queue()"
)
_LOCK_MODULES = ("threading", "queue", "contextlib")


def install(kernel: Kernel, linker: Linker) -> None:
    """Until the simulation ends, raise UsageError in a caller that is blocked on a real lock or ``SimpleQueue``."""
    if threading.current_thread() is not threading.main_thread() or signal.getsignal(SIGNAL) != signal.SIG_DFL:
        return
    watchdog, ended = _Watchdog(kernel), _thread.allocate_lock()
    signal.signal(SIGNAL, watchdog.on_signal)
    linker.on_unlink(lambda: signal.signal(SIGNAL, signal.SIG_DFL))
    ended.acquire()
    linker.on_unlink(ended.release)

    def watch() -> None:
        while not ended.acquire(timeout=CHECK_INTERVAL_S):
            watchdog.check()

    _thread.start_new_thread(watch, ())


class _Watchdog:
    """Interrupts a wait with the second of two signals.

    A lock runs the handler of the first signal and resumes its wait. Native code that waits for its own threads runs
    no handler until it returns, so it is left alone.
    """

    def __init__(self, kernel: Kernel) -> None:
        self._kernel, self._thread_id = kernel, str(threading.get_native_id())
        self._wait: object = None
        self._idle_s = 0.0
        self._handled_at: object = None
        self._raise_at: object = None

    def check(self) -> None:
        """Look at the simulation's thread once, from another thread."""
        call = _system_call(self._thread_id)
        frame = sys._current_frames().get(self._kernel.real_thread)
        wait = (call, self._position(frame)) if _is_untimed_wait(call) else None
        if frame is None or wait is None or wait != self._wait:
            self._wait, self._idle_s, self._handled_at, self._raise_at = wait, 0.0, None, None
        elif self._is_stuck(frame):
            self._raise_at = self._handled_at
            signal.pthread_kill(self._kernel.real_thread, SIGNAL)

    def on_signal(self, _: int, frame: FrameType | None) -> None:
        self._handled_at = self._position(frame)
        if frame is not None and self._handled_at == self._raise_at:
            self._wait = self._raise_at = None
            raise UsageError(REAL_LOCK.format(_describe_caller(frame)))

    def _position(self, frame: FrameType | None) -> object:
        return frame and (self._kernel.switches, id(frame), frame.f_lasti)

    def _is_stuck(self, frame: FrameType) -> bool:
        """Return whether no other thread is expected to end the wait in this frame."""
        own = self._thread_id, str(threading.get_native_id())
        others = [_system_call(thread.name) for thread in THREADS.iterdir() if thread.name not in own]
        is_computing = ["running"] in others
        self._idle_s = max(0.0, self._idle_s + (-CHECK_INTERVAL_S if is_computing else CHECK_INTERVAL_S))
        while frame.f_back and frame.f_globals.get("__name__") in _LOCK_MODULES:
            if frame.f_code.co_qualname.startswith("Thread."):
                break
            frame = frame.f_back
        if is_user_module(frame.f_globals) or frame.f_globals.get("__name__") == "rayrdma.testing.interleaving":
            return self._idle_s >= (MAX_WAIT_FOR_THREADS_S if has_real_work() else CHECK_INTERVAL_S)
        return all(map(_is_untimed_wait, others))  # a library or a join may wait for any thread, for any time


def _system_call(thread_id: str) -> list[str]:
    """Return the number and the arguments of a thread's system call, ``["running"]``, or nothing if it is unknown."""
    with contextlib.suppress(OSError):
        return (THREADS / thread_id / "syscall").read_text().split()
    return []


def _is_untimed_wait(call: list[str]) -> bool:
    """Return whether a system call is a futex operation whose fourth argument, the timeout, is null."""
    return call[:1] == [FUTEX_CALL] and call[4] == "0x0"


def _describe_caller(frame: FrameType | None) -> str:
    """Name the innermost frame of the user's code."""
    while frame is not None and not is_user_module(frame.f_globals):
        frame = frame.f_back
    if frame is None:
        return "a caller"
    return f"{frame.f_code.co_name} ({Path(frame.f_code.co_filename).name}:{frame.f_lineno})"
