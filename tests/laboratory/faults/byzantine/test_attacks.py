"""The attacks: none is vacuous, none outlives its instance, and one attacker more than is tolerated has its way.

What protocols withstand at their bounds `tests.laboratory.test_soak` holds.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import cache
from typing import Any

import pytest

from rayrdma.laboratory.faults.behaviour import Behaviour
from rayrdma.laboratory.faults.byzantine import attacks_on
from rayrdma.laboratory.faults.byzantine.generic import CONFLICTING_VALUE, Silent
from rayrdma.laboratory.faults.byzantine.tampering import backup_of
from rayrdma.laboratory.faults.byzantine.voting import TwoProposals
from rayrdma.laboratory.faults.plan import Byzantine
from rayrdma.laboratory.simulator.kernel import World
from rayrdma.laboratory.studies.claims.bounds import ForcedPBFT, PBFTPastItsBound
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import ENCODE
from rayrdma.model.trace import Decided, Delivered, Noted, Refused, Responded
from rayrdma.protocols import FaB
from rayrdma.protocols.paxos import Prepare
from rayrdma.protocols.preferential_paxos import SetUp
from rayrdma.protocols.transmission import Transmission
from tests.fuzz import Run
from tests.schedules import schedules

from .attacks import attack, lawless
from .sieges import SIEGES, Siege

ALONE = [siege for siege in SIEGES if siege.f == 1]
PAIRS = [(siege, behaviour) for siege in ALONE for behaviour in attacks_on(siege.protocol)]


@pytest.mark.sampled
@pytest.mark.parametrize("siege", ALONE, ids=str)
def test_what_was_said_in_one_instance_is_worth_nothing_in_the_next(siege: Siege) -> None:
    for seed in schedules(10):
        world = World()
        for instance in range(3):
            outcome = siege.run(seed, instance, world)
            assert siege.verdict(seed, outcome) == "decided", outcome


NEVER_SAID, TWO_THINGS = "never said as a message of that number", "says two things as its message"
NO_CERTIFICATE, WRONG = "shows a certificate that is none", "sends what no correct process would have sent"
REFUSED = {
    "equivocates-over-time": TWO_THINGS,
    "equivocates-over-memories": TWO_THINGS,
    "shows-garbage": NEVER_SAID,
    "skips-number": NEVER_SAID,
    "forges-copy": NEVER_SAID,
    "late-second-value": TWO_THINGS,
    "forges-certificate": NO_CERTIFICATE,
    "attests-blindly": TWO_THINGS,
    "floods-books": NEVER_SAID,
    "swells-certificate": NO_CERTIFICATE,
    "claims-receipt": WRONG,
    "rewrites-history": WRONG,
    "contradicts-history": WRONG,
    "two-inputs": WRONG,
    "two-set-ups": TWO_THINGS,
    "counts-itself-again": WRONG,
}
"""Why the correct processes refuse what an attack does."""


def heard(outcome: Run) -> Iterator[Transmission[Any, Any]]:
    """What correct processes delivered from Byzantine ones."""
    for event in seen(outcome):
        if isinstance(event, Noted) and event.what == "deliver":
            origin, sent = event.value
            if origin in outcome.observation.byzantine:
                yield sent.content


def inputs(outcome: Run) -> Iterator[Any]:
    """The evidence that Byzantine processes brought."""
    return (said.body.preference for said in heard(outcome) if isinstance(said.body, SetUp))


def copied(outcome: Run) -> bool:
    """Whether somebody correct certified with a Byzantine process's help, and heard nothing of it."""
    attesters = {
        signed.signer
        for protocol in outcome.kernel._protocols
        if protocol.process.id not in outcome.observation.byzantine
        for page in backup_of(protocol).transmitter.links.pages
        for slot in page
        for signed in (slot.certificate.attestations if slot.certificate else ())
    }
    return bool(attesters & set(outcome.observation.byzantine)) and not list(heard(outcome))


