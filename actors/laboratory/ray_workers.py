"""Run the explorer's batches or a sweep's points on a Ray cluster, as tasks on any node with a free CPU."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from functools import partial
from typing import Any

import ray
from ray.exceptions import RayError, RayTaskError

from rayrdma.actors.laboratory.by_value import dump, dump_result, load, load_result
from rayrdma.actors.ray_support.cluster import ray_lost_error, ray_session
from rayrdma.clusters.isolation import call_isolated
from rayrdma.model.errors import RayrdmaError
from rayrdma.model.protocol import Protocol

NODE_POLL_INTERVAL_S = 2.0


class RayWorkers:
    """A worker pool backed by Ray tasks, with the interfaces of the explorer's `Workers` and of a sweep's `Pool`.

    Attributes:
        count: the number of tasks to keep in flight.
    """

    def __init__(self, count: int) -> None:
        self.count = count
        self._lock = threading.Lock()  # never held during a call to Ray, whose own thread takes it
        self._in_flight: dict[Future[Any], tuple[Callable[[], Any], ray.ObjectRef]] = {}
        self._task = _task
        self._closed = threading.Event()
        self._watcher = threading.Thread(target=self._watch_nodes, args=(_count_lost_nodes(),), daemon=True)
        self._watcher.start()

    def begin(self, call: Callable[..., Any], protocol: type[Protocol], *arguments: Any) -> Future[Any]:
        """Submit ``call(protocol, *arguments)`` as a Ray task. A user-defined protocol class is pickled by value."""
        return self._start(partial(_call_with_protocol, call, dump(protocol, [protocol]), arguments))

    def submit(self, call: Callable[[], Any], timeout: float | None) -> Future[Any]:
        """Submit a task that runs ``call()`` in a child process, which it kills after ``timeout`` seconds."""
        return self._start(partial(call_isolated, call, timeout=timeout))

    def _start(self, call: Callable[[], Any]) -> Future[Any]:
        future: Future[Any] = Future()
        self._attempt(future, call)
        return future

    def _attempt(self, future: Future[Any], call: Callable[[], Any]) -> None:
        reference = self._task.remote(call)
        with self._lock:
            self._in_flight[future] = call, reference
        reference.future().add_done_callback(partial(self._settle, future, reference))

    def _settle(self, future: Future[Any], reference: ray.ObjectRef, attempt: Future[Any]) -> None:
        with self._lock:
            if future not in self._in_flight or self._in_flight[future][1] is not reference:
                return  # a later attempt has replaced this one
            del self._in_flight[future]
            if future.done():  # an earlier attempt finished just as this one was started
                return
            if (error := attempt.exception()) is None:
                future.set_result(attempt.result())
            else:
                future.set_exception(error)

    def _watch_nodes(self, lost: int) -> None:
        """Start all tasks again when a node is lost. If it vanished without a reply, Ray waits minutes for its task."""
        while not self._closed.wait(NODE_POLL_INTERVAL_S):
            with contextlib.suppress(RayError):  # the head may be away for a while
                earlier, lost = lost, _count_lost_nodes()
                if lost == earlier:
                    continue
                # Ray queues a task behind pending requests for the same resources, even those to the lost node.
                self._task = _task.options(memory=lost + 1)
                with self._lock:
                    replaced = [*self._in_flight.items()]
                for future, (call, reference) in replaced:
                    self._attempt(future, call)
                    ray.cancel(reference)

    def result(self, begun: Future[Any]) -> Any:
        """Return the result of a task that `begin` or `submit` has started.

        References to the protocol class in the result resolve to the class that was passed to `begin`, not to a copy.

        Raises:
            RayrdmaError: the task raised this error.
            EnvironmentProblem: Ray lost the task and all of its retries.
        """
        try:
            data = begun.result()
        except RayTaskError as error:
            if isinstance(error.cause, RayrdmaError):  # an error meant for the user: show it without Ray's traceback
                raise error.cause from None
            raise  # a bug in rayrdma itself: keep the traceback
        except RayError as error:
            raise ray_lost_error("a task", error) from error
        return load_result(data)

    def close(self) -> None:
        """Cancel the tasks that are still in flight."""
        self._closed.set()
        self._watcher.join(NODE_POLL_INTERVAL_S)
        with self._lock:
            references = [reference for _, reference in self._in_flight.values()]
        for reference in references:
            with contextlib.suppress(RayError):
                ray.cancel(reference)


@contextlib.contextmanager
def workers_on_ray(count: int | None, address: str | None) -> Iterator[RayWorkers]:
    """Yield a worker pool on a running Ray cluster, or on a local one that lasts for the ``with`` block.

    Args:
        count: the number of tasks to keep in flight. None means one per CPU of the cluster.
        address: the address of the Ray cluster to connect to, if any.
    Raises:
        EnvironmentProblem: Ray cannot be reached or started.
    """
    with ray_session(address):
        workers = RayWorkers(count or int(ray.cluster_resources().get("CPU", 0)) or 1)
        try:
            yield workers
        finally:
            workers.close()


def _count_lost_nodes() -> int:
    return sum(not node["Alive"] for node in ray.nodes())


def _call_with_protocol(call: Callable[..., Any], sent: bytes, arguments: tuple[Any, ...]) -> Any:
    return call(load(sent), *arguments)


def _run(call: Callable[[], Any]) -> bytes:
    """Return the pickled result of a call. Runs in a Ray worker."""
    return dump_result(call())


_task = ray.remote(num_cpus=1)(_run)
