"""A log that does what a test asks: the time that it tells, what it refuses."""

from __future__ import annotations

import re
import threading
from collections.abc import Callable, Sequence
from contextlib import closing
from typing import Any, ClassVar

import pytest

from rayrdma.framework.core.consensus.entries import Command, LogShape, MemorySet, Open
from rayrdma.framework.core.consensus.interface import StateTooLarge
from rayrdma.framework.core.consensus.log import Replica
from rayrdma.framework.core.consensus.sessions import AskAgain, Opened, RequestRefused, Sessions
from rayrdma.framework.core.executor.factory import create_sessions
from rayrdma.framework.core.serde.calls import pack, unpack
from rayrdma.framework.core.serde.values import dump
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.context import now
from rayrdma.laboratory.faults.plan import Crash, Pause
from rayrdma.laboratory.simulator.kernel import Kernel
from rayrdma.laboratory.simulator.schedule import Constant
from rayrdma.model.errors import UsageError
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Region, Value


class Asked(Protocol):
    """Each process asks its own replica for what ``script`` says.

    Attributes:
        of: the class of the replicated object.
        answers: to all requests, in their order.
    """

    name = "asked"
    goes_on = True
    shape: ClassVar[LogShape] = LogShape(ring=8, digest_every=1)
    new_sessions: ClassVar[Any] = Sessions
    of: ClassVar[type]
    answers: ClassVar[list[Any]]
    script: ClassVar[Callable[[Any], Any]]

    @classmethod
    def regions(cls, n: int) -> list[Region]:
        return cls.shape.regions(n)

    async def propose(self, value: Value) -> None:
        memories = MemorySet(0, tuple(self.process.memories))
        machine = ActorMachine(self.of())
        self.replica = Replica(
            self.process,
            machine,
            self.shape,
            memories,
            self.clock,
            _diverged,
            lambda memories: None,
            new_sessions=type(self).new_sessions,
        )
        with self.process.nursery() as nursery:
            nursery.start(self.replica.run())
            await self.script()
            await self.process.event()

    def clock(self) -> int:
        """In nanoseconds."""
        return 0

    async def ask(self, request: Open | Command) -> Any:
        answer = self.process.event()
        self.replica.submit(request, answer.set)
        said = await answer
        try:
            self.answers.append(unpack(said) if isinstance(said, bytes) else said)
        except (UsageError, MemoryError) as refused:
            self.answers.append(refused)
        return said


def _diverged(slot: int) -> None:
    raise AssertionError(f"replicas differ before slot {slot}")


def run(
    script: Callable[[Any], Any],
    of: type,
    processes: int,
    *faults: Crash | Pause,
    kind: type[Asked] = Asked,
    event_limit: int = 20_000,
    **more: Any,
) -> Any:
    """The protocol, after its run."""
    protocol = type("Asked", (kind,), {"script": script, "of": of, "answers": [], **more})
    with closing(Kernel(protocol, ("",) * processes, 3, Constant(), faults)) as kernel:
        kernel.run(event_limit=event_limit)
    return protocol


# The time that it tells its object, whatever the clocks of its replicas say

HOUR, CRASH, ASKS = 3600.0, 100.0, 20


class Watch:
    def when(self) -> float:
        return now()


class Clocks(Asked):
    """A delay is a second here.

    Attributes:
        clocks: so many seconds each process is ahead of the right time.
        told: the right time, and what the log said.
    """

    clocks: ClassVar[tuple[float, ...]]
    told: ClassVar[list[tuple[float, float]]]

    def right(self) -> float:
        process: Any = self.process
        seconds: float = process._kernel.now
        return seconds + 24 * HOUR

    def clock(self) -> int:
        return int((self.right() + self.clocks[self.process.id]) * 1e9)


async def asks_for_the_time(log: Clocks) -> None:
    number = session = 0
    while number < ASKS:
        said = await log.ask(Command(session, number, number, "when", pack()) if number else Open(log.process.id))
        if isinstance(said, AskAgain):
            await log.process.sleep(1)
            continue
        if number:
            log.told.append((log.right(), unpack(said)))
        else:
            session = said.session
        number += 1


@pytest.mark.parametrize(
    "clocks", [(0.0, -5 * HOUR), (0.0, 5 * HOUR), (-5 * HOUR, 0.0), (0.0, 0.3), (0.0, -0.3)], ids=str
)
def test_the_next_leader_goes_on_from_the_time_of_the_last_one(clocks: tuple[float, float]) -> None:
    crash = Crash(process=0, at=CRASH)
    told = run(asks_for_the_time, Watch, 2, crash, kind=Clocks, clocks=clocks, told=[]).told
    assert len(told) > ASKS, "the second one led, too"
    assert [said for _, said in told] == sorted(said for _, said in told)
    assert all(abs(said - right - clocks[0]) < 40 for right, said in told), told


