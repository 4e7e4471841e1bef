"""Run a command and leave none of its processes or shared-memory files behind, even after Ctrl-C.

As a program: ``python -m tests.suites.processes COMMAND...``.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

SHARED_MEMORY = Path("/dev/shm")
PR_SET_CHILD_SUBREAPER = 36
TEARDOWN_TIMEOUT_S = 15.0
"""How long an interrupted command may take to tear down its fixtures. pytest-xdist gives its workers ten seconds."""
SWEEP_TIMEOUT_S = 5.0
"""How long detached processes may take to exit by themselves. Sweepers and reapers remove directories meanwhile."""
POLL_INTERVAL_S = 0.05


class Supervisor:
    """The parent of commands, and of all their orphans. Create only one, in a process that has no other children.

    Attributes:
        signals: the signals that have asked this process to stop.
    """

    def __init__(self) -> None:
        self.signals: list[int] = []
        self._command: subprocess.Popen[bytes] | None = None
        self._earlier_files: set[str] = set()
        self._used_files: set[str] = set()
        # Ray's processes detach and overwrite their environment. Only ancestry tells them from those of other runs.
        ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, self._note_signal)
        if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # nohup must keep working
            signal.signal(signal.SIGHUP, self._note_signal)

    def run(self, arguments: Sequence[str], environment: Mapping[str, str] | None = None) -> int:
        """Run a command, clean up after it, and return its exit status. After a signal, that is 128 plus its number."""
        self._earlier_files = set(os.listdir(SHARED_MEMORY))
        self._used_files = set()
        command = self._command = subprocess.Popen(arguments, env=environment)
        self._wait(lambda: command.returncode is not None or bool(self.signals))
        self._note_used_files()
        if self.signals == [signal.SIGINT]:
            # The terminal has sent Ctrl-C to the command too. A second Ctrl-C ends the wait.
            self._wait(lambda: command.returncode is not None or len(self.signals) > 1, TEARDOWN_TIMEOUT_S)
        self._end_descendants()
        self._remove_used_files()
        return 128 + self.signals[0] if self.signals else command.returncode

    def _note_signal(self, number: int, _: object) -> None:
        self.signals.append(number)

    def _wait(self, condition: Callable[[], bool], timeout_s: float = float("inf")) -> None:
        deadline = time.monotonic() + timeout_s
        self._reap()
        while not condition() and time.monotonic() < deadline:
            time.sleep(POLL_INTERVAL_S)
            self._reap()

    def _reap(self) -> None:
        """Reap all children that have exited. A test that waits for an orphan to disappear depends on this."""
        with contextlib.suppress(ChildProcessError):
            while True:
                pid, status = os.waitpid(-1, os.WNOHANG)
                if pid == 0:
                    return
                if pid == self._command.pid:
                    self._command.returncode = os.waitstatus_to_exitcode(status)

    def _end_descendants(self) -> None:
        # Spare other process groups at first: the sweepers are among them, and start work when their owners are dead.
        self._kill([pid for pid, group in descendants().items() if group == os.getpgrp()])
        self._wait(lambda: not descendants(), SWEEP_TIMEOUT_S)
        while remaining := descendants():  # repeat, because a process may fork before the signal arrives
            self._kill(list(remaining))
            self._wait(lambda: not descendants(), POLL_INTERVAL_S)

    def _kill(self, pids: list[int]) -> None:
        self._note_used_files()
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)

    def _note_used_files(self) -> None:
        for pid in descendants():
            self._used_files |= shared_files_of(pid)

    def _remove_used_files(self) -> None:
        """Remove only files that a descendant was seen to use. Other new files may belong to another run."""
        for name in (self._used_files - self._earlier_files) & set(os.listdir(SHARED_MEMORY)):
            path = SHARED_MEMORY / name
            if path.is_dir():
                shutil.rmtree(path, ignore_errors=True)
            else:
                path.unlink(missing_ok=True)


def descendants() -> dict[int, int]:
    """Return the process group of each descendant of this process, by PID."""
    children: dict[int, dict[int, int]] = {}
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError):  # the process has just exited
            _, parent, group, *_ = Path("/proc", pid, "stat").read_bytes().rpartition(b")")[2].split()
            children.setdefault(int(parent), {})[int(pid)] = int(group)
    found: dict[int, int] = {}
    parents = [os.getpid()]
    while parents:
        generation = children.pop(parents.pop(), {})
        found |= generation
        parents += generation
    return found


def shared_files_of(pid: int) -> set[str]:
    """Return the entries of /dev/shm that a process has open, has mapped, or has among its arguments."""
    process = Path("/proc", str(pid))
    texts = []
    with contextlib.suppress(OSError):  # the process has just exited
        texts += [(process / name).read_text(errors="replace") for name in ("cmdline", "maps")]
        for descriptor in (process / "fd").iterdir():
            with contextlib.suppress(OSError):  # the file has just been closed
                texts.append(os.readlink(descriptor))
    return set(re.findall(rf"{SHARED_MEMORY}/([\w.-]+)", "\n".join(texts)))


if __name__ == "__main__":
    sys.exit(Supervisor().run(sys.argv[1:]))
