"""Run the explorer's batches or a sweep's points on a Ray cluster, as tasks on any node with a free CPU."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from functools import partial
from typing import Any

from rayrdma.actors.by_value import dump, load, load_result
from rayrdma.actors.ray_tasks import RetryingTasks
from rayrdma.clusters.isolation import call_isolated
from rayrdma.model.protocol import Protocol
from rayrdma.system.ray_support.cluster import ray_session

MIN_QUEUED_TASKS = 8
"""How many points a sweep queues on a small cluster, or on one that has no worker node yet."""


class RayWorkers:
    """A worker pool backed by Ray tasks, with the interfaces of the explorer's `Workers` and of a sweep's `Pool`.

    Args:
        jobs: how many calls may run at a time. None means one per CPU of the cluster.
    Attributes:
        count: the number of shares into which a search splits its seeds at its start.
    """

    def __init__(self, tasks: RetryingTasks, jobs: int | None) -> None:
        self._tasks, self._jobs = tasks, jobs
        self.count = jobs or tasks.cpus or 1

    @property
    def max_in_flight(self) -> int:
        """The number of calls to keep submitted, which follows the cluster's size.

        Some of them wait in Ray's queue. An autoscaler sees those as demand, and a node that joins starts them at once.
        """
        cpus = self._tasks.cpus
        return self._jobs or cpus + max(cpus, MIN_QUEUED_TASKS)

    @property
    def retries(self) -> int:
        """How many calls were repeated, because their worker or node had failed."""
        return self._tasks.retries

    def begin(self, call: Callable[..., Any], protocol: type[Protocol], *arguments: Any) -> Future[Any]:
        """Submit ``call(protocol, *arguments)`` as a Ray task. A user-defined protocol class is pickled by value."""
        return self._tasks.submit(partial(_call_with_protocol, call, dump(protocol, [protocol]), arguments))

    def submit(self, call: Callable[[], Any], timeout: float | None) -> Future[Any]:
        """Submit a task that runs ``call()`` in a child process, which it kills after ``timeout`` seconds."""
        return self._tasks.submit(partial(call_isolated, call, timeout=timeout))

    def result(self, begun: Future[Any]) -> Any:
        """Return the result of a task that `begin` or `submit` has started.

        References to the protocol class in the result resolve to the class that was passed to `begin`, not to a copy.

        Raises:
            RayrdmaError: the task raised this error.
            EnvironmentProblem: every attempt has lost its worker or its node.
        """
        return load_result(begun.result())


@contextlib.contextmanager
def workers_on_ray(jobs: int | None, address: str | None) -> Iterator[RayWorkers]:
    """Yield a worker pool on a running Ray cluster, or on a local one that lasts for the ``with`` block.

    Args:
        jobs: how many calls may run at a time. None means one per CPU of the cluster.
        address: the address of the Ray cluster to connect to, if any.
    Raises:
        EnvironmentProblem: Ray cannot be reached or started.
    """
    with ray_session(address), contextlib.closing(RetryingTasks()) as tasks:
        yield RayWorkers(tasks, jobs)


def _call_with_protocol(call: Callable[..., Any], sent: bytes, arguments: tuple[Any, ...]) -> Any:
    return call(load(sent), *arguments)
