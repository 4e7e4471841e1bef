"""The memory that 600,000 small records take in a plain and in a replicated actor: python -m benchmarks.records"""

import os
import pickle
import time

import ray

import rayrdma
from benchmarks.harness import running_replicas, stock_ray
from benchmarks.states import MB, log_directories, memory_bytes
from benchmarks.tables import table

COUNT, BATCH = 600_000, 2_000
CATCH_UP_S = 5


class Table:
    def __init__(self):
        self.rows = {}

    def update(self, rows):
        self.rows.update(rows)

    def pid(self):
        return os.getpid()


def rows(start, count):
    return {key: {"name": f"user-{key}", "score": key / 7, "tags": []} for key in range(start, start + count)}


def growth_mb(actor, pids):
    """Fill an actor, and return what that adds to its processes and to /dev/shm."""
    before = memory_bytes(pids, log_directories())
    for start in range(0, COUNT, BATCH):
        ray.get(actor.update.remote(rows(start, BATCH)))
    time.sleep(CATCH_UP_S)
    return (memory_bytes(pids, log_directories()) - before) / MB


if __name__ == "__main__":
    with stock_ray():
        plain = ray.remote(Table).remote()
        plain_mb = growth_mb(plain, [ray.get(plain.pid.remote())])
        actor = rayrdma.replicated(Table).remote()
        replicated_mb = growth_mb(actor, [replica.pid for replica in running_replicas(actor)])
        actor.stop()
    pickle_mb = len(pickle.dumps(rows(0, COUNT))) / MB
    print(table(("Pickle, MB", "Plain actor, MB", "Replicated actor, MB"), [(pickle_mb, plain_mb, replicated_mb)]))
