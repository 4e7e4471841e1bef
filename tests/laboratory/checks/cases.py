"""Correct and broken protocols with checks of their own, whose verdict depends on no schedule and no engine."""

import random
from dataclasses import dataclass, replace
from pathlib import Path

from rayrdma import (
    After,
    Behaviour,
    Byzantine,
    Crash,
    Experiment,
    Pause,
    Protocol,
    Record,
    Region,
    RunConfig,
    ScalingConfig,
    Violation,
    everyone,
)
from rayrdma.events import Delivered, Noted, Sent, TookEffect
from rayrdma.laboratory.checks.model import MODEL, delays
from rayrdma.laboratory.checks.registry import name_of

PROBLEMS = Path(__file__).parents[3] / "examples/problems"


class Held(Record, frozen=True):
    turn: int


def one_holder(observation):
    """Depends on the order of different processes' notes, which only the memory relates."""
    holders = set()
    for event in observation.trace:
        if isinstance(event, Noted) and isinstance(event.value, Held):
            (holders.add if event.what == "enters" else holders.remove)(event.process)
            if len(holders) > 1:
                return Violation("one holder", f"{sorted(holders)} hold the lock")
    return None


class SpinLock(Protocol):
    name = "spin-lock"
    elects = decides = False
    checks = (one_holder,)

    @classmethod
    def regions(cls, n):
        return [Region("lock", 1, everyone(n), of=Held), Region("entered", n, everyone(n))]

    async def propose(self, value):
        for turn in range(3):
            while await self.process.compare_and_swap(0, "lock", 0, None, Held(turn)) is not None:
                await self.process.sleep(1)
            self.process.note("enters", Held(turn))
            await self.process.read(0, "lock", 0)
            self.process.note("leaves", Held(turn))
            await self.process.write(0, "lock", 0, None)


class NoLock(SpinLock):
    """Nobody leaves before p0 and p1 have both entered."""

    name = "no-lock"

    async def propose(self, value):
        self.process.note("enters", Held(0))
        await self.process.write(0, "entered", self.process.id, True)
        while not all(await self.process.read_range(0, "entered", 0, 2)):
            await self.process.sleep(1)
        self.process.note("leaves", Held(0))


class Scribbler(Behaviour):
    """Writes what no correct process reads, under another process's id."""

    name = "scribbler"

    async def run(self, value):
        self.process.id = 0
        await self.process.write(0, "entered", 3, [b"\xff", (1, 2)])


def first_swap_wins(observation):
    first = next(event for event in observation.trace if isinstance(event, TookEffect))
    wrong = [each for each in observation.decisions if each.value != first.argument[1]]
    return Violation("first swap wins", f"p{wrong[0].process} decided {wrong[0].value}") if wrong else None


def nothing_is_read(observation):
    return Violation("nothing is read", "") if any(each.value for each in observation.decisions) else None


class Swap(Protocol):
    name = "swap"
    elects = False
    problem = (first_swap_wins,)

    @classmethod
    def regions(cls, n):
        return [Region("choice", 1, everyone(n), of=Held)]

    async def propose(self, value):
        own = Held(self.process.id)
        self.process.decide(await self.process.compare_and_swap(0, "choice", 0, None, own) or own)


class SwapsGarbage(Behaviour):
    name = "swaps-garbage"

    async def run(self, value):
        await self.process.compare_and_swap(0, "choice", 0, None, "not a record")


class Typed(Swap):
    """Reads what `SwapsGarbage` has stored as an empty register."""

    name = "typed"
    problem = (nothing_is_read,)

    async def propose(self, value):
        await self.process.sleep(50)
        self.process.decide(await self.process.read(0, "choice", 0))


class Stubborn(Swap):
    name = "stubborn"

    async def propose(self, value):
        await self.process.compare_and_swap(0, "choice", 0, None, Held(self.process.id))
        self.process.decide(Held(self.process.id))


def at_most_one_noted(observation):
    wrong = [event for event in observation.trace if isinstance(event, Noted) and len(event.value[1]) > 1]
    return Violation("at most one noted", str(wrong[0].value)) if wrong else None


