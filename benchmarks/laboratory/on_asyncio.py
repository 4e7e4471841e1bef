"""The workloads in asyncio, with a task and a queue for each process and memory.

This is a limit rather than an alternative: everything is in one OS process, and nothing is encoded, copied or checked.
"""

import asyncio
import time
from collections import defaultdict

from benchmarks.laboratory.workloads import DEGREE, MEMORIES, SLEEP_MS, TIMEOUT_MS


class Run:
    def __init__(self, workload):
        self.n, self.repeats, self.neighbours = workload.n, workload.repeats, workload.neighbours
        self.queues = [asyncio.Queue() for _ in range(self.n)]
        self.requests = [asyncio.Queue() for _ in range(MEMORIES)]

    async def ring(self, id):
        for lap in range(self.repeats):
            if id == 0:
                self.queues[1].put_nowait((id, (lap,)))
            _, token = await self.queues[id].get()
            if id != 0:
                self.queues[(id + 1) % self.n].put_nowait((id, token))

    async def rounds(self, id):
        heard = defaultdict(int)
        for round in range(self.repeats):
            vote = round, id % 2
            for queue in self.queues:
                queue.put_nowait((id, vote))
            while heard[round] < self.n:
                _, vote = await self.queues[id].get()
                heard[vote[0]] += 1

    async def flood(self, id):
        seen = set()

        def spread(rumour):
            seen.add(rumour[0])
            for neighbour in self.neighbours[id]:
                self.queues[neighbour].put_nowait((id, rumour))

        if id == 0:
            for number in range(self.repeats):
                spread((number,))
        for _ in range(DEGREE * self.repeats):
            _, rumour = await self.queues[id].get()
            if rumour[0] not in seen:
                spread(rumour)

    async def registers(self, id):
        for lap in range(self.repeats):
            for request in (id, id, lap), (id, (id + 1) % self.n, None):
                self.requests[lap % MEMORIES].put_nowait(request)
                await self.queues[id].get()

    async def serve_memory(self, requests):
        """Respond to requests, each with a sender, a register, and the value to write or None for a read."""
        registers = {}
        while True:
            sender, register, value = await requests.get()
            if value is not None:
                registers[register] = value
            self.queues[sender].put_nowait(registers.get(register))

    async def timers(self, id):
        for lap in range(self.repeats):
            await asyncio.sleep(SLEEP_MS / 1000)
            self.queues[(id + 1) % self.n].put_nowait((id, (lap,)))
            async with asyncio.timeout(TIMEOUT_MS / 1000):
                await self.queues[id].get()


async def time_run(workload):
    run = Run(workload)
    memories = [asyncio.create_task(run.serve_memory(requests)) for requests in run.requests]
    began = time.perf_counter()
    await asyncio.gather(*map(getattr(run, workload.name), range(workload.n)))
    for memory in memories:
        memory.cancel()
    return time.perf_counter() - began


def time_runs(workload, count):
    """Return the seconds of ``count`` runs."""
    return [asyncio.run(time_run(workload)) for _ in range(count)]
