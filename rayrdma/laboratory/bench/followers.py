"""Run replicas 1 and 2 of a benchmark in child processes. Replica 0 runs in the measuring process."""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from multiprocessing import get_context, parent_process
from multiprocessing.process import BaseProcess
from typing import Any

from rayrdma.model.errors import EnvironmentProblem

REPLICAS = 3


@contextmanager
def followers(follow: Callable[..., None], *arguments: Any) -> Iterator[Sequence[BaseProcess]]:
    """Run ``follow(id, *arguments)`` in a child process for ids 1 and 2. Yield the processes, and kill them on exit."""
    context = get_context("forkserver")  # a plain fork is unsafe, because this process may have threads
    started: list[BaseProcess] = []
    try:
        for id in range(1, REPLICAS):
            process = context.Process(target=_run, args=(follow, id, *arguments))
            process.start()
            started.append(process)
        yield started
    finally:
        for follower in started:
            follower.kill()
            follower.join()


def all_exited(processes: Sequence[BaseProcess]) -> bool:
    """Return whether all of the processes have exited successfully.

    Raises:
        EnvironmentProblem: one of the processes exited with an error.
    """
    codes = [process.exitcode for process in processes]
    if any(codes):
        raise EnvironmentProblem("a follower died, so nothing was measured; see its output for the cause")
    return None not in codes


def _run(follow: Callable[..., None], id: int, *arguments: Any) -> None:
    exit_with_parent()
    follow(id, *arguments)


def exit_with_parent() -> None:
    """Make this worker ignore Ctrl-C, which its parent handles, and exit when the parent exits for any reason."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    parent = parent_process()
    assert parent is not None

    def watch() -> None:
        parent.join()
        os._exit(1)

    threading.Thread(target=watch, daemon=True).start()
