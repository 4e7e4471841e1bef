"""Written for 1556f0b7: a connection, a large array, a copy of a waiting call, and an upgrade of a waiting task."""

import asyncio
import io

import numpy as np
import ray

import rayrdma
from rayrdma.testing import SimulatedCluster


class Archive:
    def __init__(self):
        self.rows = []
        self.lock = asyncio.Lock()
        self.opened = asyncio.Event()
        self.jobs = asyncio.Queue()
        self.consumer = asyncio.create_task(self._consume())

    async def _consume(self):
        while True:
            job = await self.jobs.get()
            self.rows.append(job)

    async def submit(self, job):
        self.jobs.put_nowait(job)
        await asyncio.sleep(0.1)
        return self.rows

    async def total(self, array):
        async with self.lock:
            position = len(self.rows)
            await self.opened.wait()
            return position, int(array.sum())

    def open(self):
        self.opened.set()

    @rayrdma.local
    def connection(self):
        return io.StringIO()

    @rayrdma.by_state
    def write(self, text):
        self.connection.write(text)
        return self.connection.getvalue()


class LoudArchive(Archive):
    async def _consume(self):
        while True:
            job = await self.jobs.get()
            self.rows.append(job.upper())


with SimulatedCluster(seed=0) as cluster:
    archive = rayrdma.replicated(Archive).remote()
    total = archive.total.remote(np.ones(1 << 17))
    print(archive.submit("first"))
    print(archive.write("a"), archive.write("b"))
    cluster.kill_leader(archive)
    print(archive.write("c"))
    archive.open()
    print(ray.get(total))
    archive.upgrade(LoudArchive)
    print(archive.submit("second"))
