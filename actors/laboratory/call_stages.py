"""Where the time of one direct call of a replicated actor goes.

The functions on its way note the time while this measures; nobody else pays for it. The clock is that of the machine,
the same for the caller and for the leader, which is in another process.
"""

from __future__ import annotations

import time
from bisect import bisect
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import pairwise
from typing import Any

import ray

from rayrdma.actors.laboratory.call_benchmark import TimedCounter
from rayrdma.actors.objects.api.decorator import Handle, replicated
from rayrdma.replication.state_machine.actor_machine import ObjectMachine
from rayrdma.transports.local_socket import MessageStream

STAGES = (
    "packed by the caller",
    "on its way to the leader",
    "decided on the memories",
    "carried out",
    "its answer on the way back",
    "unpacked by the caller",
)
WARM = 100
"""Calls before those that are timed."""


@contextmanager
def noting(times: list[int], *functions: tuple[type, str]) -> Iterator[None]:
    """Have methods of classes note when they begin and end, unless they fail."""

    def noted(method: Callable[..., Any]) -> Callable[..., Any]:
        def call(*args: Any) -> Any:
            began = time.perf_counter_ns()
            value = method(*args)
            times.extend((began, time.perf_counter_ns()))
            return value

        return call

    usual = [getattr(owner, name) for owner, name in functions]
    for (owner, name), method in zip(functions, usual, strict=True):
        setattr(owner, name, noted(method))
    try:
        yield
    finally:
        for (owner, name), method in zip(functions, usual, strict=True):
            setattr(owner, name, method)


class Leader:
    """Leads an object from a process of its own."""

    def __init__(self, counter: Handle) -> None:
        self._times: list[int] = []
        self._noting = noting(self._times, (MessageStream, "receive"), (ObjectMachine, "call"))
        self._noting.__enter__()
        self._joined = counter.join(leads=True)
        while not self._joined.status().leads:
            time.sleep(0.01)

    def times(self) -> list[int]:
        """Of each call: when its request began to be received, and had been; and the same of carrying it out."""
        return self._times


def time_stages(calls: int) -> dict[str, list[int]]:
    """Nanoseconds of each stage of each call. Ray has to be there."""
    counter = replicated()(TimedCounter).remote()
    leader = ray.remote(num_cpus=0)(Leader).remote(counter)
    ray.get(leader.times.remote())
    for _ in range(WARM):
        counter.add(1)
    here: list[int] = []
    callers = []
    with noting(here, (MessageStream, "send"), (MessageStream, "receive")):
        for _ in range(calls):
            began = time.perf_counter_ns()
            counter.add(1)
            callers.append((began, *here, time.perf_counter_ns()))
            here.clear()
    there = ray.get(leader.times.remote())
    ray.kill(leader)
    counter.stop()
    stages: dict[str, list[int]] = {stage: [] for stage in STAGES}
    for began, sent, *_, answered, ended in callers:
        noted = there[bisect(there, sent) : bisect(there, answered)]
        if len(noted) == 4:  # else the leader was slow, and was asked twice
            moments = began, sent, *noted[1:], answered, ended
            for stage, (start, end) in zip(STAGES, pairwise(moments), strict=True):
                stages[stage].append(end - start)
    return stages
