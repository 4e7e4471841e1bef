"""Measures .remote() calls on realistic states, beside a plain actor: python -m benchmarks.states [ROW ...]

The script times one caller's consecutive ``.remote()`` calls, each with its ``ray.get``. A record is a dataclass with
two strings and a short list. Each row fills a plain actor and calls it, and then does the same with a replicated one.
There is no warm-up, so the means include a method's first call and every pause. ``--help`` shows how to select rows and
their durations.

The plain actor's run is shorter, which favours its longest call.

* CPU covers the caller, all of Ray's processes and their forks. It is counted in ticks of 10 ms, so it is rough in rows
  with few calls.
* Memory is that of the replicas or the plain actor at the end, plus the log's files in ``/dev/shm``. It omits forks and
  Ray's object store.
* Creation is the time until an actor's first response, for three actors in turn. Its CPU and memory are per actor. Ray
  starts a worker per core in advance, so this row first uses those up.
* The buffer holds the last four arrays. Every write has new contents, and a read touches each page. Both systems copy
  an argument once, into shared memory. Ray reuses the pages of its object store, whereas a blob is hashed and then
  written to a new file. ``ray.put`` counts only towards CPU, so a plain actor's write by ``ObjectRef`` copies nothing.
"""

import argparse
import itertools
import os
import re
import statistics
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

import numpy as np
import ray

import rayrdma
from benchmarks import tables
from benchmarks.harness import CORES, cpu_seconds, running_replicas, seconds_of, stock_ray, take_for, time_call
from benchmarks.state_classes import PAGE_RECORDS, AsyncJobs, JobModels, Jobs
from benchmarks.systems.calls import DURABLE_DIRECTORY

MB = 10**6
LONG_S, SHORT_S, ARRAY_S, PLAIN_S = 20.0, 8.0, 4.0, 2.0
SETTLE_S = 1.0
FILL_RECORDS = 1_000
KEY_STRIDE = 7_919
"""A prime, so that consecutive calls touch records that are far apart."""
CREATED_ACTORS = 3
BUFFER_ARRAYS = 4
HEADER = "", tables.RATIO, "Mean, ms", tables.LONGEST, "CPU per call, ms", "Memory, MB"


class Buffer(Jobs):
    """The last few arrays. This is not in `state_classes`, whose plain actors should not pay for importing rayrdma."""

    def __init__(self):
        super().__init__()
        self.arrays = {}

    def store(self, number, array):
        self.arrays[number % BUFFER_ARRAYS] = array

    @rayrdma.read
    def load(self, number):
        return self.arrays[number % BUFFER_ARRAYS]


def updates(actor, records):
    for number in itertools.count():
        yield time_call(actor.update, number * KEY_STRIDE % records, f"step {number}")


def pages(actor, records):
    for number in itertools.count():
        yield time_call(actor.page, number * KEY_STRIDE % (records - PAGE_RECORDS))


