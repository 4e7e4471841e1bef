"""Runs calls as Ray tasks, and repeats a call a limited number of times if its worker or its node fails.

Ray's own retries are off. Ray repeats a task that exhausts a node's memory without limit, and waits minutes for a task
whose node has vanished without a reply.

Ray does not say where a task runs. Each *attempt* at a call therefore begins by writing its node's id under its own key
in Ray's key-value store, unless that key exists. The driver withdraws an attempt by writing the key first. So when a
node is lost, the driver knows exactly which attempts ran there, which run elsewhere, and which are still queued.

Ray ends the driver with a failed assertion if a task is cancelled just as its result arrives. A second key therefore
decides, in the same way, whether an attempt returns or is cancelled.

Threads: one thread owns all state and makes all calls to Ray. Other threads pass it work through a queue.
"""

from __future__ import annotations

import contextlib
import itertools
import queue
import secrets
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import ray
from ray.exceptions import NodeDiedError, OutOfMemoryError, RayError, RayTaskError
from ray.experimental.internal_kv import _internal_kv_del, _internal_kv_get, _internal_kv_put

from rayrdma.actors.by_value import dump_result
from rayrdma.clusters.isolation import WorkerCrashed
from rayrdma.model.errors import EnvironmentProblem, RayrdmaError
from rayrdma.system.ray_support.cluster import ray_lost_error

MAX_RUNS = 3
"""How often a call may start. A lost node counts too, because the call may be what kills its nodes."""
MAX_FAILED_STARTS = 10
"""How many attempts may fail before their call starts, for example because Ray sent them to a node that was dying."""
NODE_POLL_INTERVAL_S = 2.0
WHOLE_NODE_TIMEOUT_S = 10.0
"""How long calls wait for all CPUs of a node while no other call runs. They then ask for half as many."""
KV_NAMESPACE = b"rayrdma-tasks"
WITHDRAWN = b"withdrawn"
END_SUFFIX = b"/end"
CANCEL_TIMEOUT_S = 10.0
"""How long an attempt that must not return waits for its cancellation."""


@dataclass(eq=False)
class _Call:
    """A call, and what has become of its attempts. ``cpus`` is what the next one reserves."""

    function: Callable[[], Any]
    future: Future[bytes] = field(default_factory=Future)
    failed_runs: int = 0
    failed_starts: int = 0
    cpus: int = 1


