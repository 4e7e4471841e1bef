"""The workers that run the chunks of a search: their interface, and an implementation on this host's cores."""

from __future__ import annotations

import os
import signal
import threading
import typing
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ProcessPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from contextlib import contextmanager
from multiprocessing import get_context, parent_process
from typing import Any

from rayrdma.laboratory.inputs.reference import reference_to, resolve
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.protocol import Protocol

T = typing.TypeVar("T")


class Workers(typing.Protocol):
    """A pool of workers, each of which runs one call at a time."""

    count: int

    def begin(self, call: Callable[..., Any], protocol: type[Protocol], *arguments: Any) -> Future[Any]:
        """Submit ``call(protocol, *arguments)`` to a worker, and return its future."""

    def result(self, begun: Future[Any]) -> Any:
        """Wait for a submitted call and return its result.

        If the result refers to the protocol, it refers to the caller's own class object and not to a copy.
        """


class LocalWorkers:
    """Workers that are processes on this host."""

    def __init__(self, pool: ProcessPoolExecutor, count: int) -> None:
        self.count = count
        self._pool = pool

    def begin(self, call: Callable[..., Any], protocol: type[Protocol], *arguments: Any) -> Future[Any]:
        return self._pool.submit(_call, call, reference_to(protocol), arguments)

    def result(self, begun: Future[Any]) -> Any:
        return begun.result()


@contextmanager
def local_process_pool(count: int | None = None) -> Iterator[ProcessPoolExecutor]:
    """Provide a pool of ``count`` local processes (default: one per core), and shut it down on exit.

    Raises:
        EnvironmentProblem: a worker process died.
    """
    context = get_context("forkserver")  # Unlike fork, this starts workers safely even if this process has threads.
    with ProcessPoolExecutor(count, context, exit_with_parent) as pool:
        try:
            yield pool
        except BrokenProcessPool as error:
            why = "it was killed, possibly for lack of memory, or the protocol exited the process"
            raise EnvironmentProblem(f"a worker died: {why}") from error
        finally:
            pool.shutdown(cancel_futures=True)


@contextmanager
def local_workers(count: int) -> Iterator[LocalWorkers]:
    """Provide ``count`` workers on this host, and shut them down on exit."""
    with local_process_pool(count) as pool:
        yield LocalWorkers(pool, count)


def _call(call: Callable[..., T], reference: str, arguments: tuple[Any, ...]) -> T:
    """Load the protocol class that ``reference`` names, and pass it to ``call``. Runs in a worker process."""
    return call(resolve(reference), *arguments)


def exit_with_parent() -> None:
    """Make this worker ignore Ctrl-C, which its parent handles, and exit when the parent exits for any reason."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    parent = parent_process()
    assert parent is not None

    def watch() -> None:
        parent.join()
        os._exit(1)

    threading.Thread(target=watch, daemon=True).start()
