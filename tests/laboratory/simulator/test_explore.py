"""The hunt: what it finds it tells by a small run, and it finds nothing in what is right."""

from __future__ import annotations

import random
from pathlib import Path
from statistics import median
from typing import Any

import pytest

from rayrdma.laboratory.checks.goals import goals_of
from rayrdma.laboratory.faults.plan import Byzantine, ClockSkew, Crash, LostCompletion, Pause
from rayrdma.laboratory.faults.tolerance import tolerance_on
from rayrdma.laboratory.inputs.reference import LOGS, resolve
from rayrdma.laboratory.simulator import watchdog
from rayrdma.laboratory.simulator.explore import draw as drawing
from rayrdma.laboratory.simulator.explore import hunt as hunting
from rayrdma.laboratory.simulator.explore import search
from rayrdma.laboratory.simulator.explore.draw import (
    EXPLORED_FAULT_KINDS,
    STRATEGIES,
    Shape,
    _crash_trigger,
    draw,
    shapes_of,
)
from rayrdma.laboratory.simulator.explore.hunt import Finding, Tally, hunt
from rayrdma.laboratory.simulator.explore.search import Budget, Search
from rayrdma.laboratory.simulator.explore.shrink import shrink, size
from rayrdma.laboratory.studies.exploration.exploration import explore
from rayrdma.model.errors import NotGivingWay, ProtocolError, UsageError
from rayrdma.model.protocol import Failures, Protocol
from rayrdma.protocols import PROTOCOLS, DiskPaxos, Paxos, ProtectedMemoryPaxos
from tests.mutation import known, mistakes_in
from tests.protocols.published import MISTAKES, Durable, Log
from tests.protocols.raft import Raft, RaftFigure8
from tests.schedules import schedules

MUTANTS = mistakes_in(Paxos, DiskPaxos, ProtectedMemoryPaxos)
OneMemory = resolve(f"{Path(__file__).parents[3]}/examples/own_protocol.py:CompareAndSwap")
"""It trusts memory 0, and says so."""
ENOUGH = 20_000
"""Schedules; most mutants take a few dozen."""
FEW_PROCESSES, FEW_EVENTS = 3, 15
FIGURE_8 = 76_453
"""A seed that shows it."""


def found(protocol: type[Protocol], first: int = 0) -> Finding:
    """The first finding that can be told by choices."""
    tally = hunt(protocol, range(first, first + ENOUGH), "swarm", enough=1)
    (finding,) = tally.findings.values()
    assert finding is not None
    return finding


@pytest.mark.slow
def test_what_is_found_shrinks_to_a_few_events() -> None:
    """Of Protected Memory Paxos, whose mistakes are the rare ones."""
    events = []
    for mutant in mistakes_in(ProtectedMemoryPaxos)[::8]:
        protocol = mutant.build()
        finding = found(protocol)
        smallest = Search(protocol).smallest(finding, seconds=30)
        assert {wrong.check for wrong in smallest.wrong} & {wrong.check for wrong in finding.wrong}
        assert smallest.case.follow(smallest.choices).wrong == smallest.wrong
        assert smallest.case.scenario.n <= FEW_PROCESSES
        events.append(smallest.events)
    assert median(events) <= FEW_EVENTS, sorted(events)


@pytest.mark.slow
def test_leaders_in_a_row_that_are_each_cut_off_show_figure_8_of_raft() -> None:
    """Four of them. What they do is all that is left of the run: 34 events; the right protocol stands it."""
    smallest = shrink(found(RaftFigure8, FIGURE_8))
    assert [violation.check for violation in smallest.wrong] == ["agreement"]
    assert (smallest.events <= 40, smallest.case.scenario.faults) == (True, ())
    assert not hunt(Raft, range(FIGURE_8, FIGURE_8 + 50), "swarm").findings


@pytest.mark.sampled
@pytest.mark.parametrize("mistake", MISTAKES, ids=lambda mistake: mistake.name)
def test_published_mistakes_are_found_that_take_several_leaders_in_a_row(mistake: type[Log]) -> None:
    smallest = shrink(found(mistake, mistake.shown_by))
    assert smallest.events <= 40


@pytest.mark.sampled
@pytest.mark.parametrize("right", [Log, Durable], ids=lambda right: right.name)
def test_nothing_is_wrong_where_they_are_not_made(right: type[Protocol]) -> None:
    assert not hunt(right, schedules(100), "swarm").findings


