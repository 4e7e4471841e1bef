"""The longest pauses while an actor outgrows its pool and leaves it: python -m benchmarks.moves [CASE...]

The script fills a pooled actor until two seconds after it has left its pool, while other threads read it and call a
neighbour. The actor is a ``Dict``, a user's class or an atomic class. A write adds up to ten values of 100 characters,
or 5,000 in the ``bulk`` cases. A case with a size receives one value of that size.

The actor's callers wait once, while its state is copied and its processes start. A busy node multiplies that wait.
"""

import sys
import tempfile
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import rayrdma
from benchmarks import tables
from rayrdma.actors.ray_support.cluster import ray_session
from rayrdma.laboratory.bench.calls import DURABLE_DIRECTORY
from tests.actors.leftovers import wait_for
from tests.actors.object_kills import settled

VALUE_CHARS, BULK_KEYS, AFTER_MOVE_S, CALL_INTERVAL_S = 100, 5_000, 2.0, 0.002


class Table:
    def __init__(self):
        self.rows = {}

    def update(self, rows):
        self.rows.update(rows)

    @rayrdma.read
    def count(self):
        return len(self.rows)


def text(key):
    return f"{key:0{VALUE_CHARS}}"


def one_large(key, megabytes=30):
    return bytes(megabytes << 20 if key == 100 else 1)


def timed(call, *args):
    """Return when a call began, and how long it took."""
    began = time.perf_counter()
    call(*args)
    return began, time.perf_counter() - began


def slowest_ms(times):
    """Return the longest of some results of `timed`."""
    return max(took for _, took in times) * 1e3


def measure(directory, keys_per_call, value=text, read=None, is_stored=False, **own_options):
    """Fill an actor until shortly after it has left its pool, while other threads read it and call its neighbour.

    The actor is a `Table` if ``read`` names one of its methods, and otherwise a Dict.
    """
    name = uuid.uuid4().hex
    options = {"pool": name, "storage_path": directory if is_stored else None}
    neighbour, is_done = rayrdma.Counter(f"{name}-neighbour", **options), threading.Event()
    if read:
        table = handle = rayrdma.replicated(**own_options)(Table).options(name=name, **options).remote()
    else:
        handle = (table := rayrdma.Dict(name, **options))._actor
    wait_for(lambda: settled(neighbour._actor), "all replicas")

    def repeat(call):
        times = []
        while not is_done.wait(CALL_INTERVAL_S):
            times.append(timed(call))
        return times

    with ThreadPoolExecutor(2) as threads:
        reads = threads.submit(repeat, getattr(table, read) if read else partial(len, table))
        others, writes, end = threads.submit(repeat, neighbour.add), [], None
        try:
            while end is None or time.perf_counter() < end:
                keys = range(len(writes) * keys_per_call, (len(writes) + 1) * keys_per_call)
                writes.append(timed(table.update, {key: value(key) for key in keys}))
                end = end or (None if handle._info.method_suffix else time.perf_counter() + AFTER_MOVE_S)
        finally:
            is_done.set()
    assert (table.count() if read else len(table)) == len(writes) * keys_per_call
    table.stop()
    neighbour.stop()
    return writes, reads.result(), others.result()


CASES = {
    "dict": {"keys_per_call": 1},
    "dict-stored": {"keys_per_call": 10, "is_stored": True},
    "dict-bulk": {"keys_per_call": BULK_KEYS},
    "dict-30MB": {"keys_per_call": 1, "value": one_large},
    "dict-70MB": {"keys_per_call": 1, "value": partial(one_large, megabytes=70)},
    "dict-200MB": {"keys_per_call": 1, "value": partial(one_large, megabytes=200)},
    "class": {"keys_per_call": 1, "read": "count"},
    "class-bulk": {"keys_per_call": BULK_KEYS, "read": "count"},
    "atomic": {"keys_per_call": 10, "read": "count", "atomic": True},
}

if __name__ == "__main__":
    with tempfile.TemporaryDirectory(dir=DURABLE_DIRECTORY) as directory, ray_session():
        rows = [(f"`{case}`", *map(slowest_ms, measure(directory, **CASES[case]))) for case in sys.argv[1:] or CASES]
    print(tables.table(("Case", "Slowest write, ms", "Slowest read, ms", "A neighbour's slowest call, ms"), rows))