def test_who_hears_late_of_a_slot_does_not_take_that_for_a_wrong_clock() -> None:
    """It was away while the first one led, and leads before it hears of anything else."""
    away, crash = Pause(process=1, at=20, until=20 + HOUR), Crash(process=0, at=CRASH)
    told = run(asks_for_the_time, Watch, 2, away, crash, kind=Clocks, clocks=(0.0, 0.0), told=[]).told
    assert told[-1][0] > 24 * HOUR + HOUR, "the second one led, too"
    assert all(abs(said - right) < 40 for right, said in told), told


# What it refuses, in one line, and that it goes on after it


class Shelf:
    def __init__(self) -> None:
        self.things: list[Any] = []

    def put(self, thing: Any) -> int:
        self.things.append(thing)
        return len(self.things)

    def pop(self) -> Any:
        return self.things.pop()

    def size(self) -> int:
        return len(dump(self.things, "it"))

    def fill(self, times: int) -> None:
        self.things.append("y" * times)

    def repeat(self) -> None:
        self.things *= 2

    def lock(self, thing: Any = None) -> None:
        self.things.append(thing or threading.local())


def answers(of: type, calls: Sequence[tuple[Any, ...]], processes: int = 1, **more: Any) -> Any:
    """The protocol after one call after the other, each a method with its arguments, and its number if it has one."""

    async def script(log: Asked) -> None:
        if log.process.id == 0:
            opened: Opened = await log.ask(Open("me"))
            number = 1
            for method, arguments, *its in calls:
                said = await log.ask(Command(opened.session, *(its or [number]), 1, method, pack(arguments)))
                number += isinstance(said, bytes)

    return run(script, of, processes, new_sessions=create_sessions, **more)


SMALL = LogShape(ring=8, entry_bytes=640, chunks=4, chunk_bytes=1024)


def test_a_command_may_take_many_slots_but_not_more_than_a_quarter_of_a_snapshot() -> None:
    calls = [("put", ("x" * 900,)), ("put", ("x" * 3000,)), ("put", ("small",))]
    _, one, refused, two = answers(Shelf, calls, shape=SMALL).answers
    assert (one, two) == (1, 2)
    assert isinstance(refused, RequestRefused)
    assert "is too large for this log, whose limit of 1000 bytes is a quarter of a snapshot; increase" in refused.why


def test_what_a_full_object_has_no_room_for_is_refused_and_changes_nothing() -> None:
    calls = [("put", ("x" * 900,)), ("put", ("z" * 900,)), ("put", ("x" * 900,)), ("fill", (900,)), ("put", (1,))]
    calls += [("pop", ()), ("pop", ()), ("put", ("x" * 900,))] + [("put", ("x",))] * 20
    said = answers(Shelf, calls, shape=SMALL, processes=2).answers[1:]
    for refused in said.pop(2), said.pop(2):
        assert isinstance(refused, StateTooLarge)
        assert re.match(r"the state would take 2[78]\d\d bytes", str(refused))  # with the name of this module
        assert ", but the limit is 2000: remove data from it, or" in str(refused)
    assert said == [1, 2, 3, 1, "z" * 900, *range(2, 23)]


@pytest.mark.parametrize(
    "large",
    [
        [("fill", (900_000,))],
        [("fill", (1 << 60,)), ("fill", (900_000,))],
        [("repeat", ())] * 25,
        [("pop", ()), ("repeat", ()), ("fill", (9,)), *[("repeat", ())] * 25],
        [("fill", (250,))] * 25,
    ],
    ids=["a large number", "too large a number", "doubled", "doubled from nothing", "often"],
)
def test_what_a_method_makes_of_short_arguments_has_to_have_room_too(large: list[Any]) -> None:
    shape = LogShape(ring=64, entry_bytes=700, chunks=8, chunk_bytes=1024)
    calls = [("fill", (1,)), *large]
    said = answers(Shelf, [*calls, ("size", ()), ("pop", ())], shape=shape).answers
    assert isinstance(said[len(calls)], StateTooLarge)
    assert said[-2] < shape.limit
    assert set(said[-1]) == {"y"}


def test_a_method_that_leaves_what_can_not_be_copied_is_refused() -> None:
    _, one, *refused, two = answers(Shelf, [("put", (1,)), ("lock", ()), ("lock", ()), ("put", (2,))]).answers
    assert (one, two) == (1, 2)
    for error in refused:
        assert "Shelf.lock was not executed, because Shelf.things[1] cannot be copied to other replicas" in str(error)


@pytest.mark.slow
def test_a_log_whose_state_can_not_be_copied_refuses_everything() -> None:
    """As soon as the ring is full; until then it goes on: the method did so only after it had been tried."""
    calls = [*[("lock", ("a",))] * 4, ("lock", ()), *[("lock", ("more",))] * 20]
    last = answers(Shelf, calls, event_limit=2_000).answers[len(calls)]  # the first answer opens the session
    assert isinstance(last, RequestRefused)
    assert "cannot be copied to other replicas: cannot pickle '_thread._local' object" in last.why
