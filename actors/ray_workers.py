"""Run the explorer's batches or a sweep's points on a Ray cluster, as tasks on any node with a free CPU."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from functools import partial
from typing import TypeVar

from rayrdma.actors.by_value import dump, load, load_result
from rayrdma.actors.ray_tasks import RetryingTasks
from rayrdma.clusters.isolation import call_isolated
from rayrdma.laboratory.simulator.pools import Pool, ProtocolLoader
from rayrdma.model.protocol import Protocol
from rayrdma.system.ray_support.cluster import ray_session

T = TypeVar("T")
MIN_QUEUED_TASKS = 8
"""How many points a sweep queues on a small cluster, or on one that has no worker node yet."""


class RayWorkers(Pool):
    """A worker pool backed by Ray tasks.

    Args:
        jobs: how many calls may run at a time. None means one per CPU of the cluster.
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
        return self._tasks.retries

    def submit(self, call: Callable[[], T], timeout: float | None = None) -> Future[T]:
        """Submit a call as a Ray task. With a timeout, the task runs it in a child process, which it can kill."""
        result: Future[T] = Future()

        def unpickle(task: Future[bytes]) -> None:
            try:
                result.set_result(load_result(task.result()))
            except Exception as error:
                result.set_exception(error)

        task = self._tasks.submit(call if timeout is None else partial(call_isolated, call, timeout=timeout))
        task.add_done_callback(unpickle)
        return result

    def loader_of(self, protocol: type[Protocol]) -> ProtocolLoader:
        """Send a user's class by value. A result that refers to it gets the caller's own class, and not a copy."""
        return partial(load, dump(protocol, [protocol]))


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
