"""The retries of a sweep's and a search's tasks, on a mock of Ray in which the test starts and ends each attempt."""

import contextlib
import queue
import threading
import time
from concurrent.futures import Future
from types import SimpleNamespace

import pytest
from ray.exceptions import OutOfMemoryError, RayTaskError, WorkerCrashedError

from rayrdma.actors import ray_tasks
from rayrdma.actors.by_value import dump_result
from rayrdma.actors.ray_tasks import MAX_FAILED_STARTS, MAX_RUNS, WITHDRAWN, RetryingTasks
from rayrdma.actors.ray_workers import RayWorkers
from rayrdma.laboratory.studies.sweep import pools
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.protocols import Paxos
from tests.leftovers import wait_for

TIMEOUT_S = 30


class MockRay:
    def __init__(self):
        self.alive, self.store, self.submitted = {"a": True, "b": True}, {}, queue.SimpleQueue()

    def nodes(self):
        return [{"NodeID": id, "Alive": alive, "Resources": {"CPU": 4.0}} for id, alive in [*self.alive.items()]]

    def options(self, num_cpus, memory):
        def remote(key, function):
            outcome = Future()
            attempt = SimpleNamespace(key=key, function=function, cpus=num_cpus, future=lambda: outcome)
            self.submitted.put(attempt)
            return attempt

        return SimpleNamespace(remote=remote)

    def get_runtime_context(self):
        return SimpleNamespace(get_node_id=lambda: "a")

    def cancel(self, attempt):
        attempt.is_cancelled = True

    def next(self, on=None):
        """Return the next attempt. Start it on a node, if one is given."""
        attempt = self.submitted.get(timeout=TIMEOUT_S)
        if on is not None:
            self.store[attempt.key] = on.encode()
        return attempt


@pytest.fixture
def ray(monkeypatch):
    mock = MockRay()
    monkeypatch.setattr(ray_tasks, "ray", mock)
    monkeypatch.setattr(ray_tasks, "_task", mock)
    monkeypatch.setattr(ray_tasks, "_internal_kv_get", lambda key, **_: mock.store.get(key))
    monkeypatch.setattr(ray_tasks, "_internal_kv_put", lambda key, value, **_: mock.store.setdefault(key, value))
    monkeypatch.setattr(ray_tasks, "_internal_kv_del", lambda key, **_: mock.store.pop(key, None))
    monkeypatch.setattr(ray_tasks, "NODE_POLL_INTERVAL_S", 0.01)
    return mock


@pytest.fixture
def tasks(ray):
    with contextlib.closing(RetryingTasks()) as tasks:
        yield tasks
    tasks._thread.join()


def test_a_lost_node_repeats_its_own_calls_and_withdraws_the_queued_ones(ray, tasks):
    futures = [tasks.submit(name) for name in ("on a", "on b", "queued")]
    on_a, on_b, queued = ray.next("a"), ray.next("b"), ray.next()
    ray.alive["b"] = False
    repeated, requeued = ray.next("a"), ray.next("a")
    assert (repeated.function, requeued.function, ray.store[queued.key]) == ("on b", "queued", WITHDRAWN)
    on_b.future().set_result(b"late")
    for attempt in on_a, repeated, requeued:
        attempt.future().set_result(b"result")
    assert [future.result(TIMEOUT_S) for future in futures] == [b"result"] * 3
    assert (tasks.retries, ray.submitted.empty(), hasattr(on_a, "is_cancelled")) == (1, True, False)


@pytest.mark.parametrize("function", [int, lambda: 1 / 0])
def test_no_attempt_is_cancelled_while_it_returns(ray, tasks, monkeypatch, function):
    """Ray would end the driver."""
    monkeypatch.setattr(ray_tasks, "time", SimpleNamespace(monotonic=time.monotonic, sleep=(waits := []).append))
    tasks.submit(function), tasks.submit(function)
    ending, running = ray.next("a"), ray.next("a")
    with contextlib.suppress(ZeroDivisionError):
        ray_tasks._run(ending.key, function)
    tasks.close()
    assert (hasattr(ending, "is_cancelled"), running.is_cancelled, waits) == (False, True, [])
    with contextlib.suppress(ZeroDivisionError):
        ray_tasks._run(running.key, function)
    assert waits == [ray_tasks.CANCEL_TIMEOUT_S]


