"""Measures .remote() calls on realistic states, beside a plain actor: python -m benchmarks.states [ROW ...]

The script times one caller's consecutive ``.remote()`` calls, each with its ``ray.get``, on a stock ``ray.init()``. A
record is a dataclass with two strings and a short list. Each row fills a plain actor and calls it, and then does the
same with a replicated one. There is no warm-up, so the means include a method's first call and every pause. ``--help``
shows how to select rows and their durations.

The plain actor's run is shorter, which favours its longest call.

* CPU covers the caller, all of Ray's processes and their forks. It is counted in ticks of 10 ms, so it is rough in rows
  with few calls.
* Memory is that of the replicas or the plain actor at the end, plus the log's files in ``/dev/shm``. It omits forks and
  Ray's object store.
* Creation is one sample: the time until all four actors have responded. The first calls are those of four methods.
  ``ray.put`` counts only towards CPU.
* On the busy node, one other process per core computes without a pause. Ray runs the workers of both actors at a lower
  priority than those. So few calls fit into that run that it measures mostly a method's first calls.
"""

import argparse
import itertools
import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import numpy as np
import ray

import rayrdma
from benchmarks import tables
from benchmarks.state_classes import PAGE_RECORDS, AsyncJobs, JobModels, Jobs
from rayrdma.laboratory.bench.calls import DURABLE_DIRECTORY
from tests.ray_home import use_ray_home

MB = 10**6
LONG_S, SHORT_S, PLAIN_S = 60.0, 15.0, 5.0
SETTLE_S = 1.0
FILL_RECORDS = 1_000
KEY_STRIDE = 7_919
"""A prime, so that consecutive calls touch records that are far apart."""
CREATED_ACTORS = 4
HEADER = "", "Mean ÷ plain actor's", "Mean, ms", "Median, ms", "Longest, ms", "CPU per call, ms", "Memory, MB", "Run, s"


def time_call(method, *args):
    began = time.perf_counter()
    ray.get(method.remote(*args))
    return time.perf_counter() - began


def updates(actor, records):
    for number in itertools.count():
        yield time_call(actor.update, number * KEY_STRIDE % records, f"step {number}")


def pages(actor, records):
    for number in itertools.count():
        yield time_call(actor.page, number * KEY_STRIDE % (records - PAGE_RECORDS))


