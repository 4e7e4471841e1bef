"""Time and memory per call as a Dict and a Queue grow, with the longest pause: python -m tests.actors.keys"""

import time
from statistics import median

import rayrdma
from rayrdma.actors.ray_support.cluster import ray_session
from tests.actors.leftovers import wait_for
from tests.actors.object_kills import settled
from tests.actors.sizes import memory

SIZES, FILL_BATCH, CALLS = (10**4, 10**5, 10**6), 10_000, 100_000
WARM_UP_CALLS = 1_000
"""The calls that are reported separately, because the followers are still catching up with the bulk load."""


def dict_calls(entries, size):
    for start in range(0, size, FILL_BATCH):
        entries.update({key: key for key in range(start, start + FILL_BATCH)})
    return lambda number: entries.__setitem__(number % size, -number)


def queue_calls(items, size):
    for start in range(0, size, FILL_BATCH):
        items.put_nowait_batch(range(start, start + FILL_BATCH))
    return lambda number: items.get() if number % 2 else items.put(number)


def measure(kind, fill, size):
    primitive = kind(pool=None)
    pids = [replica.pid for replica in wait_for(lambda: settled(primitive._actor), "all replicas")]
    empty, call = memory(pids), fill(primitive, size)
    times = [timed(call, number) for number in range(CALLS)]
    per_item = (memory(pids) - empty) / size
    print(
        f"{kind.__name__}, {size:,} items: {median(times) * 1e6:.0f} us a call, "
        f"{max(times[WARM_UP_CALLS:]) * 1e3:.0f} ms at most, {max(times[:WARM_UP_CALLS]) * 1e3:.0f} ms after the load, "
        f"{per_item:,.0f} bytes an item"
    )
    primitive._actor.stop()


def timed(call, *args):
    began = time.perf_counter()
    call(*args)
    return time.perf_counter() - began


if __name__ == "__main__":
    with ray_session():
        for kind, fill in (rayrdma.Dict, dict_calls), (rayrdma.Queue, queue_calls):
            for size in SIZES:
                measure(kind, fill, size)