def array_writes(actor, records, megabytes=10, wrap=lambda array: array):
    array = np.arange(megabytes * MB // 8)
    for number in itertools.count():
        yield time_call(actor.store, number, wrap(array + number))


def array_reads(actor, records):
    ray.get(actor.store.remote(0, np.arange(10 * MB // 8)))
    while True:
        yield seconds_of(lambda: ray.get(actor.load.remote(0))[::512].sum())


class Row(NamedTuple):
    """A case to measure.

    Attributes:
        calls: makes calls, and yields the seconds of each. If it is None, the row times the creation of actors.
        seconds: for how long the replicated actor is called.
    """

    label: str
    records: int = 0
    calls: Callable | None = updates
    seconds: float = SHORT_S
    cls: type = Jobs
    replicas: int = 3
    is_stored: bool = False


ROWS = {
    "create": Row("Create an actor", calls=None),
    "50k": Row("Update one of 50,000 records", 50_000, seconds=LONG_S),
    "500k": Row("Update one of 500,000 records", 500_000, seconds=LONG_S),
    "getter": Row("Return 100 of 50,000 records, without `@rayrdma.read`", 50_000, pages),
    "stored-50k": Row("Update one of 50,000 records, on disk", 50_000, is_stored=True),
    "stored-500k": Row("Update one of 500,000 records, on disk", 500_000, is_stored=True),
    "pydantic": Row("Update one of 50,000 pydantic models", 50_000, cls=JobModels),
    "async": Row("Update one of 50,000 records, in an `async` method", 50_000, cls=AsyncJobs),
    "write-1mb": Row("Write 1 MB", 0, partial(array_writes, megabytes=1), ARRAY_S, Buffer),
    "write-10mb": Row("Write 10 MB", 0, array_writes, ARRAY_S, Buffer),
    "reference": Row("Write 10 MB by `ObjectRef`", 0, partial(array_writes, wrap=ray.put), ARRAY_S, Buffer),
    "read-10mb": Row("Read 10 MB", 0, array_reads, PLAIN_S, Buffer),
}
EXTRA_ROWS = {
    "two": Row("Update one of 50,000 records, with `replicas=2`", 50_000, replicas=2),
    "pydantic-getter": Row("Return 100 of 50,000 pydantic models", 50_000, pages, cls=JobModels),
    "pydantic-500k": Row("Update one of 500,000 pydantic models", 500_000, cls=JobModels),
    "async-500k": Row("Update one of 500,000 records, in an `async` method", 500_000, cls=AsyncJobs),
    "5m": Row("Update one of 5,000,000 records", 5_000_000, seconds=LONG_S),
    "write-100mb": Row("Write 100 MB", 0, partial(array_writes, megabytes=100), cls=Buffer),
}
"""The rows that run only if they are named."""


class Result(NamedTuple):
    mean_ms: float
    longest_ms: float
    cpu_ms: float
    memory_mb: float


def log_directories():
    return set(Path("/dev/shm").glob("rayrdma-*"))


def memory_bytes(pids, directories):
    """Return the private memory of some processes, plus the files in some directories. Hard links count once."""
    files = {}
    for directory in directories:
        # Unlike rglob, walk skips a directory that a replica has just removed.
        for path in (Path(parent, name) for parent, _, names in os.walk(directory) for name in names):
            with suppress(FileNotFoundError):
                status = path.stat()
                files[status.st_ino] = 512 * status.st_blocks
    private = (re.search(r"RssAnon:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1] for pid in pids)
    return 1024 * sum(map(int, private)) + sum(files.values())


class PlainActors(ExitStack):
    """Creates a row's plain actors, and stops them at the exit."""

    def __init__(self):
        super().__init__()
        self.actors = []

    def create(self, row):
        actor = ray.remote(row.cls).remote()
        self.callback(ray.kill, actor)
        self.actors.append(actor)
        return actor

    def pids(self):
        return ray.get([actor.pid.remote() for actor in self.actors])


class ReplicatedActors(PlainActors):
    """Creates a row's replicated actors, and stops them at the exit."""

    def create(self, row):
        cls = rayrdma.replicated(replicas=row.replicas)(row.cls)
        if row.is_stored:
            directory = self.enter_context(tempfile.TemporaryDirectory(dir=DURABLE_DIRECTORY))
            cls = cls.options(name=f"jobs-{row.records}", storage_path=directory)
        actor = cls.remote()
        self.callback(actor.stop, delete=True)
        self.actors.append(actor)
        return actor

    def pids(self):
        return [replica.pid for actor in self.actors for replica in running_replicas(actor)]


def creations(side, row):
    for _ in range(CREATED_ACTORS):
        yield seconds_of(lambda: ray.get(side.create(row).count.remote()))
        side.pids()  # waits for the other replicas, whose start would slow down the next creation


def fill(actor, records):
    """Add records to an actor, and return the seconds of each call."""
    firsts = range(0, records, FILL_RECORDS)
    return [time_call(actor.add, [f"job {key}" for key in range(first, first + FILL_RECORDS)]) for first in firsts]


def filled_actor(side, row):
    actor = side.create(row)
    fill(actor, row.records)
    assert ray.get(actor.count.remote()) == row.records
    side.pids()  # waits for all replicas
    time.sleep(SETTLE_S)
    return actor


def measure(side, row, seconds):
    """Make a row's calls on one side."""
    other_directories = log_directories()
    with side:
        calls = row.calls(filled_actor(side, row), row.records) if row.calls else None
        cpu_before = cpu_seconds()
        times_s = take_for(seconds, calls) if calls else list(creations(side, row))
        cpu_s = sum(used - cpu_before.get(pid, 0) for pid, used in cpu_seconds().items())
        return Result(
            mean_ms=statistics.fmean(times_s) * 1e3,
            longest_ms=max(times_s) * 1e3,
            cpu_ms=cpu_s * 1e3 / len(times_s),
            memory_mb=memory_bytes(side.pids(), log_directories() - other_directories) / MB / len(side.actors),
        )


def use_up_idle_workers():
    """Make the next actor start a process, as all but a job's first actors do."""
    with PlainActors() as side:
        for _ in range(CORES):
            side.create(Row(""))
        side.pids()


def compare(row, seconds, plain_seconds):
    """Return a row's cells. Each has the replicated actor's figure, and then the plain actor's."""
    if row.calls is None:
        use_up_idle_workers()
    plain = measure(PlainActors(), row, plain_seconds)
    ours = measure(ReplicatedActors(), row, seconds)
    return row.label, ours.mean_ms / plain.mean_ms, *map(tables.pair, ours, plain)


def main():
    rows = ROWS | EXTRA_ROWS
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("rows", nargs="*", metavar="ROW", help=f"any of {', '.join(rows)}")
    parser.add_argument("--seconds", type=float, help="for how long to call each replicated actor")
    parser.add_argument("--plain-seconds", type=float, default=PLAIN_S, help="for how long to call each plain actor")
    options = parser.parse_args()
    if unknown := [name for name in options.rows if name not in rows]:
        parser.error(f"there is no row {unknown[0]}; choose from {', '.join(rows)}")
    with stock_ray():
        print(tables.table(HEADER, ()), flush=True)
        for name in options.rows or ROWS:
            cells = compare(rows[name], options.seconds or rows[name].seconds, options.plain_seconds)
            print(tables.line(cells), flush=True)


if __name__ == "__main__":
    main()
