"""Written for b1d32aa9: suspended calls, a background task and a cancellation, across a failover."""

import asyncio

import ray

import rayrdma
from rayrdma.testing import SimulatedCluster


@rayrdma.replicated
class Gate:
    def __init__(self):
        self.opened = asyncio.Event()
        self.jobs = asyncio.Queue()
        self.events = []
        self.consumer = asyncio.create_task(self._consume())

    async def _consume(self):
        while True:
            self.events.append(await self.jobs.get())

    async def submit(self, job):
        await asyncio.sleep(1)
        await self.jobs.put(job)

    async def enter(self, name):
        try:
            await self.opened.wait()
        except asyncio.CancelledError:
            self.events.append(f"{name} was cancelled")
            raise
        return f"{name} is in"

    async def try_to_enter(self):
        async with asyncio.timeout(1):
            await self.opened.wait()

    def open(self):
        self.opened.set()

    @rayrdma.read
    def history(self):
        return self.events


with SimulatedCluster(seed=0) as cluster:
    gate = Gate.remote()
    ada, bob = gate.enter.remote("ada"), gate.enter.remote("bob")
    gate.submit("first job")
    print("suspended:", gate.status().tasks.calls)
    cluster.kill_leader(gate)
    gate.submit("second job")
    ray.cancel(bob)
    try:
        gate.try_to_enter()
    except TimeoutError:
        print("timed out")
    gate.open()
    print(ray.get(ada))
    print(gate.history())
