"""Real signals that must stop the test: Ctrl-C, and the alarm of pytest-timeout.

Python runs a handler in whichever fiber is running. A replica would take its exception for that of a user's method.
"""

from __future__ import annotations

import signal
import threading
from collections.abc import Callable
from types import FrameType

from rayrdma.testing.world.kernel import Kernel
from rayrdma.testing.world.linker import Linker


def install(kernel: Kernel, linker: Linker) -> None:
    """Until the simulation ends, raise the exceptions of the current handlers in the main fiber too."""
    if threading.current_thread() is threading.main_thread():
        for number in signal.SIGINT, signal.SIGALRM:
            if callable(handler := signal.getsignal(number)):
                _wrap(kernel, linker, number, handler)


def _wrap(kernel: Kernel, linker: Linker, number: int, handler: Callable[[int, FrameType | None], object]) -> None:
    def forward(number: int, frame: FrameType | None) -> None:
        try:
            handler(number, frame)
        except BaseException as error:
            if kernel.closed or kernel.main.is_running:
                raise
            kernel.aborted = True
            kernel.interrupt(kernel.main, error)
            if kernel.current.is_running:  # the fiber may be in an endless loop
                raise

    def restore() -> None:
        if signal.getsignal(number) is forward:
            signal.signal(number, handler)

    signal.signal(number, forward)
    linker.on_unlink(restore)
