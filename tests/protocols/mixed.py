"""Graphs that can not be partitioned, and runs of consensus and of registers on them."""

from __future__ import annotations

import itertools
import random
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache
from typing import Any, ClassVar

from rayrdma.laboratory.checks.history import History
from rayrdma.laboratory.checks.mixed import MIXED_REGISTERS
from rayrdma.laboratory.checks.observation import Observation
from rayrdma.laboratory.checks.specifications import READ, WRITE, Register
from rayrdma.laboratory.faults.plan import Fault
from rayrdma.laboratory.simulator.schedule import Adversary, Jitter, Schedule
from rayrdma.model.graph import Graph
from rayrdma.model.process import Process
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Record, Region, Value
from rayrdma.model.trace import Noted
from rayrdma.protocols.mixed_consensus import MixedConsensus
from rayrdma.protocols.mixed_register import Content, MixedRegisters
from tests.clusters.zoo import ZOO
from tests.fuzz import Run
from tests.protocols.graphs import runs
from tests.protocols.graphs.bounds import GraphBound
from tests.protocols.graphs.runs import all_but

RESILIENCE = {
    "K_4": 3, "K_5": 4, "K_8": 7, "no edges, n=5": 2, "no edges, n=8": 3, "C_5": 4, "C_6": 4, "C_8": 5, "C_9": 6,
    "C_12": 7, "C_16": 9, "2 x K_3 + bridge": 3, "2 x K_4 + bridge": 4, "2 x K_5 + bridge": 5, "2 x K_3": 2, "Q_3": 6,
    "Q_4": 13, "Petersen": 9, "K_3,3": 5, "star": 7, "circulant 13 {1,5}": 12, "torus 4x4": 13, "clusters 5+1+1": 4,
}  # fmt: skip
"""The most crashes that can not partition a graph."""


@cache
def graph(name: str, resilience: int | None = None) -> Graph:
    """A graph of the zoo, with its own resilience or what it is said to have."""
    return ZOO[name].graph(RESILIENCE[name] if resilience is None else resilience)


Sides = tuple[frozenset[int], frozenset[int]]


@cache
def partition(name: str, crashes: int) -> Sides | None:
    """Two sets of n - ``crashes`` processes that reach no common memory, by brute force."""
    graph = ZOO[name].graph()
    count = graph.n - crashes
    for side in itertools.combinations(range(graph.n), count):
        others = sorted(set(range(graph.n)) - graph.represented(graph.represented(side)))
        if len(others) >= count:
            return frozenset(side), frozenset(others[:count])
    return None


EVENT_LIMIT = 30_000
LONG = 10_000
"""Longer than any run goes on without what is held back so long."""


class Parted(Schedule):
    """What two sides send each other takes long; all else takes one delay."""

    def __init__(self, sides: Sides) -> None:
        self.sides = sides

    def delay(self, process: int, memory: int, now: int) -> int:
        if memory >= 0:
            return 1
        one, other = self.sides
        crosses = (process in one and -1 - memory in other) or (process in other and -1 - memory in one)
        return LONG if crosses else 1


class Cliques(Schedule):
    """In each span of time the processes fall apart into groups, often of one, whose members are quick to each other.

    What goes from group to group comes in a later span, much later in some runs, and in each span processes are slow
    at some memories. So different processes answer one after the other, and different memories tell them.
    """

    def __init__(self, seed: int, n: int) -> None:
        self.rng = random.Random(seed)
        self.n = n
        self.ends = 0
        self.distance = self.rng.choice((2, 4, 20))

    def turn(self, now: int) -> None:
        self.length = self.rng.choice((6, 12, 20, 40))
        self.ends = now + self.length
        groups = self.rng.choice((2, 3, self.n, self.n))
        self.group = [self.rng.randrange(groups) for _ in range(self.n)]
        density = self.rng.choice((0.0, 0.2, 0.5))
        self.slow = {(p, m) for p in range(self.n) for m in range(self.n) if self.rng.random() < density}

    def delay(self, process: int, memory: int, now: int) -> int:
        if now >= self.ends:
            self.turn(now)
        held = (process, memory) in self.slow if memory >= 0 else self.group[process] != self.group[-1 - memory]
        return self.rng.randrange(1, 3) + (self.length * self.rng.randrange(1, self.distance) if held else 0)