def test_shrinking_ends_in_time_with_what_there_is() -> None:
    finding = found(RaftFigure8, FIGURE_8)
    assert shrink(finding, until=0) == finding


def test_shrinking_drops_what_does_not_matter() -> None:
    """This mistake needs no fault. Shrinking may get stuck before that: one finding may keep some."""
    mutant = known("protected-memory-paxos: a minority of acks decides")
    findings = [found for found in hunt(mutant.build(), range(ENOUGH), "random", enough=6).findings.values() if found]
    smaller = [shrink(finding) for finding in findings]
    assert len(smaller) == 6
    assert all(size(after) < size(before) for before, after in zip(findings, smaller, strict=True))
    assert sum(after.case.scenario.faults == () for after in smaller) >= 5
    assert shrink(smaller[-1]) == smaller[-1]


@pytest.mark.sampled
@pytest.mark.parametrize("protocol", [*PROTOCOLS.values(), *LOGS.values()], ids=lambda protocol: protocol.name)
def test_what_should_happen_sometimes_happens(protocol: type[Protocol]) -> None:
    """Else a suite of these schedules has not tried what it is there for."""
    wanted, tally = set(goals_of(protocol)), Tally()
    few = 10 if protocol.byzantine else 50
    for start in range(0, ENOUGH, few):
        tally += hunt(protocol, range(start, start + few), "swarm")
        if wanted <= set(tally.goals):
            assert tally.ended == tally.schedules or not protocol.clients, "every request is answered"
            return
    raise AssertionError(f"never: {', '.join(sorted(wanted - set(tally.goals)))}")


@pytest.mark.slow
def test_a_finding_is_kept_where_other_runs_have_no_end(monkeypatch: pytest.MonkeyPatch) -> None:
    """Of one disk, a minority is none: a wait for it is over at once, again and again."""
    monkeypatch.setattr(watchdog, "STEP_TIMEOUT_S", 0.1)
    protocol = next(mutant for mutant in MUTANTS if mutant.name == "a minority of disks will do").build()
    shape = Shape(3, 1)

    def has_no_end(seed: int) -> bool:
        try:
            hunt(protocol, [seed], "swarm", shape=shape)
        except NotGivingWay as error:
            assert "has not yielded" in str(error)  # noqa: PT017 - most seeds do have an end
            return True
        return False

    seed = next(seed for seed in range(2_000) if has_no_end(seed))
    with pytest.raises(NotGivingWay):
        hunt(protocol, range(seed, seed + 2), "swarm", shape=shape, enough=9)
    monkeypatch.setattr(search, "hunt", lambda *arguments, **more: hunt(protocol, [seed], "swarm", shape=shape))
    finding = found(protocol)
    assert Search(protocol).smallest(finding, seconds=9) == shrink(finding)


def test_a_finding_that_needs_its_delays_keeps_them(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hunting, "reproduce_from_choices", lambda drawn, course: None)
    monkeypatch.setattr(drawing, "SEEDS_PER_PREFERRED_ORDERING", 1)  # that ordering has a schedule of delays
    protocol = next(mutant for mutant in MUTANTS if mutant.name == "a minority of acks decides").build()
    told = explore(protocol, "5000", jobs=1)
    assert told.violations == 1
    assert told.smallest is not None
    assert told.smallest.verdict == "violated"


# What a seed stands for


@pytest.mark.sampled
@pytest.mark.parametrize("protocol", PROTOCOLS.values(), ids=lambda protocol: protocol.name)
def test_kinds_of_faults_are_on_in_some_runs_and_off_in_others(protocol: type[Protocol]) -> None:
    draws = [draw(protocol, seed, "swarm") for seed in range(200)]
    planned: dict[str, Any] = {
        "crash": lambda fault: isinstance(fault, Crash) and fault.process is not None,
        "memory-crash": lambda fault: isinstance(fault, Crash) and fault.memory is not None,
        "pause": lambda fault: isinstance(fault, Pause),
        "byzantine": lambda fault: isinstance(fault, Byzantine),
        "lost-completion": lambda fault: isinstance(fault, LostCompletion),
        "clock-skew": lambda fault: isinstance(fault, ClockSkew),
    }
    assert {*planned, "partition", "restart"} == set(EXPLORED_FAULT_KINDS)
    never = {"restart"} if protocol.byzantine else {"restart", "byzantine"}  # none of these recovers
    if protocol.needs_graph or not protocol.needs_memories:
        never |= {"memory-crash", "lost-completion"}
    for kind in EXPLORED_FAULT_KINDS:
        some = sum(kind in one.kinds for one in draws)
        assert (some == 0) == (kind in never), kind
        assert some < len(draws), kind
        if kind in planned:
            happens = [any(map(planned[kind], one.case.scenario.faults)) for one in draws]
            assert any(happens) == (some > 0), kind
            assert all(kind in one.kinds for one, does in zip(draws, happens, strict=True) if does), kind
    cases = [one.case.scenario for one in draws]
    assert {(case.n, case.memories) for case in cases} == {(shape.n, shape.memories) for shape in shapes_of(protocol)}


