"""Stops this OS process with SIGSTOP for a while."""

from __future__ import annotations

import os
import subprocess
import sys

# The child's input is a pipe that only the parent holds, so it becomes readable if the parent is killed meanwhile.
_CHILD = """
import os, select, signal, sys, time
parent, until = int(sys.argv[1]), float(sys.argv[2])
if time.monotonic() < until and os.getppid() == parent:
    os.kill(parent, signal.SIGSTOP)
    if not select.select([0], [], [], max(0.0, until - time.monotonic()))[0]:
        os.kill(parent, signal.SIGCONT)
"""


def freeze_until(until: float) -> None:
    """Stop all threads until a monotonic time, or until somebody else sends SIGCONT.

    A stopped process cannot resume itself, so a child sends both signals. They therefore cannot overtake each other.
    """
    command = [sys.executable, "-I", "-S", "-c", _CHILD, str(os.getpid()), repr(until)]
    with subprocess.Popen(command, stdin=subprocess.PIPE) as child:
        child.wait()