def test_a_call_that_exhausts_the_memory_gets_a_whole_node_and_then_fails(ray, tasks):
    future, cpus = tasks.submit("hungry"), []
    for _ in range(MAX_RUNS):
        cpus.append((attempt := ray.next("a")).cpus)
        attempt.future().set_exception(OutOfMemoryError("many\nlines"))
    with pytest.raises(EnvironmentProblem, match=r"^Ray killed a task 3 times, as its node ran out of memory; use"):
        future.result(TIMEOUT_S)
    assert cpus == [1, 4, 4]


def test_a_call_stops_waiting_for_a_whole_node_that_never_becomes_free(ray, tasks, monkeypatch):
    tasks.submit("hungry")
    ray.next("a").future().set_exception(OutOfMemoryError(""))
    monkeypatch.setattr(ray_tasks, "WHOLE_NODE_TIMEOUT_S", 0)
    assert [ray.next().cpus for _ in range(3)] == [4, 2, 1]


@pytest.mark.parametrize("error", [WorkerCrashedError(), RayTaskError("run", "No module", ImportError("No module"))])
def test_attempts_that_fail_before_the_start_have_their_own_limit(ray, tasks, error):
    future = tasks.submit("never starts")
    for _ in range(MAX_FAILED_STARTS):
        ray.next().future().set_exception(error)
    with pytest.raises(EnvironmentProblem, match=r"^Ray lost a task 10 times[^\n]*$"):
        future.result(TIMEOUT_S)
    assert tasks.retries == 0


def test_the_error_of_a_call_is_not_retried(ray, tasks):
    future, error = tasks.submit("raises"), UsageError("its own")
    ray.next("a").future().set_exception(RayTaskError("run", "traceback", error))
    assert future.exception(TIMEOUT_S) is error


def test_a_broken_connection_fails_the_calls_in_flight(ray, tasks, monkeypatch):
    def fail():
        raise ConnectionError("the client has disconnected")

    future = tasks.submit("running")
    ray.next("a")
    monkeypatch.setattr(ray, "nodes", fail)
    with pytest.raises(EnvironmentProblem, match="Ray cannot be reached: the client has disconnected"):
        future.result(TIMEOUT_S)


def test_a_sweep_submits_more_points_when_a_node_joins_although_none_has_finished(ray, tasks, monkeypatch):
    monkeypatch.setattr(pools, "POOL_SIZE_POLL_INTERVAL_S", 0.01)
    points = pools.run_all(RayWorkers(tasks, None), range(24), lambda point: point)
    thread = threading.Thread(target=list, args=(points,), daemon=True)
    thread.start()
    attempts = [ray.next() for _ in range(16)]  # half of them wait, as demand for an autoscaler
    assert ray.submitted.empty()
    ray.alive["c"] = True
    attempts += [ray.next() for _ in range(8)]
    for attempt in attempts:
        attempt.future().set_result(b"result")
    wait_for(lambda: not thread.is_alive(), "the sweep to end", TIMEOUT_S)


def test_a_task_without_a_timeout_returns_the_callers_own_class(ray, tasks):
    class Own(Paxos):
        name = "own"

    workers = RayWorkers(tasks, None)
    returned, failed = workers.submit(workers.loader_of(Own)), workers.submit(print, timeout=1)
    attempt = ray.next("a")
    attempt.future().set_result(dump_result(attempt.function()))
    assert returned.result(TIMEOUT_S) is Own
    ray.next("a").future().set_exception(RayTaskError("run", "", UsageError("too large")))
    with pytest.raises(UsageError, match="too large"):
        failed.result(TIMEOUT_S)