@pytest.mark.parametrize("memories", [0, 1, 5])
def test_one_process_alone_can_be_explored_too(memories: int) -> None:
    protocol = ProtectedMemoryPaxos if memories else Paxos
    for strategy in STRATEGIES:
        for seed in range(50):
            course = draw(protocol, seed, strategy, shape=Shape(1, memories)).run()
            assert course.wrong == (), seed


@pytest.mark.sampled
@pytest.mark.parametrize("protocol", [*PROTOCOLS.values(), OneMemory], ids=lambda protocol: protocol.name)
def test_no_more_fails_than_is_tolerated(protocol: type[Protocol]) -> None:
    """A memory of which somebody lost a completion counts as one that failed."""
    for seed in range(300):
        scenario = draw(protocol, seed, "swarm").case.scenario
        failing = [fault for fault in scenario.faults if isinstance(fault, Crash | Byzantine | LostCompletion)]
        memories = {memory for fault in failing if (memory := getattr(fault, "memory", None)) is not None}
        processes = [fault for fault in failing if getattr(fault, "memory", None) is None]
        most = tolerance_on(protocol, scenario.n, scenario.memories, scenario.graph)
        assert len(processes) <= most.processes, seed
        assert len(memories) <= most.memories, seed


def test_a_crash_before_the_first_step_is_common() -> None:
    triggers = [_crash_trigger(random.Random(seed), resolve("mm-paxos-linear"), 10) for seed in range(1000)]
    assert 50 < triggers.count(0.0) < 150


def test_a_protocol_is_held_to_what_it_says_that_it_tolerates() -> None:
    assert hunt(OneMemory, range(500), "swarm").findings == {}
    silent = type("Silent", (OneMemory,), {"tolerates": Protocol.tolerates})
    assert silent.tolerates(3, 3) == Failures(processes=1, memories=1)
    wrong = found(silent).wrong[0]
    assert wrong.check == "termination"
    assert wrong.what.endswith("although compare-and-swap claims to tolerate these failures")


def test_what_is_tolerated_is_said_in_failures() -> None:
    with pytest.raises(ProtocolError, match=r"compare-and-swap\.tolerates\(\) returned 2; return rayrdma.Failures\("):
        draw(type("Terse", (OneMemory,), {"tolerates": lambda n, m: 2}), 0, "swarm")


def test_what_is_not_asked_for_does_not_occur() -> None:
    for seed in range(50):
        one = draw(ProtectedMemoryPaxos, seed, "swarm", [])
        assert (one.kinds, one.case.scenario.faults) == ((), ()), seed


# Budgets


def test_a_budget_is_seconds_or_schedules() -> None:
    assert Budget.parse("60s") == Budget(seconds=60)
    assert Budget.parse("0.5s") == Budget(seconds=0.5)
    assert Budget.parse("250") == Budget(schedules=250)
    for text in ("", "s", "0", "0s", "-1", "-1s", "nans", "1m", "1.5"):
        with pytest.raises(UsageError, match="is not a valid budget; give seconds"):
            Budget.parse(text)


@pytest.mark.slow
@pytest.mark.parametrize("jobs", [1, 2])
def test_a_budget_of_schedules_is_spent_to_the_last(jobs: int) -> None:
    told: list[int] = []
    tally = Search(ProtectedMemoryPaxos, jobs=jobs).run(
        Budget(schedules=301), lambda tally, seconds: told.append(tally.schedules)
    )
    assert tally.schedules == told[-1] == 301
    assert told == sorted(told)
    alone = hunt(ProtectedMemoryPaxos, range(301), "swarm")
    assert (tally.events, tally.ended) == (alone.events, alone.ended), "whoever ran them"
