"""The workloads as a user's own protocols, with default settings. The same classes run in both engines."""

import time
from collections import defaultdict
from itertools import pairwise

from benchmarks.laboratory.workloads import DEGREE, MEMORIES, SLEEP_MS, TIMEOUT_MS
from rayrdma import Experiment, Protocol, Record, Region, RunConfig, ScalingConfig, everyone

ROUND_TIMEOUT_S = 120


class Token(Record, frozen=True):
    lap: int


class Vote(Record, frozen=True):
    round: int
    value: int


class Rumour(Record, frozen=True):
    number: int


class Deciding(Protocol):
    """Decides after its work, so that the default checks have something to check."""

    needs_memories = elects = False
    repeats = 1

    async def propose(self, value):
        await self.work(self.process)
        self.process.decide("v0")


class Ring(Deciding):
    name = "ring"
    messages = (Token,)

    async def work(self, process):
        for lap in range(self.repeats):
            if process.id == 0:
                process.send(1, Token(lap))
            _, token = await process.receive(Token)
            if process.id != 0:
                process.send((process.id + 1) % process.n, token)


class Rounds(Deciding):
    name = "rounds"
    messages = (Vote,)

    async def work(self, process):
        heard = defaultdict(int)
        for round in range(self.repeats):
            process.broadcast(Vote(round, process.id % 2))
            while heard[round] < process.n:
                _, vote = await process.receive(Vote)
                heard[vote.round] += 1


class Flood(Deciding):
    name = "flood"
    messages = (Rumour,)
    needs_graph = True

    async def work(self, process):
        neighbours, seen = process.graph.neighbours[process.id], set()

        def spread(rumour):
            seen.add(rumour.number)
            for neighbour in neighbours:
                process.send(neighbour, rumour)

        if process.id == 0:
            for number in range(self.repeats):
                spread(Rumour(number))
        for _ in range(DEGREE * self.repeats):
            _, rumour = await process.receive(Rumour)
            if rumour.number not in seen:
                spread(rumour)


class Registers(Deciding):
    name = "registers"
    needs_memories = True

    @classmethod
    def regions(cls, n):
        return [Region("laps", registers=n, permission=everyone(n))]

    async def work(self, process):
        for lap in range(self.repeats):
            await process.write(lap % MEMORIES, "laps", process.id, lap)
            await process.read(lap % MEMORIES, "laps", (process.id + 1) % process.n)


class Timers(Deciding):
    name = "timers"
    messages = (Token,)

    async def work(self, process):
        async def receive():
            return await process.receive(Token)

        async def time_out():
            await process.sleep(TIMEOUT_MS)

        for lap in range(self.repeats):
            await process.sleep(SLEEP_MS)
            process.send((process.id + 1) % process.n, Token(lap))
            await process.race(receive(), time_out())


def run(workload, config, progress=None):
    protocol = f"{__file__}:{workload.name.title()},repeats={workload.repeats}"
    scaling = ScalingConfig(workload.n, MEMORIES if workload.name == "registers" else None, topology=workload.topology)
    result = Experiment(protocol, scaling=scaling, run=config).run(progress)
    assert result.verdict == "decided", result.reason
    assert result.costs.messages + result.costs.memory_operations == workload.operations, result.costs


def simulate(workload):
    run(workload, RunConfig())


def time_runs(workload, count):
    """Return the seconds of ``count`` live rounds, with their checks. An earlier round pays for the set-up."""
    ends = []
    config = RunConfig("ray", rounds=1 + count, timeout=ROUND_TIMEOUT_S)
    run(workload, config, lambda done, total: ends.append(time.perf_counter()))
    return [end - began for began, end in pairwise(ends)]
