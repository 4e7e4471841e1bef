"""Measure communication costs on Ray: memory writes, actor calls, messages, direct calls, and failover."""

from __future__ import annotations

import os
import signal
import time

from rayrdma.actors.bench.call_stages import time_stages
from rayrdma.actors.bench.round_trips import time_round_trips
from rayrdma.actors.coordinator import Coordinator
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.protocols.protected_memory_paxos import ProtectedMemoryPaxos
from rayrdma.system.ray_support.cluster import ray_session

from .figures import Figure, against, figure

SAMPLES = 1000
FAILOVER_PROCESSES = 8
FAILOVER_RUNS = 2


def carriers(decision: Figure, samples: int = SAMPLES) -> list[Figure]:
    """Measure the round trips of writes over ray-channel, actor calls and messages.

    ``decision`` is the time of a consensus decision, which is compared with a majority round of actor calls.
    """
    times = time_round_trips(samples)
    call = figure("Ray actor call", times.actor_call)
    majority = figure("majority round of three Ray actor calls", times.majority_of_calls)
    return [
        call,
        against(figure("ray-channel write, 64 bytes, one memory", times.channel_write), call.name, call),
        against(figure("message there and back (ZeroMQ)", times.message), call.name, call),
        majority,
        against(decision, majority.name, majority, faster=True),
    ]


def direct_call(calls: int = SAMPLES) -> list[Figure]:
    """Measure a direct call to a replicated actor: its total latency and the share of each stage."""
    with ray_session():
        stages = time_stages(calls)
    total = figure("direct call of a replicated actor", [sum(each) for each in zip(*stages.values(), strict=True)])
    return [total, *(against(figure(f"direct call, {stage}", stages[stage]), "all of it", total) for stage in stages)]


def measure_failover() -> Figure:
    """Measure failover: the time from killing the leader to the next decision of a surviving process."""
    with ray_session():
        times = [nanoseconds for _ in range(FAILOVER_RUNS) for nanoseconds in failover_times()]
    return figure("take-over, from kill -9 of the leader to the next decision", times, "ms", 1e-6)


def failover_times() -> list[int]:
    """Kill successive leaders, and return the nanoseconds from each kill to a survivor's next decision.

    The times exclude the actor call that asks the coordinator to start the next round.
    """
    scenario = Scenario(ProtectedMemoryPaxos, tuple(f"v{id}" for id in range(FAILOVER_PROCESSES)), 3, transport="shm")
    times = []
    with Coordinator.start(scenario) as coordinator:
        instance = 0
        for leader in range(FAILOVER_PROCESSES - 1):
            instance += 1
            coordinator.run_round(instance)
            pid = coordinator.pids()[f"p{leader}"]
            killed = time.perf_counter_ns()
            os.kill(pid, signal.SIGKILL)
            instance += 1
            asked = time.perf_counter_ns()
            reports = coordinator.reports(instance)
            first = min(report.decisions[0].at_ns for report in reports if report.decided)
            times.append(asked - killed + first)
    return times