def schedule(seed: int, n: int) -> Schedule:
    """The adversary, random delays, and, half of the time, cliques."""
    return (Cliques(seed, n), Cliques(seed, n), Adversary(seed, n, n), Jitter(seed, n))[seed % 4]


def run_on(
    protocol: type[Protocol],
    graph: Graph,
    seed: int,
    faults: Sequence[Fault] = (),
    *,
    inputs: Sequence[int] | None = None,
    by: Schedule | None = None,
) -> Run:
    """One traced run of ``protocol`` on ``graph`` under the schedule of ``seed``, or under ``by``."""
    if inputs is None and not protocol.binary:
        inputs = [DONE] * graph.n
    by = by if by is not None else schedule(seed, graph.n)
    return runs.run_on(protocol, graph, seed, faults, inputs=inputs, by=by, events=EVENT_LIMIT)


@dataclass(frozen=True)
class MixedBound(GraphBound):
    """One row: a graph of the zoo, and whether as many crash as can not partition it, or one more."""

    schedules: int = 10
    protocol = MixedConsensus

    def run(self, seed: int) -> Run:
        """At the bound they crash before the start, or at any moment; past it before the start."""
        rng = random.Random(f"{self.name}/{seed}")
        n, resilience = graph(self.name).n, RESILIENCE[self.name]
        alive = rng.sample(range(n), n - resilience - (not self.tolerated))
        at_any_moment = rng if self.tolerated and rng.random() < 0.5 else None
        return run_on(MixedConsensus, graph(self.name), seed, all_but(alive, n, at_any_moment))

    def reason(self) -> str:
        need = graph(self.name).n - RESILIENCE[self.name]
        return f"answers of {need - 1} processes, needs {need}"


PARTITIONED = [name for name in RESILIENCE if RESILIENCE[name] < ZOO[name].n - 1]
"""Where one more can crash and leave somebody."""
MIXED_BOUNDS = [*(MixedBound(name, True) for name in RESILIENCE), *(MixedBound(name, False) for name in PARTITIONED)]

INVOKED, RETURNED = "invoked", "returned"
DONE = 0


class Script(Protocol):
    """Two processes write their registers, everybody reads these; who has done all of it decides `DONE`."""

    name = "script"
    messages: ClassVar[tuple[type[Record], ...]] = MixedRegisters.messages
    needs_graph = True
    elects = False
    checks = MIXED_REGISTERS
    registers: ClassVar[Any] = MixedRegisters

    def __init__(self, process: Process) -> None:
        super().__init__(process)
        self.shared = self.registers(process)

    @classmethod
    def regions(cls, n: int) -> list[Region]:
        regions: list[Region] = cls.registers.regions(n, content_bytes=2)
        return regions

    async def propose(self, value: Value) -> None:
        await self.process.race(self.act(), self.shared.serve())

    async def act(self) -> None:
        process = self.process
        rng = process.rng
        for content in rng.sample(range(100), rng.randrange(4, 9)):
            if process.id < 2 and rng.random() < 0.5:
                await self.write((content,))
            else:
                await self.read(rng.randrange(2))
        await self.done()

    async def done(self) -> None:
        """Decide, and go on for the others."""
        self.process.decide(DONE)
        await self.process.event()

    async def write(self, content: Content) -> None:
        self.process.note(INVOKED, (self.process.id, content))
        await self.shared.write(content)
        self.process.note(RETURNED, (self.process.id, content))

    async def read(self, owner: int) -> None:
        self.process.note(INVOKED, (owner, None))
        self.process.note(RETURNED, (owner, await self.shared.read(owner)))


def history(observation: Observation) -> History:
    """What was done to the registers."""
    found = History(Register())
    writes: dict[int, bool] = {}
    for event in observation.trace or ():
        if isinstance(event, Noted) and event.what == INVOKED:
            owner, content = event.value
            writes[event.process] = content is not None
            found.invoke(event.process, owner, WRITE if writes[event.process] else READ, content)
        elif isinstance(event, Noted) and event.what == RETURNED:
            _, content = event.value
            found.ok(event.process, None if writes[event.process] else content or None)  # () was never written
    return found
