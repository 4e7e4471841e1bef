"""Compares replicated actors with other systems: python -m benchmarks.comparison {calls,steps}

``calls`` runs the same counter on each system, on one otherwise idle node. The systems take turns, in four rounds of
0.3 s each, so that they see the same noise. Each round of writes follows a warm-up of the same length. Each caller
makes its next call as soon as it has a result. The 100 callers are threads or coroutines of one process.

Where the time of a call goes (``rayrdma bench`` breaks a direct write down further):

* Both followers execute every write. Unless they have cores of their own, the slowest calls are those that wait while a
  follower runs.
* The 100 callers are limited by their own process, which executes one Python thread at a time. That hurts a plain
  actor's 100 threads most, so its awaited row is the fairer baseline for throughput.
* A single ``.remote()`` call takes longer than a direct one, because it passes to the thread that sends the process's
  calls, and back.
* A stored call adds one sync and one listing of the directory, which checks that no other cluster has taken over.
  Concurrent calls share both, but a call that arrives during a sync waits for that one and the next.
* A pooled call also runs under a deadline, and is recorded for rollbacks, on every replica.
* Calls are fastest when the caller and the leader run on different cores, because both spin briefly before they sleep.
  If the kernel puts them on the same core, the leader moves itself, provided that the host is otherwise idle and its
  CPU affinity is unrestricted. Otherwise use ``taskset``.

``steps`` runs a workflow of 50 steps, each of which adds 1 to the previous result. The caller times the whole workflow
and divides by 50. For the throughput, 100 workflows of ten steps run at once. The systems take turns for three rounds,
after one that warms them up. All storage is in ``/var/tmp``.

* In the first two rows, a step is ``await task.remote()``, which runs in a Ray worker. A plain actor stores nothing. A
  replicated one adds a command, which all three replicas execute, and a sync.
* An awaited ``@rayrdma.step`` runs in the step worker. A blocking one runs in the leader; each gets a ``.remote()``
  call of its own, so that each is synced.
* DBOS runs a step in the workflow's own thread, and stores its result in SQLite.
* Temporal runs a regular activity. It is measured if its CLI, ``temporal``, is on ``PATH``.
"""

import argparse
import asyncio
import tempfile
from pathlib import Path

from benchmarks.harness import stock_ray
from benchmarks.systems.call_actors import actor_contenders
from benchmarks.systems.calls import BURST_S, DURABLE_DIRECTORY, burst, measure_alternately
from benchmarks.systems.sqlite import sqlite
from benchmarks.systems.steps import steps
from benchmarks.tables import label, spread, table

ACTORS = (
    "a plain Ray actor",
    "a plain Ray actor, awaited",
    "a replicated actor, directly",
    "a replicated actor, by .remote()",
    "a replicated actor, by .remote(), awaited",
    "a pooled actor, directly",
    "a replicated actor on disk, directly",
)
"""The ways to call an actor that the page shows. ``python -m benchmarks.systems`` measures more."""
MANY_CALLERS = 100
STEP_ROUNDS = 3
CALLS_HEADER = "", "Write, µs", "p99, µs", "Median ÷ plain actor's", "Read, µs", "Writes per second, 100 callers"
STEPS_HEADER = "", "Step, ms", "Median ÷ plain actor's", "Steps per second, 100 workflows"


def calls_table(directory):
    from benchmarks.systems.raft import raft  # these two need the packages that only make compare installs
    from benchmarks.systems.servers import servers

    with (
        asyncio.Runner() as runner,
        actor_contenders(directory / "actors") as actors,
        sqlite(directory) as lite,
        servers(directory) as others,
        raft(led_here=True) as syncobj,
    ):
        systems = [*(each for each in actors if each.name in ACTORS), syncobj, lite, *others]
        adds, gets = {each.name: each.add for each in systems}, {each.name: each.get for each in systems}
        for add in adds.values():  # each caller connects on its first call
            burst(add, MANY_CALLERS, BURST_S, runner)
        writes = measure_alternately("", adds, runner, 1, BURST_S, warms_up=True)
        reads = measure_alternately("", gets, runner, 1, BURST_S)
        rates = measure_alternately("", adds, runner, MANY_CALLERS, BURST_S, warms_up=True)
    rows = (
        (label(name), spread(write), write.p99, write.ratio or 1, spread(read), rate.a_second)
        for name, write, read, rate in zip(adds, writes, reads, rates, strict=True)
    )
    return table(CALLS_HEADER, rows)


def steps_table(directory):
    figures = steps(directory, rounds=STEP_ROUNDS)
    times, rates = (
        {label(each.name.partition(": ")[2]): each for each in figures if each.unit == unit} for unit in ("ms", "1/s")
    )
    rows = ((name, each.p50, each.ratio or 1, rates[name].p50 if name in rates else "") for name, each in times.items())
    return table(STEPS_HEADER, rows)


def main():
    measurements = {"calls": calls_table, "steps": steps_table}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("table", choices=measurements)
    measure = measurements[parser.parse_args().table]
    with tempfile.TemporaryDirectory(dir=DURABLE_DIRECTORY) as directory, stock_ray():
        print(measure(Path(directory)))


if __name__ == "__main__":
    main()