def first_calls(actor, records):
    for method in actor.update, actor.rename, actor.tag, actor.has_status:
        yield time_call(method, records // 2, "first")


def arrays_by_reference(actor, records):
    array = np.arange(10 * MB // 8)
    for number in itertools.count():
        yield time_call(actor.store, number, ray.put(array + number))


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
    is_busy: bool = False


ROWS = {
    "create": Row("Create four actors", calls=None),
    "1k": Row("Update one of 1,000 records", 1_000, seconds=LONG_S),
    "50k": Row("Update one of 50,000 records", 50_000, seconds=LONG_S),
    "500k": Row("Update one of 500,000 records", 500_000, seconds=LONG_S),
    "getter": Row("Return 100 of 50,000 records, without `@rayrdma.read`", 50_000, pages, LONG_S),
    "first-5k": Row("A method's first call, with 5,000 records", 5_000, first_calls),
    "first-50k": Row("A method's first call, with 50,000 records", 50_000, first_calls),
    "reference": Row("Write 10 MB by `ObjectRef`", calls=arrays_by_reference, seconds=PLAIN_S),
    "stored-50k": Row("Update one of 50,000 records, on disk", 50_000, is_stored=True),
    "stored-500k": Row("Update one of 500,000 records, on disk", 500_000, is_stored=True),
    "pydantic": Row("Update one of 50,000 pydantic models", 50_000, cls=JobModels),
    "pydantic-getter": Row("Return 100 of 50,000 pydantic models", 50_000, pages, cls=JobModels),
    "async": Row("Update one of 50,000 records, in an `async` method", 50_000, cls=AsyncJobs),
    "busy": Row("Update one of 50,000 records, on a busy node", 50_000, is_busy=True),
    "two": Row("Update one of 50,000 records, with `replicas=2`", 50_000, replicas=2),
}
EXTRA_ROWS = {
    "pydantic-500k": Row("Update one of 500,000 pydantic models", 500_000, cls=JobModels),
    "async-500k": Row("Update one of 500,000 records, in an `async` method", 500_000, cls=AsyncJobs),
    "5m": Row("Update one of 5,000,000 records", 5_000_000, seconds=LONG_S),
}
"""The rows that run only if they are named."""
HEADLINE_ROWS = "create", "50k", "500k", "getter", "first-5k", "reference", "stored-50k", "busy"


class Result(NamedTuple):
    mean_ms: float
    median_ms: float
    longest_ms: float
    cpu_ms: float
    memory_mb: float
    seconds: float


def cpu_seconds():
    """Return the CPU time of this process and of each descendant, by pid. It includes their finished forks."""
    children, ticks = {}, {}
    for path in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # the process has just ended
            fields = (path / "stat").read_text().rpartition(")")[2].split()
            children.setdefault(int(fields[1]), []).append(int(path.name))
            ticks[int(path.name)] = sum(map(int, fields[11:15]))  # utime, stime, cutime and cstime
    family = [os.getpid()]
    for pid in family:
        family += children.get(pid, ())
    return {pid: ticks[pid] / os.sysconf("SC_CLK_TCK") for pid in family}


def log_directories():
    return set(Path("/dev/shm").glob("rayrdma-*"))


def memory_bytes(pids, directories):
    """Return the private memory of some processes, plus the files in some directories. Hard links count once."""
    files = {}
    for directory in directories:
        for path in directory.rglob("*"):
            with suppress(FileNotFoundError):
                status = path.stat()
                files[status.st_ino] = 512 * status.st_blocks
    private = (re.search(r"RssAnon:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1] for pid in pids)
    return 1024 * sum(map(int, private)) + sum(files.values())


@contextmanager
def busy_cores(count):
    """Keep a number of cores busy, and yield the pids that do so."""
    with ExitStack() as stack:
        pids = []
        for _ in range(count):
            process = stack.enter_context(subprocess.Popen([sys.executable, "-c", "while True: pass"]))
            stack.callback(process.kill)
            pids.append(process.pid)
        yield pids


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
        self.callback(actor.stop)
        self.actors.append(actor)
        return actor

    def pids(self):
        return [replica.pid for actor in self.actors for replica in actor.status().replicas.values() if replica]


def creation(side, row):
    began = time.perf_counter()
    actors = [side.create(row) for _ in range(CREATED_ACTORS)]
    ray.get([actor.count.remote() for actor in actors])
    yield time.perf_counter() - began


def filled(actor, records):
    for first in range(0, records, FILL_RECORDS):
        ray.get(actor.add.remote([f"job {key}" for key in range(first, first + FILL_RECORDS)]))
    assert ray.get(actor.count.remote()) == records
    time.sleep(SETTLE_S)
    return actor


def measure(side, row, seconds):
    """Make a row's calls on one side, until they end or the time is up."""
    other_directories = log_directories()
    with side, ExitStack() as stack:
        calls = row.calls(filled(side.create(row), row.records), row.records) if row.calls else creation(side, row)
        busy = stack.enter_context(busy_cores(len(os.sched_getaffinity(0)) if row.is_busy else 0))
        cpu_before = cpu_seconds()
        began = time.monotonic()
        times_ms = []
        for duration in calls:
            times_ms.append(duration * 1e3)
            if time.monotonic() - began >= seconds:
                break
        elapsed_s = time.monotonic() - began
        cpu_s = sum(used - cpu_before.get(pid, 0) for pid, used in cpu_seconds().items() if pid not in busy)
        return Result(
            seconds=elapsed_s,
            cpu_ms=cpu_s * 1e3 / len(times_ms),
            memory_mb=memory_bytes(side.pids(), log_directories() - other_directories) / MB,
            mean_ms=statistics.fmean(times_ms),
            median_ms=statistics.median(times_ms),
            longest_ms=max(times_ms),
        )


def compare(row, seconds, plain_seconds):
    """Return a row's cells. Each has the replicated actor's figure, and then the plain actor's."""
    plain = measure(PlainActors(), row, plain_seconds)
    ours = measure(ReplicatedActors(), row, seconds)
    pairs = (" / ".join(map(tables.amount, pair)) for pair in zip(ours, plain, strict=True))
    return row.label, ours.mean_ms / plain.mean_ms, *pairs


def headlines(table):
    """Return the README's table, given the one that `main` has printed."""
    labels = {ROWS[name].label for name in HEADLINE_ROWS}
    rows = (line.strip("| ").split(" | ") for line in table.splitlines())
    longest = HEADER.index("Longest, ms")
    header = "By `.remote()`", "Mean time ÷ a plain Ray actor's", "Longest, ms: replicated / plain"
    return tables.table(header, [(row[0], row[1], row[longest]) for row in rows if row[0] in labels])


def main():
    rows = ROWS | EXTRA_ROWS
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("rows", nargs="*", metavar="ROW", help=f"any of {', '.join(rows)}")
    parser.add_argument("--seconds", type=float, help="for how long to call each replicated actor")
    parser.add_argument("--plain-seconds", type=float, default=PLAIN_S, help="for how long to call each plain actor")
    options = parser.parse_args()
    if unknown := [name for name in options.rows if name not in rows]:
        parser.error(f"there is no row {unknown[0]}; choose from {', '.join(rows)}")
    use_ray_home()
    # Unlike `ray_session`, this starts workers as slowly as a user's Ray does.
    with ray.init(address="local", log_to_driver=False):
        print(tables.table(HEADER, ()), flush=True)
        for name in options.rows or ROWS:
            cells = compare(rows[name], options.seconds or rows[name].seconds, options.plain_seconds)
            print(tables.line(cells), flush=True)


if __name__ == "__main__":
    main()
