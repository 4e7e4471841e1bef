"""Break the latency of a direct call to a replicated actor down into stages.

The methods on the call's path are patched to record timestamps only while the measurement runs, so normal calls have no
overhead. The caller and the leader are different processes on one host, so their timestamps come from the same clock.
"""

from __future__ import annotations

import time
from bisect import bisect
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import pairwise
from typing import Any

import ray

from rayrdma.actors.bench.counter import TimedCounter
from rayrdma.framework.api.decorator import Handle, replicated
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.transports.message_stream import MessageStream

STAGES = (
    "packed by the caller",
    "on its way to the leader",
    "decided on the memories",
    "carried out",
    "its answer on the way back",
    "unpacked by the caller",
)
WARM_UP_CALLS = 100
"""The number of untimed warm-up calls before the measurement."""


@contextmanager
def record_call_times(times: list[int], *functions: tuple[type, str]) -> Iterator[None]:
    """Patch methods so that each call with a result appends its start and end time to ``times``. Undo that on exit.

    Args:
        times: the list that receives the timestamps, in nanoseconds.
        functions: the methods to patch, as (class, method name) pairs.
    """

    def noted(method: Callable[..., Any]) -> Callable[..., Any]:
        def call(*args: Any) -> Any:
            began = time.perf_counter_ns()
            if (value := method(*args)) is not None:
                times.extend((began, time.perf_counter_ns()))
            return value

        return call

    originals = [getattr(owner, name) for owner, name in functions]
    for (owner, name), method in zip(functions, originals, strict=True):
        setattr(owner, name, noted(method))
    try:
        yield
    finally:
        for (owner, name), method in zip(functions, originals, strict=True):
            setattr(owner, name, method)


class TimedLeader:
    """A Ray actor that joins the replicated counter as its leader and records when it receives and executes calls."""

    def __init__(self, counter: Handle) -> None:
        self._times: list[int] = []
        self._recording = record_call_times(self._times, (MessageStream, "receive"), (ActorMachine, "call"))
        self._recording.__enter__()
        self._joined = counter.join(leads=True)
        while not self._joined.status().leads:
            time.sleep(0.01)

    def times(self) -> list[int]:
        """Return four timestamps per call: the start and end of receiving the request, then of executing it."""
        return self._times


def time_stages(calls: int) -> dict[str, list[int]]:
    """Make ``calls`` direct calls and return, for each stage, its duration in each call in nanoseconds.

    Ray must already be initialized. Calls that were retried are left out.
    """
    counter = replicated()(TimedCounter).remote()
    leader = ray.remote(num_cpus=0)(TimedLeader).remote(counter)
    ray.get(leader.times.remote())
    for _ in range(WARM_UP_CALLS):
        counter.add(1)
    caller_times: list[int] = []
    callers = []
    with record_call_times(caller_times, (MessageStream, "send"), (MessageStream, "receive")):
        for _ in range(calls):
            began = time.perf_counter_ns()
            counter.add(1)
            callers.append((began, *caller_times, time.perf_counter_ns()))
            caller_times.clear()
    leader_times = ray.get(leader.times.remote())
    ray.kill(leader)
    counter.stop()
    stages: dict[str, list[int]] = {stage: [] for stage in STAGES}
    for began, sent, *_, answered, ended in callers:
        on_leader = leader_times[bisect(leader_times, sent) : bisect(leader_times, answered)]
        # One attempt leaves four timestamps on the leader. Any other count means that the call was retried.
        if len(on_leader) == 4:
            timestamps = began, sent, *on_leader[1:], answered, ended
            for stage, (start, end) in zip(STAGES, pairwise(timestamps), strict=True):
                stages[stage].append(end - start)
    return stages
