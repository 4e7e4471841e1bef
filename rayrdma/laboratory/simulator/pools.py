"""The pool of workers on which searches, sweeps and studies run their calls, and its implementation on this host."""

from __future__ import annotations

import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from typing import TypeVar

from rayrdma.clusters.isolation import WorkerCrashed, call_isolated
from rayrdma.laboratory.inputs.reference import reference_to, resolve
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.protocol import Protocol
from rayrdma.system.capacity import processors

T = TypeVar("T")
ProtocolLoader = Callable[[], type[Protocol]]
"""A function that can be pickled, and returns a protocol's class in a worker."""


class Pool(ABC):
    """Runs calls in workers, each of which runs one call at a time.

    Attributes:
        count: the number of workers at the start.
    """

    count = 1

    @property
    def max_in_flight(self) -> int:
        """The number of calls to keep submitted."""
        return self.count

    @property
    def retries(self) -> int:
        """How many calls were repeated, because their worker or node had failed."""
        return 0

    @abstractmethod
    def submit(self, call: Callable[[], T], timeout: float | None = None) -> Future[T]:
        """Start a call that can be pickled. Its worker is killed after ``timeout`` seconds.

        The future fails with the call's own error, with `TimedOut`, or with `EnvironmentProblem` if the worker or its
        node was lost, on a cluster repeatedly.
        """

    def loader_of(self, protocol: type[Protocol]) -> ProtocolLoader:
        """Return the function with which a call gets ``protocol``, which a worker may be unable to import by name."""
        return partial(resolve, reference_to(protocol))


class _LocalPool(Pool):
    """Has one thread for each worker process, which waits for that worker's call."""

    def __init__(self, count: int) -> None:
        self.count = count
        self._threads = ThreadPoolExecutor(count)
        self._cancelled = threading.Event()

    def submit(self, call: Callable[[], T], timeout: float | None = None) -> Future[T]:
        # The workers are the pool's own, because others may have imported a file that has been edited since.
        return self._threads.submit(call_isolated, call, self._cancelled, timeout, group=self)

    def close(self) -> None:
        self._cancelled.set()
        self._threads.shutdown(cancel_futures=True)


@contextmanager
def local_pool(count: int | None = None) -> Iterator[Pool]:
    """Provide ``count`` workers on this host, by default one per core. On exit, kill those that are still busy.

    Raises:
        EnvironmentProblem: a worker died, and the block did not handle that.
    """
    with closing(_LocalPool(count or processors())) as pool:
        try:
            yield pool
        except WorkerCrashed as error:
            why = "it was killed, possibly for lack of memory, or the protocol exited the process"
            raise EnvironmentProblem(f"a worker died ({error}): {why}") from error
