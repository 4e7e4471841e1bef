"""Measures a method that appends a line to a file, with and without a step: python -m benchmarks.io_calls [ROW ...]

The script times ``.remote()`` calls of a method that appends a line to a file. A plain actor and a replicated one,
which syncs each call to disk, take turns for 10,000 calls each. A record is a dataclass with a string and a short list.
The last two columns are for ten consecutive calls without a step, and compare them with ``pickle.dumps`` of the
records.

Without a step, the leader pickles the state once, or twice if another write has come in between. Both followers then
load it, here on the same two cores.
"""

import asyncio
import dataclasses
import pickle
import statistics
import sys
import tempfile
import time

import ray

import rayrdma
from benchmarks import tables
from rayrdma.actors.ray_support.cluster import ray_session
from rayrdma.laboratory.bench.calls import DURABLE_DIRECTORY

ROWS = (1_000, 0), (50_000, 0), (500_000, 0), (0, 2_000)
"""The records and the waiting workflows of each row."""
ROUNDS, CALLS_PER_ROUND = 10, 1_000
UNDECLARED_CALLS = 12
SETTLE_S = 3.0


@dataclasses.dataclass
class Job:
    name: str
    state: list


def append(path):
    with open(path, "a") as file:
        return file.write("done\n")


append_step = rayrdma.step(append)


class Tracker:
    def __init__(self, path):
        self.path = path
        self.jobs = {}
        self.written = 0

    def fill(self, numbers):
        self.jobs.update({number: Job(f"job {number}", ["new", number]) for number in numbers})

    def undeclared(self):
        self.written += append(self.path)

    def with_step(self):
        self.written += append_step(self.path)


class Workflows(Tracker):
    async def fill(self, numbers):
        self.jobs.update({number: asyncio.create_task(self.wait(number)) for number in numbers})

    async def wait(self, number):
        job = Job(f"job {number}", ["new", self.written])
        await asyncio.sleep(86_400)
        return job


def time_ms(call, count):
    durations = []
    for _ in range(count):
        began = time.perf_counter()
        call()
        durations.append((time.perf_counter() - began) * 1e3)
    return durations


def pickle_ms(records):
    state = Tracker("")
    state.fill(range(records))
    return statistics.median(time_ms(lambda: pickle.dumps(state), 5))


def measure(directory, records, workflows):
    cls, count = (Workflows, workflows) if workflows else (Tracker, records)
    plain = ray.remote(num_cpus=0)(cls).remote(f"{directory}/plain")
    stored = rayrdma.replicated(cls).options(name=f"io-{count}", storage_path=directory).remote(f"{directory}/lines")
    for actor in plain, stored:
        ray.get([actor.fill.remote(range(start, start + 1_000)) for start in range(0, count, 1_000)])
    time.sleep(SETTLE_S)
    baseline, stepped = [], []
    for _ in range(ROUNDS):
        baseline += time_ms(lambda: ray.get(plain.undeclared.remote()), CALLS_PER_ROUND)
        stepped += time_ms(lambda: ray.get(stored.with_step.remote()), CALLS_PER_ROUND)
    assert not stored.status().nondeterministic
    undeclared = statistics.mean(time_ms(lambda: ray.get(stored.undeclared.remote()), UNDECLARED_CALLS)[2:])
    ray.kill(plain)
    stored.stop()
    means = statistics.mean(baseline), statistics.mean(stepped)
    name = f"{workflows:,} waiting workflows" if workflows else f"{records:,} records"
    pickles = undeclared / pickle_ms(records) if records else ""
    return name, *means, means[1] / means[0], statistics.median(stepped), max(stepped), undeclared, pickles


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(dir=DURABLE_DIRECTORY) as directory, ray_session():
        rows = [measure(directory, *ROWS[int(index)]) for index in sys.argv[1:] or range(len(ROWS))]
    header = "Plain: mean, ms", "Step: mean, ms", "Ratio", "Step: median, ms", "Step: longest, ms", "No step: mean, ms"
    print(tables.table(("The actor holds", *header, "In pickles"), rows))
