"""Throughput and idle cost with many calling processes and many pools: python -m benchmarks.scale

Calling processes make direct writes without a pause, for five rounds of 0.8 s after a warm-up. In the first table they
share one stand-alone actor. In the second, 16 callers are divided among the pools, which have one actor each. Idle
costs are measured 20 s later, when heartbeats have slowed down. They are summed over all replicas, and include what any
Ray worker uses. The plain actors run beside the idle replicas, and so lose that share of a core.

Concurrent calls to one log share its work. Calls to different logs share none, and each busy log has its own polls,
heartbeats and digests. On two cores, one pool is therefore the fastest.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import cycle
from typing import Any

import ray

import rayrdma
from benchmarks.tables import quartiles, table
from rayrdma.actors.bench.call_benchmark import TimedCounter, cpu_time_ns
from rayrdma.actors.ray_support.cluster import ray_session
from rayrdma.actors.replicated.replica.idle_heartbeats import ACTIVE_PERIOD_S
from rayrdma.actors.replicated.replica.watchdog import POOL_IDLE_AFTER_S
from tests.actors.leftovers import wait_for
from tests.actors.object_kills import settled

CALLER_COUNTS = 1, 10, 100
POOL_COUNTS = 1, 4, 16
ROUNDS = 5
ROUND_S = 0.8
WARM_UP_S = 1.5
"""The time in which all callers get their instructions, and start to call."""
IDLE_AFTER_S = max(ACTIVE_PERIOD_S, POOL_IDLE_AFTER_S) + 10
IDLE_S = 4.0
HEADER = "Writes per second", "Replicas' CPU per write, µs", "Idle replicas, % of a core", "An idle caller, % of a core"


@ray.remote(num_cpus=0)
class Caller:
    def connect(self, counter: Any) -> int:
        """Make a first call, and return this process's id."""
        is_replicated = isinstance(counter, rayrdma.Handle)
        self.add = counter.add if is_replicated else lambda amount: ray.get(counter.add.remote(amount))
        self.add(1)
        return os.getpid()

    def run(self, start: float) -> list[int]:
        """Call without a pause, and return the number of calls in each round from the monotonic time ``start``."""
        counts = [0] * ROUNDS
        while (elapsed_s := time.monotonic() - start) < ROUNDS * ROUND_S:
            self.add(1)
            if elapsed_s >= 0:
                counts[int(elapsed_s / ROUND_S)] += 1
        return counts


def connect(callers: Sequence[Any], counters: Sequence[Any]) -> list[int]:
    """Divide the callers among the counters, and return the ids of their processes."""
    return ray.get([caller.connect.remote(counter) for caller, counter in zip(callers, cycle(counters))])


def rates(callers: Sequence[Any]) -> list[float]:
    """Return the calls per second of all callers together, for each round."""
    start = time.monotonic() + WARM_UP_S
    counts = ray.get([caller.run.remote(start) for caller in callers])
    return [sum(in_round) / ROUND_S for in_round in zip(*counts, strict=True)]


def idle_percent(*groups: Sequence[int]) -> list[float]:
    """Return the share of a core that each group of processes uses once the actors count as idle."""
    time.sleep(IDLE_AFTER_S)
    before = [*map(cpu_time_ns, groups)]
    time.sleep(IDLE_S)
    return [(cpu_time_ns(pids) - earlier) / IDLE_S / 1e7 for pids, earlier in zip(groups, before, strict=True)]


def measure(callers: Sequence[Any], counters: Sequence[Any]) -> tuple[str | float, ...]:
    """Return the cells of `HEADER`."""
    replicas = [each.pid for counter in counters for each in wait_for(partial(settled, counter), "replicas")]
    caller_pids = connect(callers, counters)
    rates(callers)  # each log digests its first few hundred calls, which is not its steady cost
    writes = -sum(counter.get() for counter in counters)
    cpu_ns = -cpu_time_ns(replicas)
    measured = rates(callers)
    cpu_ns += cpu_time_ns(replicas)
    writes += sum(counter.get() for counter in counters)
    idle_replicas, idle_callers = idle_percent(replicas, caller_pids)
    return quartiles(measured), cpu_ns / writes / 1e3, idle_replicas, idle_callers / len(callers)


def plain_rates(callers: Sequence[Any], actors: int) -> str:
    """Return the throughput of the same callers with this many plain actors."""
    connect(callers, [ray.remote(num_cpus=0)(TimedCounter).remote() for _ in range(actors)])
    rates(callers)
    return quartiles(rates(callers))


def by_callers() -> Iterator[tuple[str | float, ...]]:
    counter = rayrdma.replicated(TimedCounter).remote()
    for count in CALLER_COUNTS:
        callers = [Caller.remote() for _ in range(count)]
        yield str(count), *measure(callers, [counter]), plain_rates(callers, 1)
    counter.stop()


def by_pools() -> Iterator[tuple[str | float, ...]]:
    callers = [Caller.remote() for _ in range(max(POOL_COUNTS))]
    for count in POOL_COUNTS:
        counters = [rayrdma.replicated(pool=f"pool-{number}")(TimedCounter).remote() for number in range(count)]
        yield str(count), *measure(callers, counters), plain_rates(callers, count)


if __name__ == "__main__":
    with ray_session():
        print(table(("Calling processes", *HEADER, "Plain actor's writes per second"), by_callers()), end="\n\n")
        print(table(("Pools", *HEADER, "As many plain actors' writes per second"), by_pools()))
