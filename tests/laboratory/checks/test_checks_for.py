"""Which checks a run is held against."""

from __future__ import annotations

import dataclasses

from rayrdma.laboratory.checks.model import MODEL
from rayrdma.laboratory.checks.observation import Observation, Violation
from rayrdma.laboratory.checks.outcome import OUTCOME
from rayrdma.laboratory.checks.protected_memory_paxos import PROTECTED_MEMORY_PAXOS
from rayrdma.laboratory.checks.registry import check, checks_for, run_checks
from rayrdma.protocols import ProtectedMemoryPaxos

from .story import Plain, Story


def test_what_derives_from_a_protocol_is_held_against_its_checks() -> None:
    class Derived(ProtectedMemoryPaxos):
        pass

    class Mutated(Plain):
        pass

    ProtectedMemoryPaxos.register(Mutated)
    assert checks_for(Derived) == checks_for(Mutated) == checks_for(ProtectedMemoryPaxos)


def no_zeroes(observation: Observation) -> Violation | None:
    return Violation("no zeroes", "there is one") if any("0" in str(d.value) for d in observation.decisions) else None


class WithItsOwn(Plain):
    checks = (no_zeroes,)


def test_a_protocol_may_bring_checks_of_its_own() -> None:
    assert checks_for(WithItsOwn) == (*OUTCOME, *MODEL, no_zeroes)
    story = Story(WithItsOwn)
    story.decide(0, "v0")
    assert check(story.observation()) == [Violation("no zeroes", "there is one")]
    assert run_checks(story.observation())[-1].check is no_zeroes


def test_a_derived_protocol_keeps_what_it_inherits_unless_it_says_what_is_left() -> None:
    class Stricter(ProtectedMemoryPaxos):
        checks = (no_zeroes,)

    class Looser(Stricter):
        checks = (no_zeroes, PROTECTED_MEMORY_PAXOS[0])

    class Loosest(Stricter):
        checks = ()

    assert checks_for(Stricter) == (*checks_for(ProtectedMemoryPaxos), no_zeroes)
    assert checks_for(Looser) == (*OUTCOME, *MODEL, no_zeroes, PROTECTED_MEMORY_PAXOS[0])
    assert checks_for(Loosest) == (*OUTCOME, *MODEL)


def test_each_check_names_its_first_violation() -> None:
    story = Story(Plain)
    story.decide(0, "v0")
    story.decide(0, "w")
    assert [violation.check for violation in check(story.observation())] == ["agreement", "validity", "integrity"]


def test_without_a_trace_the_outcome_and_the_declared_checks_run() -> None:
    story = Story(WithItsOwn)
    story.write(2, 0, "nobody may")
    story.decide(0, "v0")
    traced = story.observation()
    untraced = dataclasses.replace(traced, trace=None)
    assert len(check(traced)) > 1
    assert check(untraced) == [Violation("no zeroes", "there is one")]
    assert [each.check for each in run_checks(untraced) if not each.not_run] == [*OUTCOME, no_zeroes]


def test_a_blocked_run_violates_nothing() -> None:
    assert check(Story(Plain).observation(undecided={0: "needs 2 of 3 memories, 1 alive"})) == []
