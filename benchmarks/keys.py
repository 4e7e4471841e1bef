"""Time and memory per call as a state grows, with the longest pause: python -m benchmarks.keys [CASE ...]

The script loads stand-alone actors with integers in batches of 10,000, and then times 25,000 direct writes. Besides the
two primitives, the actors are classes with a dict: one with ``atomic=True``, one with an ``async`` method, one that
also has a waiting task, and one that has such a task and stores tuples instead of integers. The first 1,000 writes are
listed separately, because the followers are still catching up with the load. Memory covers all three replicas and
``/dev/shm``, including their buffers.
"""

import asyncio
import sys
import time

import rayrdma
from benchmarks import tables
from benchmarks.sizes import memory
from rayrdma.actors.ray_support.cluster import ray_session
from tests.actors.leftovers import wait_for
from tests.actors.object_kills import settled

SIZES, FILL_BATCH, CALLS = (10**4, 10**6), 10_000, 25_000
WARM_UP_CALLS = 1_000
"""The calls that are reported separately, because the followers are still catching up with the bulk load."""


class Table:
    def __init__(self):
        self.entries = {}

    def update(self, entries):
        self.entries.update(entries)

    def put(self, key, value):
        self.entries[key] = value


class AsyncTable(Table):
    async def put(self, key, value):
        self.entries[key] = value

    async def start_task(self):
        self.task = asyncio.create_task(self._wait())

    async def _wait(self):
        await asyncio.Event().wait()


def table_calls(table, size):
    dict_calls(table, size)
    return lambda number: table.put(number % size, -number)


def calls_beside_a_task(table, size):
    table.start_task()
    return table_calls(table, size)


def tuples_beside_a_task(table, size):
    table.start_task()
    for start in range(0, size, FILL_BATCH):
        table.update({key: (key, key) for key in range(start, start + FILL_BATCH)})
    return lambda number: table.put(number % size, (number, -number))


def dict_calls(entries, size):
    for start in range(0, size, FILL_BATCH):
        entries.update({key: key for key in range(start, start + FILL_BATCH)})
    return lambda number: entries.__setitem__(number % size, -number)


def queue_calls(items, size):
    for start in range(0, size, FILL_BATCH):
        items.put_nowait_batch(range(start, start + FILL_BATCH))
    return lambda number: items.get() if number % 2 else items.put(number)


CASES = {
    "Dict": (lambda: rayrdma.Dict(pool=None), dict_calls),
    "Queue": (lambda: rayrdma.Queue(pool=None), queue_calls),
    "atomic": (lambda: rayrdma.replicated(pool=None, atomic=True)(Table).remote(), table_calls),
    "async": (lambda: rayrdma.replicated(AsyncTable).remote(), table_calls),
    "async with a task": (lambda: rayrdma.replicated(AsyncTable).remote(), calls_beside_a_task),
    "async with tuples": (lambda: rayrdma.replicated(AsyncTable).remote(), tuples_beside_a_task),
}


def measure(name, size):
    create, fill = CASES[name]
    actor = create()
    handle = actor._actor if isinstance(actor, rayrdma.Dict | rayrdma.Queue) else actor
    pids = [replica.pid for replica in wait_for(lambda: settled(handle), "all replicas")]
    empty, call = memory(pids), fill(actor, size)
    times = [timed(call, number) for number in range(CALLS)]
    per_item = (memory(pids) - empty) / size
    handle.stop()
    slowest_ms = max(times[WARM_UP_CALLS:]) * 1e3, max(times[:WARM_UP_CALLS]) * 1e3
    return tables.label(name), size, tables.quartiles(times, 1e6), *slowest_ms, per_item


def timed(call, *args):
    began = time.perf_counter()
    call(*args)
    return time.perf_counter() - began


if __name__ == "__main__":
    with ray_session():
        header = "", "Items", "Write, µs", "Slowest, ms", "Slowest of the first 1,000, ms", "Bytes per item"
        print(tables.table(header, [measure(name, size) for name in sys.argv[1:] or CASES for size in SIZES]))
