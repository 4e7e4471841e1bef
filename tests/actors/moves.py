"""The longest pauses while an actor outgrows its pool and leaves it: python -m tests.actors.moves [CASE...]"""

import sys
import tempfile
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import rayrdma
from rayrdma.actors.ray_support.cluster import ray_session
from rayrdma.benchmarks.calls import DURABLE_DIRECTORY
from tests.actors.leftovers import wait_for
from tests.actors.object_kills import settled

VALUE_CHARS, BULK_KEYS, AFTER_MOVE_S = 100, 5_000, 2.0


class Table:
    def __init__(self):
        self.rows = {}

    def update(self, rows):
        self.rows.update(rows)

    @rayrdma.read
    def count(self):
        return len(self.rows)


def timed(call, *args):
    """Return when a call began, and how long it took."""
    began = time.perf_counter()
    call(*args)
    return began, time.perf_counter() - began


def measure(is_primitive, keys_per_call, storage_path):
    """Fill an actor until shortly after it has left its pool, while another thread calls its neighbour."""
    name = uuid.uuid4().hex
    options = {"pool": name, "storage_path": storage_path}
    neighbour, is_done = rayrdma.Counter(f"{name}-neighbour", **options), threading.Event()
    table = (
        rayrdma.Dict(name, **options)
        if is_primitive
        else rayrdma.replicated(Table).options(name=name, **options).remote()
    )
    handle = table._actor if is_primitive else table
    wait_for(lambda: settled(neighbour._actor), "all replicas")

    def call_neighbour():
        times = []
        while not is_done.wait(0.002):
            times.append(timed(neighbour.add, 1))
        return times

    with ThreadPoolExecutor(1) as threads:
        others, own, switch = threads.submit(call_neighbour), [], None
        try:
            while switch is None or own[-1][0] < sum(switch) + AFTER_MOVE_S:
                keys = range(len(own) * keys_per_call, (len(own) + 1) * keys_per_call)
                own.append(timed(table.update, {key: f"{key:0{VALUE_CHARS}}" for key in keys}))
                switch = switch or (None if handle._info.method_suffix else own[-1])
        finally:
            is_done.set()
    assert (len(table) if is_primitive else table.count()) == len(own) * keys_per_call
    table.stop()
    neighbour.stop()
    return switch, own, others.result()


def longest_ms(times):
    return max(seconds for _, seconds in times) * 1e3


CASES = {
    "dict": (True, 1, False),
    "dict-bulk": (True, BULK_KEYS, False),
    "dict-stored": (True, 10, True),
    "class": (False, 1, False),
    "class-bulk": (False, BULK_KEYS, False),
}

if __name__ == "__main__":
    with tempfile.TemporaryDirectory(dir=DURABLE_DIRECTORY) as directory, ray_session():
        for case in sys.argv[1:] or CASES:
            is_primitive, keys_per_call, is_stored = CASES[case]
            switch, own, others = measure(is_primitive, keys_per_call, directory if is_stored else None)
            position = own.index(switch)
            print(
                f"{case}: the call that follows the move takes {switch[1] * 1e3:.0f} ms; the slowest one before it "
                f"{longest_ms(own[:position]):.0f} ms, after it {longest_ms(own[position + 1 :]):.0f} ms, "
                f"and of a neighbour {longest_ms(others):.0f} ms"
            )
