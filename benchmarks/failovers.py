"""A caller's wait after a kill -9 of a busy leader, over several kills: python -m benchmarks.failovers

The script kills a leader eleven times with ``kill -9``, each time right after 2,048 writes, and times the next direct
write. The node is otherwise idle. If other programs occupy its cores, a failover can take seconds. A new leader reads
the whole log first, and a pool's is eight times as long. A stored actor's leader also reads the journal since the last
snapshot, so its pause depends on how recent that is.
"""

from __future__ import annotations

import os
import signal
import tempfile
import time

import rayrdma
from benchmarks.tables import quartiles, table
from rayrdma.actors.bench.call_benchmark import TimedCounter
from rayrdma.actors.ray_support.cluster import ray_session
from rayrdma.actors.replicated.spec.limits import POOL_SHAPE
from rayrdma.laboratory.bench.calls import DURABLE_DIRECTORY
from tests.actors.leftovers import wait_for
from tests.actors.object_kills import settled

KILLS = 11
SETTLE_S = 0.5
"""The time in which a restarted replica catches up."""


def pause_s(counter: rayrdma.Handle) -> float:
    """Fill the log, kill its leader, and return the time until the next write is acknowledged."""
    leader = counter.status().leader.pid
    for _ in range(POOL_SHAPE.ring):
        count = counter.add(1)
    began = time.perf_counter()
    os.kill(leader, signal.SIGKILL)
    assert counter.add(1) == count + 1
    return time.perf_counter() - began


def main(storage: str) -> None:
    counters = {
        "Stand-alone": rayrdma.replicated(TimedCounter).remote(),
        "Pooled": rayrdma.replicated(pool="counters")(TimedCounter).remote(),
        "Stand-alone, on disk": rayrdma.replicated(storage_path=storage)(TimedCounter).options(name="stored").remote(),
    }
    pauses: dict[str, list[float]] = {name: [] for name in counters}
    for _ in range(KILLS):
        for name, counter in counters.items():
            wait_for(lambda: all(map(settled, counters.values())), "all replicas")
            time.sleep(SETTLE_S)
            pauses[name].append(pause_s(counter))
    rows = ((name, quartiles(each, 1e3), max(each) * 1e3) for name, each in pauses.items())
    print(table(("Actor", "Pause, ms", "Longest, ms"), rows))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(dir=DURABLE_DIRECTORY) as directory, ray_session():
        main(directory)