class Measure(Record, frozen=True):
    value: float


class Lingering(Protocol):
    """Goes on after deciding, and notes a list that it changes afterwards."""

    name = "lingering"
    needs_memories = elects = False
    goes_on = True
    checks = (at_most_one_noted,)
    noted = (0,)

    async def propose(self, value):
        self.process.decide("v0")
        await self.process.sleep(300)
        holders = list(self.noted)
        self.process.note("holders", ("first", holders))
        holders[:] = [0, 1] if len(holders) == 1 else []
        await self.process.event()


class WrongLater(Lingering):
    name = "wrong-later"
    noted = (0, 1)


def all_delivered(observation):
    counts = [sum(isinstance(event, kind) for event in observation.trace) for kind in (Sent, Delivered)]
    return Violation("all delivered", str(counts)) if observation.ended and counts[0] != counts[1] else None


class Hasty(Protocol):
    """Sends and stores a value that does not equal itself, and returns before most messages arrive."""

    name = "hasty"
    elects = decides = False
    messages = (Measure,)
    problem = (all_delivered,)

    @classmethod
    def regions(cls, n):
        return [Region("cell", 1, everyone(n), of=float)]

    async def propose(self, value):
        await self.process.write(0, "cell", 0, float("nan"))
        self.process.broadcast(Measure(await self.process.read(0, "cell", 0)))
        await self.process.receive(Measure)


@dataclass(frozen=True)
class Case:
    protocol: object
    verdict: str
    faults: tuple = ()
    inputs: tuple | None = None

    def run(self, engine, seed, machines=1, **options):
        """Run the case. The seed picks the simulator's schedule, and how the processes share actors on Ray."""
        per_actor = random.Random(f"{seed}/{self}").choice((1, 2) if machines > 1 else (2, 4))
        scaling = ScalingConfig(4, 1, per_actor, machines=machines)
        config = RunConfig(engine, schedule="jitter", seed=seed, rounds=3)
        protocol = f"{PROBLEMS}/{self.protocol}" if isinstance(self.protocol, str) else self.protocol
        return Experiment(
            protocol, self.inputs, scaling=scaling, run=replace(config, **options), faults=self.faults
        ).run()

    def __str__(self):
        return "-".join([getattr(self.protocol, "name", self.protocol), *map(str, self.faults)])


def cases():
    two_faced = Byzantine(0, f"{PROBLEMS}/broadcast.py:TwoFaced")
    return [
        Case(SpinLock, "done"),
        Case(SpinLock, "done", (Byzantine(3, Scribbler), Pause(1, 0, 0.05))),
        Case(NoLock, "violated"),
        Case(NoLock, "violated", (Byzantine(3, Scribbler),)),
        Case(Swap, "decided", (Crash(process=0, at=After("swap", 1)),)),
        Case(Stubborn, "violated", (Byzantine(3, "silent"),)),
        Case(Typed, "decided", (Byzantine(3, SwapsGarbage),)),
        Case(Lingering, "decided"),
        Case(WrongLater, "violated"),
        Case(Hasty, "done"),
        Case("set_agreement.py:TwoSet", "decided", (Crash(process=0),)),
        Case("set_agreement.py:ThreeAnnouncers", "violated"),
        Case("commit.py:SwapCommit", "decided", (Crash(process=2),), (1, 1, 1, 1)),
        Case("broadcast.py:Bracha", "decided", (Byzantine(3, "garbage"),)),
        Case("broadcast.py:FewEchoes", "violated", (two_faced,)),
    ]


def compare_engines(case, seed, machines=1, **options):
    """Assert that both engines give the expected verdict for the same reasons, and that the live trace is legal."""
    simulated, live = case.run("sim", seed, machines), case.run("ray", seed, machines, trace=True, **options)
    assert (simulated.verdict, live.verdict) == (case.verdict, case.verdict), (str(case), live.reason)
    assert names_with(live, "violated") == names_with(simulated, "violated"), live.violations
    assert {name_of(check) for check in MODEL if check is not delays} <= names_with(live, "held")
    return live


def names_with(result, status):
    return {each.name for each in result.check_results if each.status == status}
