"""Runs a function in a child process, so that user code in it cannot crash or corrupt the caller's process."""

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
from typing import TypeVar

import cloudpickle

from rayrdma.framework.common.memory_file import create_memory_file

T = TypeVar("T")
MAX_STEP_BYTES = 512
_PROGRAM = "import sys; from rayrdma.framework.common.subprocess_call import _serve; _serve(int(sys.argv[1]))"

logger = logging.getLogger(__name__)
_step_file: int | None = None  # the descriptor of the file that names the current step; set only in the child


class StepAborted(str):
    """The failure message of a child process that hung or died during a step that it had named with `begin_step`.

    Attributes:
        step: the name of that step.
    """

    step: str


def call_in_subprocess(
    function: Callable[[], T], timeout: float | None = None, hash_seed: str = "", optimize: int | None = None
) -> T | str:
    """Run a function in a child process on this node, and block until it returns.

    Messages that the function logs under ``rayrdma`` are logged in this process, too.

    Args:
        hash_seed: the child's PYTHONHASHSEED; empty to leave that variable as it is in this process.
        optimize: the level of the child's ``-O``; None for that of this process.
    Returns:
        The function's return value, or a one-line string that says why the function or the child process failed.
    Raises:
        TimeoutError: the function did not return within ``timeout`` seconds.
    """
    environment = os.environ | _ray_variables() | {"PYTHONPATH": os.pathsep.join(sys.path)}
    environment["PYTHONOPTIMIZE"] = str(sys.flags.optimize if optimize is None else optimize)
    if hash_seed:
        environment["PYTHONHASHSEED"] = hash_seed
    # Use temporary files instead of pipes, which would transfer a large state in 4 KB pieces.
    with (
        open(create_memory_file(), "r+b") as request,
        open(create_memory_file(), "r+b") as response,
        open(create_memory_file(), "r+b") as step,
    ):
        cloudpickle.dump(function, request)
        request.seek(0)
        try:
            child = subprocess.run(
                [sys.executable, "-P", "-c", _PROGRAM, str(step.fileno())],  # -P: no imports from the working directory
                stdin=request,
                stdout=response,
                stderr=subprocess.PIPE,
                env=environment,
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


def _ray_variables() -> dict[str, str]:
    """Return the variables with which a user's module finds this process's Ray. It would otherwise start a new one."""
    ray = sys.modules.get("ray")  # the child imports this module too, and may not need Ray
    if ray is None or not ray.is_initialized():
        return {}
    context = ray.get_runtime_context()
    return {"RAY_ADDRESS": context.gcs_address, "RAY_NAMESPACE": context.namespace}


def _failure(child: subprocess.CompletedProcess[bytes], step: str) -> str:
    if child.returncode == -signal.SIGALRM:
        return _aborted(step, "does not end")
    last_line = child.stderr.decode(errors="replace").strip().rpartition("\n")[2]
    if last_line and (child.returncode == 1 or not step):  # the last line of a traceback describes the exception
        return last_line
    exit_code = f"exit code {child.returncode}"
    return _aborted(step, f"ends the process with {exit_code}") if step else exit_code


def _aborted(step: str, outcome: str) -> StepAborted:
    message = StepAborted(f"{step} {outcome}")
    message.step = step
    return message


def is_child() -> bool:
    """Return whether this is a real process of `call_in_subprocess`, which ends with its function."""
    return _step_file is not None


def begin_step(what: str, timeout_s: float) -> None:
    """Name the next step of a function that runs under `call_in_subprocess`, and set its time limit.

    If the step takes over ``timeout_s`` seconds or crashes the child process, the failure message names the step.
    Outside such a child, do nothing.
    """
    if _step_file is not None:
        os.pwrite(_step_file, what.encode(errors="replace")[:MAX_STEP_BYTES].ljust(MAX_STEP_BYTES), 0)
        signal.alarm(math.ceil(timeout_s))  # SIGALRM's default action kills the process even if the step holds the GIL


def _serve(step_file: int) -> None:
    """Run the pickled function from standard input, and write its pickled result and log records to standard output."""
    global _step_file
    _step_file = step_file
    # Undo the nice value of 15 that Ray's workers have, because callers are waiting for this process.
    with suppress(PermissionError):
        os.setpriority(os.PRIO_PROCESS, 0, min(0, os.getpriority(os.PRIO_PROCESS, 0)))
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    response = os.dup(1)
    os.dup2(2, 1)  # send the output of user code to stderr, so that it cannot corrupt the response
    logging.getLogger("rayrdma").addHandler(records := BufferingHandler(sys.maxsize))
    value = pickle.load(sys.stdin.buffer)()
    with open(response, "wb") as file:
        pickle.dump((value, [(record.levelno, record.getMessage()) for record in records.buffer]), file)
    os._exit(0)  # exit without joining threads that user code has started, which would keep the caller waiting
