"""`call_in_subprocess` in a simulation: the function runs in a new simulated process."""

from __future__ import annotations

import math
import pickle
import signal
import traceback
from collections.abc import Callable
from dataclasses import dataclass
from subprocess import CompletedProcess

import cloudpickle

from rayrdma.framework.common import subprocess_call
from rayrdma.testing.world.kernel import Kernel, Process, Timer, WaitQueue
from rayrdma.testing.world.linker import Linker

START_S = 0.05, 0.3
"""The range of times that a Python interpreter takes to start."""


@dataclass
class _Child:
    """A child process's outcome, which its parent collects, and its pending alarm."""

    response: bytes = b""
    stderr: str = ""
    returncode: int = -signal.SIGKILL
    step: str = ""
    alarm: Timer | None = None


class Subprocesses:
    """Starts child processes. A child dies with its parent, as the children of a Ray worker do."""

    def __init__(self, kernel: Kernel) -> None:
        self._kernel = kernel

    def install(self, linker: Linker) -> None:
        """Replace `call_in_subprocess` and `begin_step`."""
        linker.substitute(subprocess_call.call_in_subprocess, self._call)
        linker.substitute(subprocess_call.begin_step, self._begin_step)

    @staticmethod
    def record_exit(process: Process, status: int) -> None:
        """Record the exit code of a process, if it is a child."""
        if (child := process.state.get(_Child)) is not None:
            child.returncode = status

    def _call(
        self,
        function: Callable[[], object],
        timeout: float | None = None,
        hash_seed: str = "",
        optimize: int | None = None,
    ) -> object:
        kernel, parent, request = self._kernel, self._kernel.process, cloudpickle.dumps(function)
        environ = parent.environ | ({"PYTHONHASHSEED": hash_seed} if hash_seed else {})
        process, exited = kernel.spawn_process(parent.node, "subprocess", environ), WaitQueue()
        child = process.state[_Child] = _Child()
        process.on_exit.append(exited.wake_all)
        parent.on_exit.append(kill := lambda: kernel.call_later(0, lambda: kernel.kill(process)))
        kernel.spawn(process, lambda: self._serve(child, request), "main")
        try:
            if not kernel.wait_until(lambda: not process.alive, exited, timeout, "a subprocess"):
                raise TimeoutError
        finally:
            if parent.alive:
                parent.on_exit.remove(kill)
                kernel.kill(process)
        if child.response:
            return pickle.loads(child.response)
        return subprocess_call._failure(CompletedProcess("", child.returncode, b"", child.stderr.encode()), child.step)

    def _serve(self, child: _Child, request: bytes) -> None:
        self._kernel.sleep(self._kernel.random.uniform(*START_S))
        try:
            child.response = pickle.dumps(pickle.loads(request)())
        except SystemExit as error:
            code = error.code or 0
            child.returncode, child.stderr = (code, "") if isinstance(code, int) else (1, str(code))
        except Exception as error:
            child.returncode, child.stderr = 1, "".join(traceback.format_exception_only(error))
        if child.alarm is not None:
            child.alarm.cancel()
        self._kernel.kill(self._kernel.process)

    def _begin_step(self, what: str, timeout_s: float) -> None:
        process = self._kernel.process
        if (child := process.state.get(_Child)) is None:
            return

        def ring() -> None:
            self.record_exit(process, -signal.SIGALRM)
            self._kernel.kill(process)

        if child.alarm is not None:
            child.alarm.cancel()
        child.step, child.alarm = what, self._kernel.call_later(math.ceil(timeout_s), ring)
