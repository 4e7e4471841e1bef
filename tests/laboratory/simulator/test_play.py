"""Schedules that people write: what the explorer finds is told as one, and each line has to be possible."""

from __future__ import annotations

import time

import pytest

from rayrdma.laboratory.faults.plan import Crash
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.laboratory.mutants import MUTANTS
from rayrdma.laboratory.mutants.mutant import Mutant
from rayrdma.laboratory.simulator.explore.case import Case
from rayrdma.laboratory.simulator.explore.hunt import Finding, hunt
from rayrdma.laboratory.simulator.explore.play import read_play, write_play
from rayrdma.laboratory.simulator.explore.shrink import shrink
from rayrdma.model.errors import UsageError
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Record, Value
from rayrdma.model.trace import TookEffect
from tests.protocols.raft import Raft, RaftFigure8

ENOUGH, SECONDS = 5_000, 0.5
FIRST = {
    mutant.protocol.name: mutant for mutant in reversed(MUTANTS) if not (mutant.harmless or mutant.protocol.clients)
}
"""One of each protocol."""
TWO = """
protocol protected-memory-paxos
inputs ["a", "b"]
memories 1
leaders [0, 0]

p0 -> m0: write slots   # both are there
m0 -> p0: write slots
"""


@pytest.mark.slow
@pytest.mark.parametrize("mutant", FIRST.values(), ids=str)
def test_what_is_found_is_told_line_by_line(mutant: Mutant) -> None:
    protocol = mutant.build()
    (finding,) = hunt(protocol, range(ENOUGH), "swarm", ["byzantine"], only=mutant.shows).findings.values()
    assert finding is not None
    smaller = shrink(finding, time.monotonic() + SECONDS)
    play = write_play(smaller)
    assert play is not None
    course = read_play(play, protocol).run()
    assert {wrong.check for wrong in course.wrong} & {wrong.check for wrong in smaller.wrong}
    assert len(course.numbers) == smaller.events


def test_a_play_ends_with_its_last_line_or_goes_on_as_it_is_common() -> None:
    course = read_play(TWO).run()
    assert course.observation is not None
    assert (len(course.numbers), [decided.process for decided in course.observation.decisions]) == (2, [0])
    course = read_play(TWO + "p0 crashes\nomega names p1 to p1\nand so on").run()
    assert course.observation is not None
    assert [(decided.process, decided.value) for decided in course.observation.decisions] == [(0, "a"), (1, "a")]


def test_omega_becomes_accurate_as_soon_as_all_else_is_over() -> None:
    headers, _, _ = TWO.partition("p0 -> m0")
    course = read_play(f"{headers}p0 crashes\nand so on").run()
    assert course.observation is not None
    assert [(decided.process, decided.time) for decided in course.observation.decisions] == [(1, 13)]


FIGURE_8 = """
protocol published.py:Figure8
memories 0

p0 leads, reaches p1, cut off at step 2
p1 leads, reaches p2, cut off at step 2
p0 leads, reaches p2, cut off at step 3
p1 leads, reaches p2
"""


def test_a_line_may_tell_a_whole_reign() -> None:
    """Four lines are figure 8 of the Raft paper; and what they come to can be told event by event, too."""
    play = read_play(FIGURE_8, RaftFigure8)
    course = play.run()
    assert [violation.check for violation in course.wrong] == ["agreement"]
    assert not read_play(FIGURE_8, Raft).run().wrong
    told = write_play(Finding.of(play.case, course))
    assert told is not None
    assert read_play(told, RaftFigure8).run().wrong == course.wrong


def test_what_a_leader_sends_before_the_first_line_is_a_step_of_its() -> None:
    headers, _, _ = TWO.partition("p0 -> m0")
    course = read_play(f"{headers}p0 leads, cut off at step 1").run()
    assert course.observation is not None
    assert not any(isinstance(event, TookEffect) for event in course.observation.trace or ())


def test_who_never_began_is_told_as_one_who_crashed() -> None:
    case = Case(Scenario(WaitsForP0, ("a", "b", "c"), 0, (Crash(process=0, at=0),)))
    finding = Finding.of(case, case.run())
    play = write_play(finding)
    assert play is not None
    assert "\np0 crashes\n" in play
    assert read_play(play, WaitsForP0).run().wrong == finding.wrong


class Said(Record, frozen=True):
    value: str


class WaitsForP0(Protocol):
    """And says that it tolerates its crash."""

    name = "waits-for-p0"
    messages = (Said,)
    needs_memories = False

    async def propose(self, value: Value) -> None:
        if self.process.id == 0:
            await self.process.sleep(1)
            self.process.broadcast(Said(value))
        _, said = await self.process.receive(Said)
        self.process.decide(said.value)


@pytest.mark.parametrize(
    ("changed", "instead", "why"),
    [
        (
            "m0 -> p0: write slots",
            "m0 -> p1: write slots",
            r"line 8: 'm0 -> p1: write slots' cannot happen here; possible",
        ),
        ("m0 -> p0: write slots", "p1 wakes", "'p1 wakes' cannot happen here; possible events: m0 -> p0: write slots"),
        ("m0 -> p0: write slots", "p1 sleeps", "line 8: 'p1 sleeps' is not a valid play line; for example: p0 -> m1"),
        (
            "m0 -> p0: write slots",
            "p1 crashes\np1 restarts",
            "line 9: p1 has crashed permanently",
        ),
        (
            "protocol protected-memory-paxos",
            "",
            "a play must begin with its protocol, for example: protocol my_raft.py:Raft",
        ),
        ("protected-memory-paxos", "protected", "there is no protocol 'protected'; choose one of"),
        ('["a", "b"]', "a, b", r'line 3: inputs a, b is invalid; for example: inputs \["a", "b"\]'),
        ("memories 1", "memories one", "line 4: memories one is invalid; for example: memories 3"),
        ("memories 1", "memories 0", "needs memories; use at least one"),
        ("memories 1", "memories 1000000000", "1,000,000,000 processes or memories are too many"),
        ("[0, 0]", "[0, 2]", r"leaders \[0, 2\] is invalid; for 2 processes give 2 numbers below 2"),
        ("m0 -> p0: write slots", "omega names p2 to p0", "line 8: there is no process p2, only p0 to p1"),
        ("p0 -> m0: write slots", "and so on", "line 7: nothing can follow 'and so on'"),
        ("memories 1", "crash p0@3", "crash p0@3 is invalid in a play, which has no clock; write a header"),
        ("memories 1", "byzantine p0:lies", "there is no behaviour 'lies'"),
        (
            "m0 -> p0: write slots",
            "p0 leads reaches p1",
            "line 8: invalid 'leads' line; for example: p0 leads, reaches p1 m0",
        ),
        ("m0 -> p0: write slots", "p0 leads, cut off at step 9", "line 8: .*: the leader takes only 1 steps here"),
        ("m0 -> p0: write slots", "p0 crashes\np0 leads", "line 9: p0 cannot lead because it has crashed"),
        ("m0 -> p0: write slots", "p0 leads, reaches p7", "line 8: there is no p7, only m0, p0, p1"),
    ],
)
def test_what_can_not_be_is_told_with_what_can(changed: str, instead: str, why: str) -> None:
    with pytest.raises(UsageError, match=why):
        read_play(TWO.replace(changed, instead)).run()