class RetryingTasks:
    """Runs calls on any node with a free CPU.

    Attributes:
        retries: how many calls were repeated after they had started.
    """

    def __init__(self) -> None:
        self.retries = 0
        self._prefix, self._numbers = secrets.token_hex(8).encode(), itertools.count()
        self._attempts: dict[bytes, tuple[_Call, ray.ObjectRef]] = {}  # by key, the oldest first
        self._node_cpus: list[int] = []
        self._lost_nodes: set[bytes] = set()
        self._generation = 0  # increases whenever nodes are lost
        self._last_activity_at = time.monotonic()
        self._check_nodes()
        self._work = queue.SimpleQueue[Callable[[], None]]()
        self._is_closed = False
        self._thread = threading.Thread(target=self._serve, name="ray-tasks", daemon=True)
        self._thread.start()

    @property
    def cpus(self) -> int:
        """The number of CPUs that the cluster had at the latest poll."""
        return sum(self._node_cpus)

    def submit(self, function: Callable[[], Any]) -> Future[bytes]:
        """Return a future for the result of ``function()``, pickled by `dump_result`.

        The future fails with the function's own error, or with `EnvironmentProblem` if too many attempts have failed.
        """
        call = _Call(function)
        self._work.put(partial(self._start, call))
        return call.future

    def close(self) -> None:
        """Cancel the calls that are still in flight."""
        self._is_closed = True
        self._work.put(lambda: None)
        self._thread.join(NODE_POLL_INTERVAL_S)  # it may be waiting for a head that is away
        with contextlib.suppress(RayError):
            # The newest come first, or they would start on the CPUs that the others free.
            for key, (_, reference) in reversed([*self._attempts.items()]):
                _cancel_unless_ending(key, reference)
            _internal_kv_del(self._prefix, del_by_prefix=True, namespace=KV_NAMESPACE)

    def _serve(self) -> None:
        poll_at = time.monotonic() + NODE_POLL_INTERVAL_S
        while not self._is_closed:
            try:
                if time.monotonic() < poll_at:
                    with contextlib.suppress(queue.Empty):
                        self._work.get(timeout=max(0.0, poll_at - time.monotonic()))()
                    continue
                with contextlib.suppress(RayError):  # the head may be away for a while
                    self._check_nodes()
                    self._reduce_stalled_requests()
            except Exception as error:  # such as a lost connection to Ray; callers must not wait for ever
                while self._attempts:
                    call, _ = self._attempts.popitem()[1]
                    call.future.set_exception(EnvironmentProblem(f"Ray cannot be reached: {error}; run again"))
            poll_at = time.monotonic() + NODE_POLL_INTERVAL_S

    def _start(self, call: _Call) -> None:
        """Submit a new attempt at a call."""
        key = b"%s/%d" % (self._prefix, next(self._numbers))
        call.cpus = max(1, min(call.cpus, max(self._node_cpus, default=1)))  # the largest node may have left
        try:
            # Ray queues a task behind pending requests for the same resources, even those to a lost node. A few bytes
            # of memory make the request a different one.
            reference = _task.options(num_cpus=call.cpus, memory=self._generation or None).remote(key, call.function)
        except Exception as error:
            call.future.set_exception(ray_lost_error("a task", error) if isinstance(error, RayError) else error)
            return
        self._attempts[key] = call, reference
        self._last_activity_at = time.monotonic()
        reference.future().add_done_callback(lambda outcome: self._work.put(partial(self._settle, key, outcome)))

    def _settle(self, key: bytes, outcome: Future[bytes]) -> None:
        """Complete the call of an attempt that has ended, or try it again."""
        if key not in self._attempts:  # a later attempt has replaced this one
            return
        error = outcome.exception()
        has_started = True
        with contextlib.suppress(RayError):  # a result must not depend on the head
            has_started = error is None or _node_of(key) is not None
            for each in key, key + END_SUFFIX:
                _internal_kv_del(each, namespace=KV_NAMESPACE)
        call, _ = self._attempts.pop(key)
        self._last_activity_at = time.monotonic()
        if error is None and not outcome.result():  # it was withdrawn, but an error has prevented its replacement
            self._start(call)
        elif error is None:
            call.future.set_result(outcome.result())
        elif not (isinstance(error, RayTaskError) and has_started):
            self._retry(call, error, has_started)
        elif isinstance(error.cause, WorkerCrashed | RayError):  # a node that shuts down may kill the child first
            self._retry(call, error.cause, has_started)
        else:
            # Show an error that is meant for the user without Ray's traceback. That of a bug in rayrdma stays.
            call.future.set_exception(error.cause if isinstance(error.cause, RayrdmaError) else error)

    def _retry(self, call: _Call, error: BaseException, has_started: bool) -> None:
        """Count a failed attempt, and start the next one unless the call has reached a limit."""
        call.failed_runs += has_started
        call.failed_starts += not has_started
        if call.failed_runs == MAX_RUNS or call.failed_starts == MAX_FAILED_STARTS:
            call.future.set_exception(_final_error(error, call.failed_runs + call.failed_starts))
            return
        if isinstance(error, OutOfMemoryError):
            # Ray may have killed it for its neighbours' memory. With all CPUs of a node, it has no neighbours.
            call.cpus = max(self._node_cpus, default=1)
        self.retries += has_started
        self._start(call)

    def _check_nodes(self) -> None:
        """Read the cluster's size. If nodes were lost, repeat their calls, and submit the queued ones again."""
        nodes = ray.nodes()
        self._node_cpus = [int(node["Resources"].get("CPU", 0)) for node in nodes if node["Alive"]]
        lost = {node["NodeID"].encode() for node in nodes if not node["Alive"]}
        if lost <= self._lost_nodes:
            return
        self._generation += 1
        for key in [*self._attempts]:
            if _withdraw(key):  # Ray may have been about to start it on a lost node
                self._start(self._cancel(key))
            elif _node_of(key) in lost:
                self._retry(self._cancel(key), NodeDiedError("its node has left the cluster"), has_started=True)
        self._lost_nodes = lost  # only now, so that the next poll continues after an error

    def _reduce_stalled_requests(self) -> None:
        """Halve the calls' CPUs if all of them wait for a whole node, because another job may keep a CPU on each."""
        if time.monotonic() < self._last_activity_at + WHOLE_NODE_TIMEOUT_S:
            return
        if any(call.cpus == 1 or _node_of(key) is not None for key, (call, _) in self._attempts.items()):
            return
        for key in filter(_withdraw, [*self._attempts]):
            call = self._cancel(key)
            call.cpus //= 2
            self._start(call)

    def _cancel(self, key: bytes) -> _Call:
        """Forget an attempt that will have no result, and return its call."""
        call, reference = self._attempts[key]
        with contextlib.suppress(RayError):
            _cancel_unless_ending(key, reference)
        del self._attempts[key]
        return call


def _final_error(error: BaseException, attempts: int) -> BaseException:
    """Return the one-line error of a call whose last attempt has failed with ``error``."""
    if isinstance(error, OutOfMemoryError):
        return EnvironmentProblem(
            f"Ray killed a task {attempts} times, as its node ran out of memory; use a smaller system, or more RAM"
        )
    return ray_lost_error(f"a task {attempts} times", error) if isinstance(error, RayError) else error


def _node_of(key: bytes) -> bytes | None:
    """Return the id of the node on which an attempt has started, or None if it has not."""
    return _internal_kv_get(key, namespace=KV_NAMESPACE)  # type: ignore[no-any-return]


def _withdraw(key: bytes) -> bool:
    """Keep an attempt from starting. Return False if it has started already."""
    return _write_first(key, WITHDRAWN) == WITHDRAWN


def _cancel_unless_ending(key: bytes, reference: ray.ObjectRef) -> None:
    """Cancel an attempt only after winning its second key. That key must stay until this returns; see `_run`."""
    if _write_first(key + END_SUFFIX, WITHDRAWN) == WITHDRAWN:
        ray.cancel(reference)


def _write_first(key: bytes, value: bytes) -> bytes | None:
    """Write a key unless it exists, and return its value."""
    # The write's own result is not enough: if Ray repeats the request, it finds the key of its first try.
    _internal_kv_put(key, value, overwrite=False, namespace=KV_NAMESPACE)
    return _node_of(key)


def _run(key: bytes, function: Callable[[], Any]) -> bytes:
    """Return the pickled result of a function, unless the attempt was withdrawn. Runs in a Ray worker."""
    node = ray.get_runtime_context().get_node_id().encode()
    try:
        return b"" if _write_first(key, node) == WITHDRAWN else dump_result(function())
    finally:
        # If the driver has won the second key, no result may be on its way before the cancellation interrupts the wait.
        with contextlib.suppress(RayError):  # a result must not depend on the head
            is_cancelled = isinstance(sys.exception(), KeyboardInterrupt)
            if not is_cancelled and _write_first(key + END_SUFFIX, node) == WITHDRAWN:
                time.sleep(CANCEL_TIMEOUT_S)


_task: Any = ray.remote(max_retries=0)(_run)
