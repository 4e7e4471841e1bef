"""Failing a test that blocks on a real lock, which stops the one thread on which the lock's holder could run.

A wait inside the interpreter's own lock cannot be intercepted. So a real thread looks for it, and interrupts it with a
signal.
"""

from __future__ import annotations

import _thread
import dis
import signal
import sys
import threading
from pathlib import Path
from types import FrameType

from rayrdma.model.errors import UsageError
from rayrdma.testing.user_locks import has_real_work, is_user_module
from rayrdma.testing.world.kernel import Kernel
from rayrdma.testing.world.linker import Linker

CHECK_INTERVAL_S = 0.25
MAX_WAIT_FOR_THREADS_S = 10.0
"""How long a caller may be blocked while a real thread could still release the lock."""
SIGNAL = signal.SIGURG
"""A process ignores this signal by default, so one that arrives after the simulation does no harm."""
REAL_LOCK = (
    "{} waits for a real lock or queue, which stops the whole simulated cluster; "
    "create it inside the `with` block, as threading.Lock() or queue.Queue()"
)


def install(kernel: Kernel, linker: Linker) -> None:
    """Until the simulation ends, raise UsageError in a caller that is blocked on a real lock or ``SimpleQueue``."""
    if threading.current_thread() is not threading.main_thread() or signal.getsignal(SIGNAL) != signal.SIG_DFL:
        return
    ended = _thread.allocate_lock()

    def position(frame: FrameType | None) -> tuple[int, int, int] | None:
        return None if frame is None else (kernel.switches, id(frame), frame.f_lasti)

    def watch() -> None:
        previous, blocked_s = None, 0.0
        while not ended.acquire(timeout=CHECK_INTERVAL_S):
            frame = sys._current_frames().get(kernel.real_thread)
            is_blocked = frame is not None and position(frame) == previous and _is_at_wait(frame)
            blocked_s = blocked_s + CHECK_INTERVAL_S if is_blocked else 0.0
            if is_blocked and (blocked_s >= MAX_WAIT_FOR_THREADS_S or not has_real_work()):
                signal.pthread_kill(kernel.real_thread, SIGNAL)
            previous, frame = position(frame), None

    def interrupt(_: int, frame: FrameType | None) -> None:
        if frame is not None and _is_at_wait(frame):
            code = frame.f_code
            raise UsageError(REAL_LOCK.format(f"{code.co_name} ({Path(code.co_filename).name}:{frame.f_lineno})"))

    signal.signal(SIGNAL, interrupt)
    linker.on_unlink(lambda: signal.signal(SIGNAL, signal.SIG_DFL))
    ended.acquire()
    linker.on_unlink(ended.release)
    _thread.start_new_thread(watch, ())


def _is_at_wait(frame: FrameType) -> bool:
    """Return whether the user's code is entering a ``with`` block, or calling ``acquire()`` or ``get()``."""
    if not is_user_module(frame.f_globals):
        return False
    steps = [step for step in dis.get_instructions(frame.f_code) if step.offset <= frame.f_lasti]
    while steps and steps[-1].opname in ("PRECALL", "CALL"):
        steps.pop()
    if steps[-1].opname in ("LOAD_METHOD", "LOAD_ATTR"):
        return steps[-1].argval in ("acquire", "get")
    return steps[-1].opname in ("BEFORE_WITH", "LOAD_SPECIAL")
