"""Runs a function in a process of its own, so that user code in it cannot harm the caller's process."""

from __future__ import annotations

import logging
import math
import os
import pickle
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from logging.handlers import BufferingHandler
from tempfile import TemporaryFile
from typing import TypeVar

import cloudpickle

from rayrdma.transports import SHARED_MEMORY

T = TypeVar("T")
MAX_STEP_BYTES = 512
_PROGRAM = "import sys; from rayrdma.actors.objects.common.subprocess_call import _serve; _serve(int(sys.argv[1]))"

logger = logging.getLogger(__name__)
_step_file: int | None = None  # in the child


class StepAborted(str):
    """The failure message of a child process that hung or died during a step that it had named with `begin_step`.

    Attributes:
        step: the name of that step.
    """

    step: str


def elsewhere(function: Callable[[], T], timeout: float | None = None) -> T | str:
    """Return what a function returns in another process of this node, or a line that says why it has failed.

    What the function logs is logged in this process, too.

    Raises:
        TimeoutError: it has not returned after ``timeout`` seconds.
    """
    # Through pipes, a large state would go in pieces of 4 KB.
    with (
        TemporaryFile(dir=SHARED_MEMORY) as request,
        TemporaryFile(dir=SHARED_MEMORY) as response,
        TemporaryFile(dir=SHARED_MEMORY) as step,
    ):
        cloudpickle.dump(function, request)
        request.seek(0)
        try:
            child = subprocess.run(
                [sys.executable, "-P", "-c", _PROGRAM, str(step.fileno())],  # -P: no imports from the working directory
                stdin=request,
                stdout=response,
                stderr=subprocess.PIPE,
                env=os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)},
                pass_fds=[step.fileno()],
                timeout=timeout,
                check=False,
            )
        except subprocess.TimeoutExpired as error:
            raise TimeoutError from error
        response.seek(0)
        if child.returncode or not response.peek(1):
            return _failure(child, step.read().decode(errors="replace").strip())
        value, records = pickle.load(response)
    for level, message in records:
        logger.log(level, "%s", message)
    return value  # type: ignore[no-any-return]


def _failure(child: subprocess.CompletedProcess[bytes], step: str) -> str:
    if child.returncode == -signal.SIGALRM:
        return _aborted(step, "does not end")
    last_line = child.stderr.decode(errors="replace").strip().rpartition("\n")[2]
    if last_line and (child.returncode == 1 or not step):  # an exception
        return last_line
    exit_code = f"exit code {child.returncode}"
    return _aborted(step, f"ends the process with {exit_code}") if step else exit_code


def _aborted(step: str, outcome: str) -> StepAborted:
    message = StepAborted(f"{step} {outcome}")
    message.step = step
    return message


def begin_step(what: str, timeout_s: float) -> None:
    """In a function that runs `elsewhere`, name the next step. If it hangs or ends the process, the failure says so."""
    if _step_file is not None:
        os.pwrite(_step_file, what.encode(errors="replace")[:MAX_STEP_BYTES].ljust(MAX_STEP_BYTES), 0)
        signal.alarm(math.ceil(timeout_s))  # its default action also ends a process that holds the GIL


def _serve(step_file: int) -> None:
    """Run the function on standard input, and write its value to standard output."""
    global _step_file
    _step_file = step_file
    with suppress(PermissionError):  # Ray's workers run at nice 15, and callers are waiting for this process
        os.setpriority(os.PRIO_PROCESS, 0, min(0, os.getpriority(os.PRIO_PROCESS, 0)))
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    response = os.dup(1)
    os.dup2(2, 1)  # what user code prints is not the response
    logging.getLogger("rayrdma").addHandler(records := BufferingHandler(sys.maxsize))
    value = pickle.load(sys.stdin.buffer)()
    with open(response, "wb") as file:
        pickle.dump((value, [(record.levelno, record.getMessage()) for record in records.buffer]), file)
    os._exit(0)  # threads that user code has started must not keep the caller waiting
