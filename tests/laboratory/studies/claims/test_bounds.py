"""What the table measures: that every bound holds, and that a bound which does not hold is noticed."""

from __future__ import annotations

from dataclasses import replace

import pytest

from rayrdma.laboratory.results.result import BLOCKED, DECIDED, VIOLATED
from rayrdma.laboratory.studies.claims.bounds import AT, BOUNDS, PAST, Bound, ForcedPaxos, measure
from rayrdma.laboratory.studies.claims.delays import measure_delays

MANY = range(40)
"""Seeds: two decide differently in few schedules."""


@pytest.mark.sampled
@pytest.mark.parametrize("bound", BOUNDS, ids=lambda bound: f"{bound.protocol.name}-{bound.side}-{bound.processes}")
def test_every_bound_is_as_expected(bound: Bound) -> None:
    seeds = MANY if bound.expected == VIOLATED else MANY[:12]
    measured = measure(bound, seeds)
    assert measured.verdicts.keys() <= {DECIDED, bound.expected}, measured
    assert measured.holds, measured
    assert sum(measured.verdicts.values()) == len(seeds)
    if bound.side == AT:
        assert measured.all_crashed >= len(seeds) / 2, "at the bound crashes do strike"


def test_each_system_is_measured_on_both_sides() -> None:
    for name in ("disk-paxos", "paxos", "protected-memory-paxos"):
        assert {bound.side for bound in BOUNDS if bound.protocol.name == name} == {AT, PAST}


def test_why_it_blocks_is_said_by_the_run() -> None:
    why = {
        (m.protocol, m.processes, m.memories): m.why
        for m in (measure(b, range(1)) for b in BOUNDS if b.expected == BLOCKED)
    }
    assert "needs 2 of 3 memories, 1 alive" in why["protected-memory-paxos", 3, 3]
    assert "needs 3 of 5 memories, 2 alive" in why["disk-paxos", 3, 5]
    assert "needs 3 of 4 processes, 2 alive" in why["paxos", 4, 0]
    assert "needs 3 of 5 agents, 2 alive" in why["aligned-paxos", 3, 2]


def test_a_blocked_bound_has_its_shortfall_in_brief() -> None:
    measured = [measure(bound, range(1)) for bound in BOUNDS if bound.expected == BLOCKED]
    assert all(each.shortfall in each.why and ";" not in each.shortfall for each in measured)
    assert "needs 3 of 5 agents, 2 alive" in {each.shortfall for each in measured}


def test_a_partition_is_told_by_its_quorums() -> None:
    [bound] = [bound for bound in BOUNDS if bound.protocol is ForcedPaxos and bound.processes == 4]
    measured = measure(bound, MANY)
    assert measured.disagreements > 0
    assert (
        measured.why
        == "p0 decided 'v0', accepted by {p0, p1}; p1 asked {p2, p3}, who had not accepted it, and decided 'v1'"
    )


@pytest.mark.sampled
@pytest.mark.parametrize("bound", [bound for bound in BOUNDS if bound.expected != VIOLATED], ids=str)
def test_a_claim_that_is_not_so_does_not_hold(bound: Bound) -> None:
    wrong = DECIDED if bound.expected == BLOCKED else BLOCKED
    assert not measure(replace(bound, expected=wrong), range(3)).holds
    if bound.side == AT and not bound.byzantine:
        assert not measure(replace(bound, protocol=ForcedPaxos, expected=VIOLATED), range(3)).holds


def test_delays_are_as_claimed_and_counted() -> None:
    measured = {measured.protocol: measured for measured in measure_delays()}
    assert all(row.holds for row in measured.values())
    assert measured["protected-memory-paxos"].operations == {"write": 3}
    assert measured["disk-paxos"].operations == {"write": 3, "read": 3}
