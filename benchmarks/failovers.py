"""Measures the first write after a kill -9 of the leader: python -m benchmarks.failovers ROW ...

Each kill follows 2,500 writes, which fill the log. The next ``.remote()`` call is timed from the kill. Before the next
kill, the script waits until the restarted replica has caught up. The row ``empty`` is the baseline of the rows that
follow it, and ``busy-empty`` likewise.

A new leader reads the whole log first, and a pool's is eight times as long. A stored actor's leader also reads the
journal since the last snapshot, so its pause depends on how recent that is.

The row ``others`` kills the leader of each other system once, while a caller increments a counter, and reports that
caller's longest wait.
"""

import argparse
import asyncio
import os
import signal
import statistics
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import ray

import rayrdma
from benchmarks import tables
from benchmarks.harness import busy_tasks, running_replicas, stock_ray
from benchmarks.state_classes import Jobs
from benchmarks.states import fill
from benchmarks.systems.call_actors import Contender, PlainCounter
from benchmarks.systems.calls import DURABLE_DIRECTORY, measure_kill
from tests.leftovers import wait_for

KILLS = 3
WRITES = 2_500
"""More than the ring of a pool holds. A power of two would put each kill right after one of the rare sampled calls."""
HEADER = "", "Mean ÷ empty actor's", "Mean, ms", tables.LONGEST, "Acknowledged calls lost"


class Row(NamedTuple):
    """An actor whose leader is killed."""

    label: str
    records: int = 0
    pool: str | None = None
    is_stored: bool = False
    is_busy: bool = False


ROWS = {
    "empty": Row("An empty actor"),
    "5k": Row("5,000 records", 5_000),
    "20k": Row("20,000 records", 20_000),
    "500k": Row("500,000 records", 500_000),
    "stored-20k": Row("20,000 records, on disk", 20_000, is_stored=True),
    "pooled": Row("An empty actor in a pool", pool="jobs"),
    "busy-empty": Row("An empty actor, beside busy tasks", is_busy=True),
    "busy-20k": Row("20,000 records, beside busy tasks", 20_000, is_busy=True),
}
BASELINES = "empty", "busy-empty"


def wait_until_caught_up(actor):
    applied = max(replica.applied for replica in running_replicas(actor))
    wait_for(lambda: all(replica.applied >= applied for replica in running_replicas(actor)), "the followers")


def kill_leader(actor, records):
    """Fill the log and kill its leader. Return the seconds until the next write's result, and the writes lost."""
    leader = actor.status().leader.pid
    for _ in range(WRITES):
        acknowledged = ray.get(actor.advance.remote(records))
    began = time.perf_counter()
    os.kill(leader, signal.SIGKILL)
    count = ray.get(actor.advance.remote(records))
    pause_s = time.perf_counter() - began
    assert count <= acknowledged + 1, "a write was executed twice"
    return pause_s, acknowledged + 1 - count


def measure(row, directory):
    """Return the result of `kill_leader` for each kill."""
    cls = rayrdma.replicated(pool=row.pool)(Jobs)
    actor = (cls.options(name="jobs", storage_path=directory) if row.is_stored else cls).remote()
    fill(actor, row.records)
    kills = []
    for _ in range(KILLS):
        wait_until_caught_up(actor)
        with ExitStack() as stack:
            if row.is_busy:
                stack.enter_context(busy_tasks())
            kills.append(kill_leader(actor, row.records))
    wait_until_caught_up(actor)  # a pool outlives its actor, and its restart would slow down the next row
    actor.stop(delete=True)
    return kills


def other_systems(directory):
    """Yield a row for a plain actor, and for each other system that is installed."""
    from benchmarks.systems.raft import raft  # these two need the packages that only make compare installs
    from benchmarks.systems.servers import servers

    actor = ray.remote(max_restarts=-1, max_task_retries=-1)(PlainCounter).remote()
    pid = ray.get(actor.pid.remote())
    plain = Contender(
        "a plain Ray actor",
        lambda: ray.get(actor.add.remote(1)),
        lambda: ray.get(actor.get.remote()),
        lambda: os.kill(pid, signal.SIGKILL),
    )
    with asyncio.Runner() as runner, servers(Path(directory)) as others, raft(led_here=False) as syncobj:
        for system in plain, syncobj, *others:
            lost, wait = measure_kill(system, runner)
            yield tables.label(system.name), "", "", wait.p50, "All" if lost.ratio == 1 else f"{lost.p50:,.0f}"


def table_rows(names, directory):
    baseline_s = None
    for name in names:
        if name == "others":
            yield from other_systems(directory)
            continue
        pauses_s, lost = zip(*measure(ROWS[name], directory), strict=True)
        mean_s = statistics.fmean(pauses_s)
        if name in BASELINES:
            baseline_s = mean_s
        ratio = mean_s / baseline_s if baseline_s else ""
        yield ROWS[name].label, ratio, mean_s * 1e3, max(pauses_s) * 1e3, str(sum(lost))


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("rows", nargs="+", choices=[*ROWS, "others"])
    names = parser.parse_args().rows
    with tempfile.TemporaryDirectory(dir=DURABLE_DIRECTORY) as directory, stock_ray():
        print(tables.table(HEADER, table_rows(names, directory)))


if __name__ == "__main__":
    main()
