"""Writes `files/1556f0b7/slices` when that release runs it: ``python store_slices.py FOLDER``."""

import asyncio
import time

import pyarrow as pa
import ray
from storing import FIRST_SEED, capture, create, store_all, store_snapshots

import rayrdma


@ray.remote(num_cpus=0)
def count(table):
    return len(table)


class Rows:
    def __init__(self):
        self.tables = []
        self.counts = []

    def add(self, table):
        self.tables.append(table.slice(1, 2))
        self.counts.append(count.remote(table.slice(2)))
        rayrdma.send(self.ignore, table.slice(3))
        return table.slice(4)

    def add_again(self, table):  # the first call of a method has a digest
        return self.add(table)

    def ignore(self, table):
        pass

    @rayrdma.read
    def all(self):
        return [table["x"].to_pylist() for table in self.tables], ray.get(self.counts)


class WaitingRows(Rows):
    async def start(self):
        self.task = asyncio.create_task(self._wait())

    async def _wait(self):
        await asyncio.Future()


def store_slices(cluster):
    table = pa.table({"x": range(100)})
    actors = create(Rows, "alone"), create(Rows, "pooled", pool="rows"), create(WaitingRows, "waiting")
    actors[-1].start()
    for actor in actors:
        actor.add(table.slice(10, 9))
    store_snapshots("alone", "rayrdma.pool.rows", "waiting")
    for actor in actors:
        actor.add_again(table.slice(20, 8))
    time.sleep(2)
    capture(cluster, "slices")


if __name__ == "__main__":
    store_all({"slices": store_slices}, FIRST_SEED + 100)
