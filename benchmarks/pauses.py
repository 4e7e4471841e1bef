"""The longest pauses of an actor with many objects that stays where it is: python -m benchmarks.pauses [CASE...]

The script fills an actor with 25,000 or 100,000 instances of a script's class, 500 per call. It then calls two methods
for the first time, and makes 2,500 more writes. The table has the slowest call of each phase. The neighbour is a pooled
``Counter``, which shares the pool of a pooled actor.

docs/maintainers/determinism.md says which of those calls the leader checks.
"""

import sys
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import rayrdma
from benchmarks import tables
from benchmarks.moves import CALL_INTERVAL_S, slowest_ms, timed
from rayrdma.actors.ray_support.cluster import ray_session
from tests.actors.leftovers import wait_for
from tests.actors.object_kills import settled

ROWS_PER_CALL, CALLS, EARLY_CALLS, EARLY_INTERVAL_S = 500, 2_500, 5, 0.3


class Row:
    def __init__(self, key):
        self.key, self.name = key, str(key)


class Table:
    def __init__(self):
        self.rows = {}

    def extend(self, rows):
        self.rows.update(rows)

    def put(self, key):
        self.rows[key] = Row(key)

    @rayrdma.read
    def count(self):
        return len(self.rows)


def measure(rows, is_pooled, **options):
    """Fill an actor, then call two new methods. Return its size, and the calls of each phase and of a pooled actor."""
    pool, is_done = uuid.uuid4().hex, threading.Event()
    neighbour = rayrdma.Counter(pool, pool=pool)
    table = rayrdma.replicated(pool=pool if is_pooled else None, **options)(Table).remote()
    wait_for(lambda: settled(neighbour._actor) and settled(table), "all replicas")

    def call_neighbour():
        return [timed(neighbour.add) for _ in iter(lambda: is_done.wait(CALL_INTERVAL_S), True)]

    def paced(interval_s, call, *args):
        time.sleep(interval_s)
        return timed(call, *args)

    with ThreadPoolExecutor(1) as thread:
        others = thread.submit(call_neighbour)
        try:
            batches = (range(start, start + ROWS_PER_CALL) for start in range(0, rows, ROWS_PER_CALL))
            phases = {
                "fill": [paced(0.02, table.extend, {key: Row(key) for key in keys}) for keys in batches],
                "first read": [paced(1, table.count)],
                "first write": [paced(1, table.put, 0)],
                "later write": [
                    paced(EARLY_INTERVAL_S if key < EARLY_CALLS else CALL_INTERVAL_S, table.put, key)
                    for key in range(CALLS)
                ],
            }
        finally:
            is_done.set()
    assert table.count() == rows
    status = table.status()
    assert bool(status.pool) == is_pooled
    table.stop()
    neighbour.stop()
    return status.size, phases | {"neighbour": others.result()}


CASES = {
    f"{place}{'-atomic' * atomic}-{rows}": {"rows": rows, "is_pooled": place == "pooled", "atomic": atomic}
    for place in ("stand-alone", "pooled")
    for atomic in (False, True)
    for rows in (25_000, 100_000)
}

if __name__ == "__main__":
    rows = []
    with ray_session():
        for case in sys.argv[1:] or CASES:
            size, phases = measure(**CASES[case])
            rows.append((f"`{case}`", size / 1e6, *map(slowest_ms, phases.values())))
    print(tables.table(("Case", "State, MB", *(f"{tables.label(phase)}, ms" for phase in phases)), rows))
