"""Actors that use every feature of the framework."""

import asyncio
from pathlib import Path

import ray

import rayrdma

BLOB = bytes(range(256)) * 4096


@ray.remote(num_cpus=0)
class Worker:
    def work(self):
        return "worked"

    async def idle(self):
        await asyncio.Event().wait()


@ray.remote(num_cpus=0)
def double(number):
    return 2 * number


@rayrdma.step
def write_line(path, line):
    with Path(path).open("a") as file:
        print(line, file=file)
    return line


class Shelf:
    """Uses the features that a pool allows."""

    def __init__(self):
        self.items = []

    def put(self, item):
        self.items.append(item)

    def fill(self, counter, blob):
        self.counter = counter
        self.put(blob)
        rayrdma.send(counter.add)
        rayrdma.send(self.put, "late", after=3600)
        rayrdma.send(self.put, "hourly", every=3600)

    @rayrdma.read
    def contents(self):
        return self.items


class Workshop(Shelf):
    def __init__(self):
        super().__init__()
        self.bell = asyncio.Event()

    def hire(self):
        self.worker = Worker.remote()
        self.drawing = ray.put("drawing")
        return self.worker

    async def work(self, path):
        self.put(write_line(path, "blocking"))
        self.put(await write_line.remote(path, "awaited"))
        self.put(await double.remote(21))
        self.put(await self.worker.work.remote())

    async def begin_waiting(self):
        self.unfinished = self.worker.idle.remote()
        self.waiter = asyncio.create_task(self.wait_for_bell())
        self.sweeper = asyncio.create_task(self._sweep())

    async def _sweep(self):
        while True:
            await asyncio.sleep(3600)

    async def wait_for_bell(self):
        for word in ["rung"]:
            await self.bell.wait()
            self.put(word)

    async def ring(self):
        self.bell.set()
        await asyncio.sleep(0.01)
        return await self.drawing


def edition(base, number):
    class Edition(base):
        def get_edition(self):
            return number

    return Edition