def knew_better(outcome: Run) -> bool:
    """Whether a correct process brought evidence to the backup."""
    return any(
        isinstance(event, Noted) and event.what == "abort" and event.value[1].leaders is not None
        for event in outcome.observation.trace or ()
    )


SHOWS: dict[str, Callable[[Run], bool]] = {
    "insists-on-leading": lambda outcome: any(isinstance(said.body, Prepare) for said in heard(outcome)),
    "brings-much": lambda outcome: any(len(ENCODE(said)) >= 200 for said in heard(outcome)),
    "claims-top": lambda outcome: any(brought.evidence.proof is not None for brought in inputs(outcome)),
    "downgrades": lambda outcome: (
        knew_better(outcome) and any(brought.evidence.leaders is None for brought in inputs(outcome))
    ),
    "withholds-set-up": copied,
    "signs-many": lambda outcome: any(
        brought.value.startswith(CONFLICTING_VALUE) and brought.evidence.leaders is not None
        for brought in inputs(outcome)
    ),
}
"""What is to be seen of an attack for which nobody can be blamed."""


SEEN = Responded | Delivered | Refused | Noted | Decided


def seen(outcome: Run) -> list[Any]:
    """What correct processes read, received, refused and came to."""
    byzantine = outcome.observation.byzantine
    events = (event for event in outcome.observation.trace or () if isinstance(event, SEEN))
    return [event for event in events if event.process not in byzantine]


@cache
def unattacked(protocol: type[Protocol], n: int, m: int, seed: int) -> list[Any]:
    """What there is to be seen in a schedule without attackers."""
    return seen(attack(protocol, n, m, seed, ()))


ENOUGH = 2
"""Runs out of a hundred. Most attacks show in nearly all, those that wait for their moment in a few."""


@pytest.mark.sampled
@pytest.mark.parametrize(("siege", "behaviour"), PAIRS, ids=lambda part: getattr(part, "name", None) or str(part))
def test_no_attack_is_vacuous(siege: Siege, behaviour: type[Behaviour]) -> None:
    """It changes what correct processes see, and they see what it is about."""
    changed = shown = 0
    for seed in range(100):
        under = attack(siege.protocol, siege.n, siege.m, seed, lawless(seed, siege.n, [behaviour]))
        without = unattacked(siege.protocol, siege.n, siege.m, seed)
        events = seen(under)
        changed += events != [event for event in without if event.process not in under.observation.byzantine]
        if behaviour.name in SHOWS:
            shown += SHOWS[behaviour.name](under)
        else:
            why = REFUSED.get(behaviour.name)
            shown += why is None or any(isinstance(event, Refused) and why in event.why for event in events)
        if min(changed, shown) >= ENOUGH:
            return
    pytest.fail(f"{changed} of 100 runs changed, {shown} show it")


@pytest.mark.sampled
@pytest.mark.parametrize(("protocol", "f"), [(PBFTPastItsBound, 1), (PBFTPastItsBound, 2), (FaB, 1)])
def test_one_past_the_bound_the_silence_of_one_more_blocks(protocol: type[Protocol], f: int) -> None:
    """n = 3f for PBFT, and one silent process too many for FaB."""
    n, silent = (3 * f, f) if protocol is PBFTPastItsBound else (6, 2)
    for seed in schedules(20):
        faults = [Byzantine(process, Silent) for process in range(n - silent, n)]
        outcome = attack(protocol, n, 0, seed, faults)
        assert not outcome.violations(), outcome
        assert len(outcome.observation.undecided) == n - silent, outcome
        assert all(f"{n - silent} alive" in why for why in outcome.observation.undecided.values()), outcome


def test_one_past_the_bound_smaller_quorums_let_an_equivocating_leader_make_two_decisions() -> None:
    disagreements = 0
    for seed in range(100):
        outcome = attack(ForcedPBFT, 3, 0, seed, [Byzantine(0, TwoProposals)])
        disagreements += any(violation.check == "agreement" for violation in outcome.violations())
    assert disagreements >= 10, disagreements
