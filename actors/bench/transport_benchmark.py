"""Time a replicated actor's call and failover over verbs, beside the transport that it would use otherwise.

That is TCP on a cluster of three or more nodes, and shared memory on a smaller one.
"""

from __future__ import annotations

import contextlib
import os
import signal
import time
from typing import Any, NamedTuple

import ray

from rayrdma.framework.api.decorator import replicated
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.system.ray_support.cluster import ray_session
from rayrdma.system.ray_support.nodes import NAMESPACE

BURSTS, CALLS_PER_BURST, FAILOVERS = 10, 100, 5
HEALTH_TIMEOUT_S, HEALTH_POLL_S = 300.0, 0.2
AFTER_KILL_S = 1.0
"""For how long calls continue between two checks that a killed leader has been replaced."""


class Counter:
    """The actor that is measured."""

    def __init__(self) -> None:
        self.count = 0

    def add(self) -> int:
        """Increment the count and return it."""
        self.count += 1
        return self.count


class TransportTimes(NamedTuple):
    """The durations of one actor's calls and failovers, in nanoseconds."""

    transport: str
    nodes: int
    calls: list[float]
    failovers: list[float]


def time_transports() -> list[TransportTimes]:
    """Time verbs and then its baseline, on the cluster at RAY_ADDRESS or on a private Ray.

    Raises:
        EnvironmentProblem: a node cannot use RDMA.
    """
    with ray_session(), contextlib.ExitStack() as stack:
        actors: list[Any] = []
        for transport in "verbs", "tcp":
            actors.append(replicated(transport=transport)(Counter).remote())
            stack.callback(actors[-1].stop)
        statuses = [_wait_until_healthy(actor) for actor in actors]
        calls: list[list[float]] = [[], []]
        for _ in range(BURSTS):  # alternate, because a host's speed varies over time
            for actor, samples in zip(actors, calls, strict=True):
                samples += [_time_call(actor) for _ in range(CALLS_PER_BURST)]
        failovers = [[_time_failover(actor) for _ in range(FAILOVERS)] for actor in actors]
    return [
        TransportTimes(status.transport, len(status.machines), *times)
        for status, *times in zip(statuses, calls, failovers, strict=True)
    ]


def _wait_until_healthy(actor: Any) -> Any:
    deadline = time.monotonic() + HEALTH_TIMEOUT_S
    while not ((status := actor.status()).whole and status.leader):
        if time.monotonic() > deadline:
            causes = "; ".join(failure.cause for failure in status.failures) or "see Ray's logs"
            raise EnvironmentProblem(f"the benchmark's actor over {status.transport} is not healthy: {causes}")
        time.sleep(HEALTH_POLL_S)
    return status


def _time_call(actor: Any) -> float:
    started_at = time.perf_counter_ns()
    actor.add()
    return time.perf_counter_ns() - started_at


def _time_failover(actor: Any) -> float:
    """Kill the leader while calling the actor, and return the longest call in nanoseconds."""
    replicas = _wait_until_healthy(actor).replicas
    name = next(name for name, replica in replicas.items() if replica and replica.leads)
    host = ray.get_actor(name, namespace=NAMESPACE)
    kill = host.__ray_call__.options(max_task_retries=0).remote(lambda _: os.kill(os.getpid(), signal.SIGKILL))
    longest, is_dead = 0.0, False
    while not is_dead:
        is_dead, deadline = bool(ray.wait([kill], timeout=0)[0]), time.monotonic() + AFTER_KILL_S
        while time.monotonic() < deadline:
            longest = max(longest, _time_call(actor))
    return longest
