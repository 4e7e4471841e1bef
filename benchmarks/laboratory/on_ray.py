"""The workloads in plain Ray, with an actor for each process and memory, and a call for each message and operation."""

import asyncio
from collections import defaultdict

import ray
from ray.util.queue import Queue

from benchmarks.harness import seconds_of
from benchmarks.laboratory.workloads import DEGREE, MEMORIES, SLEEP_MS, TIMEOUT_MS

RUN_TIMEOUT_S = 120


class Process:
    def reset(self, id, peers, memories, neighbours, repeats, finished):
        self.id, self.peers, self.memories, self.neighbours = id, peers, memories, neighbours
        self.successor = peers[(id + 1) % len(peers)]
        self.repeats, self.finished = repeats, finished
        self.count, self.seen, self.heard = 0, set(), defaultdict(int)


class Ring(Process):
    def start(self):
        if self.id == 0:
            self.successor.token.remote(0)

    def token(self, lap):
        if self.id != 0:
            self.successor.token.remote(lap)
        elif lap + 1 < self.repeats:
            self.successor.token.remote(lap + 1)
        if lap + 1 == self.repeats:
            self.finished.put(self.id)


class Rounds(Process):
    def start(self):
        for peer in self.peers:
            peer.vote.remote(self.count, self.id % 2)

    def vote(self, round, value):
        self.heard[round] += 1
        if self.heard[self.count] == len(self.peers):
            self.count += 1
            if self.count < self.repeats:
                self.start()
            else:
                self.finished.put(self.id)


class Flood(Process):
    def start(self):
        if self.id == 0:
            for number in range(self.repeats):
                self.spread(number)

    def spread(self, number):
        self.seen.add(number)
        for neighbour in self.neighbours:
            self.peers[neighbour].rumour.remote(number)

    def rumour(self, number):
        if number not in self.seen:
            self.spread(number)
        self.count += 1
        if self.count == DEGREE * self.repeats:
            self.finished.put(self.id)


class Memory:
    def __init__(self):
        self.registers = {}

    def write(self, register, value):
        self.registers[register] = value

    def read(self, register):
        return self.registers.get(register)


class Registers(Process):
    def start(self):
        for lap in range(self.repeats):
            memory = self.memories[lap % MEMORIES]
            ray.get(memory.write.remote(self.id, lap))
            ray.get(memory.read.remote((self.id + 1) % len(self.peers)))
        self.finished.put(self.id)


class Timers(Process):
    def __init__(self):
        self.inbox = asyncio.Queue()

    async def start(self):
        for lap in range(self.repeats):
            await asyncio.sleep(SLEEP_MS / 1000)
            self.successor.token.remote(lap)
            async with asyncio.timeout(TIMEOUT_MS / 1000):
                await self.inbox.get()
        await self.finished.put_async(self.id)

    async def token(self, lap):
        self.inbox.put_nowait(lap)


PROGRAMS = {program.__name__.lower(): program for program in (Ring, Rounds, Flood, Registers, Timers)}


def create_actors(program, count):
    actor_class = ray.remote(num_cpus=0)(program)
    return [actor_class.remote() for _ in range(count)]


def time_runs(workload, count):
    """Return the seconds of ``count`` runs. An earlier one starts the actors, and connects them."""
    finished = Queue(actor_options={"num_cpus": 0})
    peers = create_actors(PROGRAMS[workload.name], workload.n)
    memories = create_actors(Memory, MEMORIES if workload.name == "registers" else 0)

    def run():
        ray.get([peer.start.remote() for peer in peers])
        for _ in peers:
            finished.get(timeout=RUN_TIMEOUT_S)

    def reset_and_time():
        settings = [(id, peers, memories, workload.neighbours[id], workload.repeats) for id in range(workload.n)]
        ray.get([peer.reset.remote(*own, finished) for peer, own in zip(peers, settings, strict=True)])
        return seconds_of(run)

    try:
        return [reset_and_time() for _ in range(1 + count)][1:]
    finally:
        for actor in finished.actor, *peers, *memories:  # they hold each other's handles, so none would be collected
            ray.kill(actor)
