"""The checks catch every known mistake under schedules that nobody wrote for it, and do not cry over what is harmless.

Seeds are fixed here: a mistake shows in some schedules, not in all.
"""

from __future__ import annotations

from itertools import count

import pytest

from rayrdma.laboratory.faults.plan import Crash
from rayrdma.laboratory.mutants import MUTANTS
from rayrdma.laboratory.mutants.mutant import Mutant
from rayrdma.laboratory.simulator.explore.draw import Shape
from rayrdma.laboratory.simulator.explore.hunt import hunt
from rayrdma.laboratory.studies.mutation_score.score import AllBut
from rayrdma.model.errors import NotGivingWay
from rayrdma.protocols import AlignedPaxos
from tests.fuzz import run
from tests.mutation import known, reject_missing_names
from tests.schedules import schedules

FROM = {
    "paxos: an acceptance does not raise the minimum": 283,
    "protected-memory-paxos: phase 2 begins at the first ready memory": 63,
    "protected-memory-paxos: a value is adopted after phase 2 began": 605,
    "protected-memory-paxos: an abandoned attempt acts late, and step d heeds only what it read": 59,
    "protected-memory-paxos: the first attempt takes all steps": 337,
    "protected-memory-paxos: acks of two attempts are counted together": 1_493,
    "protected-memory-paxos: a nak of step h leaves the attempt to the other memories": 295,
    "pbft: proposes the oldest lock that is reported": 3_090,
    "pbft: does not look what the leader's choice follows from": 551,
    "pbft: believes any lock": 201,
    "pbft: counts view changes, not those who signed them": 721,
    "fab: needs no reports to believe the leader's choice": 16,
    "cheap-quorum: reads the leader's register before it revokes": 1_033,
    "cheap-quorum: prefers the leader's register to its own copy": 637,
    "cheap-quorum: believes any copy": 5_175,
    "cheap-quorum: follows the leader's register when that changes": 357,
    "robust-backup-paxos: attests at once, by the look that found what it copies": 434,
    "robust-backup-paxos: goes with the origin when that shows something else, as long as it has not delivered": 1_264,
    "robust-backup-paxos: does not look whether the history leads there": 81,
    "robust-backup-paxos: delivers by what it has seen, and nobody else ever sees that": 173,
    "robust-backup-paxos: lets another message without the origin's signature count against the origin": 21,
    "robust-backup-paxos: checks no signature": 26,
    "robust-backup-paxos: counts attestations, not those who signed them": 37,
    "preferential-paxos: accepts two inputs": 97,
    "fast-and-robust: lets the sender receive a message twice": 3_290,
    "fast-and-robust: leaves to the sender what that adopted": 970,
    "fast-and-robust: believes any evidence": 550,
    "fast-and-robust: waits for one input less than n - f": 51,
    "fast-and-robust: looks at no evidence": 51,
    "replicated-log: a read counts answers to what was sent before it came": 2_664,
    "replicated-log: the client names its session": 502,
    "replicated-log: a follower that reads counts entries of several leaders together": 464,
    "replicated-log: any successful read counts as proof of leadership": 443,
    "replicated-log: who begins to wait is told what an old leader knows": 176,
    "replicated-log: chunks of a snapshot do not say which one they belong to": 133,
    "replicated-log: the beginning of an upgrade that was refused stays": 120,
    "replicated-log: an older number after a newer one: the tail is cut, as Raft would": 109,
    "replicated-log: a follower reads the slot first, then the commit index that covers it": 44,
    "replicated-log: the longest log wins, not the highest number a slot": 44,
    "replicated-log: a command that comes before its predecessor is executed": 29,
    "replicated-log: a read is answered before the adopted tail is applied": 29,
    "replicated-log: an ack counts as proof of leadership on a memory that is not joined yet": 29,
    "replicated-log: copies after a gap beyond the ring carry the commit index at once": 18,
    "replicated-log: a follower's read is never put to the leader": 17,
    "replicated-log: after an unknown end a memory is used again while the old write may still arrive": 17,
    "moving-log: a follower's read asks the old set only": 233,
    "moving-log: a late leader puts an older set into the directory": 117,
    "moving-log: the leader that moved the log goes on answering reads on the old set for a while": 81,
    "moving-log: a leader that learns of a new set from others goes on with its term on the old one": 39,
    "aligned-paxos: a higher minimum proposal is not heeded": 112,
    "mm-robust-paxos: needs one attestation less than n - f": 105,
    "mm-robust-paxos: does not replay the history of a message": 81,
    "mm-robust-paxos: takes an unsigned copy for a conflict": 38,
    "mm-robust-paxos: promises the ballot of a turn that has not begun": 13,
    "mm-paxos: answers are counted, not memories": 124,
    "mm-paxos: a promise reports one's own block alone": 156,
}
"""Those that show late, and a seed that shows each: whatever changes, the hunt goes on from there."""
BY_HAND = {
    "replicated-log: who is behind looks for a snapshot only where the slot is gone",  # one schedule in 10**8
    "replicated-log: the leader's read does not wait for the open slot, though followers may know it",
}
"""Too few random schedules expose these mutants.

Their schedules are written out in `test_catch_up.py` and `test_open_slot.py`, in `tests/framework/core/consensus/`.
"""


def shape(mutant: Mutant) -> Shape | None:
    return Shape(*mutant.parties) if mutant.parties is not None else None


def test_names_are_those_of_mutants() -> None:
    assert set(FROM) | BY_HAND <= set(map(str, MUTANTS))


@pytest.mark.sampled
@pytest.mark.parametrize(
    "mutant", [mutant for mutant in MUTANTS if not mutant.harmless and str(mutant) not in BY_HAND], ids=str
)
def test_a_mistake_is_caught_and_can_be_run_again(mutant: Mutant) -> None:
    try:
        tally = hunt(mutant.build(), count(FROM.get(str(mutant), 0)), "swarm", shape=shape(mutant), only=mutant.shows)
    except NotGivingWay:  # no check need tell of that
        return
    print(f"caught in schedule {tally.schedules}")
    for finding in tally.findings.values():
        reject_missing_names(finding.wrong)
        again = finding.case.follow(finding.choices)
        assert again.wrong == finding.wrong
        assert len(again.numbers) == finding.events


@pytest.mark.sampled
@pytest.mark.parametrize("mutant", [mutant for mutant in MUTANTS if mutant.harmless], ids=str)
def test_what_is_harmless_is_let_be(mutant: Mutant) -> None:
    """It breaks what its table says, at most."""
    tally = hunt(mutant.build(), schedules(20), "swarm", shape=shape(mutant), only=AllBut(mutant.shows))
    assert not tally.findings


def test_who_asks_for_a_majority_of_each_kind_blocks_where_aligned_paxos_decides() -> None:
    both_kinds = known("aligned-paxos: a majority of each kind is asked for").build()
    memories_gone = [Crash(memory=0), Crash(memory=1)]
    for seed in schedules(25):
        assert run(AlignedPaxos, 3, 2, seed, memories_gone).decided()
        outcome = run(both_kinds, 3, 2, seed, memories_gone)
        assert not outcome.violations(), outcome
        assert not outcome.observation.decisions, outcome
