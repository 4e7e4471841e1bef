"""On three nodes, the links between five sites take the time that their matrix gives them."""

import time
from pathlib import Path
from statistics import median

import pytest

from tests.machines import hosts

pytestmark = [pytest.mark.machines, pytest.mark.timeout(900), pytest.mark.usefixtures("able")]

MATRIX = [
    [0, 10, 35, 70, 100],
    [12, 0, 25, 60, 90],
    [35, 30, 0, 40, 80],
    [75, 60, 40, 0, 20],
    [100, 85, 80, 15, 0],
]
PAIRS = [(one, other) for one in range(5) for other in range(5) if one != other]

ROUND_TRIPS = f"""
import rayrdma
from tests.machines.hosts import tell

class Ping(rayrdma.Record, frozen=True):
    sent_at: float

class Pong(rayrdma.Record, frozen=True):
    pass

class RoundTrips(rayrdma.Protocol):
    name = "round-trips"
    messages = (Ping, Pong)
    decides = False
    problem = ()

    @classmethod
    def regions(cls, n):
        return [rayrdma.Region("word", 1, rayrdma.everyone(n))]

    async def propose(self, value):
        process = self.process
        others = [other for other in range(process.n) if other != process.id]
        await process.race(self.answer(), self.follow(), *map(self.ping, others), *map(self.write, others))

    async def answer(self):
        while True:
            sender, ping = await self.process.receive(Ping)
            self.process.send(sender, Pong())
            self.process.note(f"one way {{sender}} {{self.process.id}}", self.process.now() - ping.sent_at)

    async def follow(self):
        await self.process.deposed(0)
        self.process.note("false suspicion", 1)
        await self.process.event()

    async def ping(self, other):
        while True:
            began = self.process.now()
            self.process.send(other, Ping(began))
            await self.process.receive(Pong, sender=other)
            self.process.note(f"message {{self.process.id}} {{other}}", self.process.now() - began)

    async def write(self, memory):
        while True:
            began = self.process.now()
            await self.process.write(memory, "word", 0, 1)
            self.process.note(f"memory {{self.process.id}} {{memory}}", self.process.now() - began)

run = rayrdma.RunConfig("ray", duration="8s", links=rayrdma.Links({MATRIX}))
for per_actor in 1, 2:
    scaling = rayrdma.ScalingConfig(processes=5, memories=5, machines=3, processes_per_actor=per_actor)
    result = rayrdma.Experiment(RoundTrips, scaling=scaling, run=run).run()
    best, medians = ({{name: each.percentile(q) for name, each in result.samples.items()}} for q in (0, 50))
    tell([result.verdict, len(result.addresses), best, medians])
"""


def idle_cores():
    """Return how many of this machine's cores have nothing to do during the next second."""

    def idle_s():
        return int(Path("/proc/stat").read_text().split()[4]) / 100

    before = idle_s()
    time.sleep(1)
    return idle_s() - before


def test_the_median_round_trip_between_five_sites_is_within_a_tenth_of_the_calculation():
    expected = {
        f"{kind} {one} {other}": MATRIX[one][other] + MATRIX[other][one]
        for kind in ("message", "memory")
        for one, other in PAIRS
    }
    idle = idle_cores()
    with hosts.machines():
        runs = hosts.run("-c", ROUND_TRIPS)
    assert [run[:2] for run in runs] == [["done", 3]] * 2
    for _, _, best, _ in runs:
        assert {name: best[name] for name in expected if best[name] < expected[name]} == {}
        assert median(best[name] / expected[name] for name in expected) < 1.1
        assert -1 < median(best[f"one way {one} {other}"] - MATRIX[one][other] for one, other in PAIRS) < 1
    # The shortest round trip has 2.2 ms to spare, which is less than one wait for a busy core.
    if min(idle, idle_cores()) < 1:
        pytest.skip("the fastest round trips are right, but the medians need a machine with an idle core")
    for _, _, _, medians in runs:
        assert {name: medians[name] for name in expected} == pytest.approx(expected, rel=0.1)
        assert "false suspicion" not in medians
