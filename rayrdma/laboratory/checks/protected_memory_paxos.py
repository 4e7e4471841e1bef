"""Checks of Protected Memory Paxos, based on the memory operations in a trace.

M1 to M7 are defined in `rayrdma.protocols.protected_memory_paxos`. A proposal number is a ballot. A slot is (minimum
proposal, accepted proposal, value), and a memory accepts ballot b by acknowledging the write of (b, b, value). Before
that write, the proposer *announces* b by raising only the minimum proposal of its slot.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TypeVar

from rayrdma.model.operations import WRITE
from rayrdma.model.outcomes import ACK
from rayrdma.model.quorums import majority
from rayrdma.model.trace import Crashed, Decided, Issued, LeaderChanged, Paused, Responded, TookEffect
from rayrdma.protocols.protected_memory_paxos import FIRST_LEADER, FIRST_PROPOSAL, SLOTS, Slot

from . import paxos
from .model import replay
from .observation import Check, Observation, Violation, cached_per_observation, events
from .paxos import Acceptance, BallotUse, Chosen, decisions

FIRST_DECISION_DELAYS = 2
When = TypeVar("When", Issued, TookEffect)


def m1_single_writer(observation: Observation) -> Violation | None:
    """Check M1: each memory has exactly one writer at all times."""
    for region in observation.regions:
        if region.name == SLOTS and len(region.permission.writers) != 1:
            return Violation("M1", f"every memory starts with {region.permission!r}: not one writer")
    for effect in replay(observation):
        if effect.event.region == SLOTS and len(effect.after.writers) != 1:
            return Violation("M1", f"m{effect.event.memory} has {effect.after!r} at {effect.event.time:g}")
    return None


def m2_proposals_never_decrease(observation: Observation) -> Violation | None:
    """Check M2: a slot's minimum proposal never decreases, and its accepted proposal never exceeds the minimum."""
    minimum: dict[tuple[int, int], int] = {}
    for _, event, slot in writes(observation, TookEffect):
        key = event.memory, event.register
        before = minimum.get(key, 0)
        if slot.minimum_proposal < before or slot.accepted_proposal > slot.minimum_proposal:
            return Violation(
                "M2", f"p{event.process} wrote {slot!r} on m{event.memory}, where its minimum was {before}"
            )
        if event.response is ACK:
            minimum[key] = slot.minimum_proposal
    return None


def m3_one_value_a_number(observation: Observation) -> Violation | None:
    """Check M3: each proposal number belongs to one process, and at most one value is written as accepted with it."""
    return paxos.one_value_a_ballot("M3", uses(observation, TookEffect))


def m4_chosen_value_stays(observation: Observation) -> Violation | None:
    """Check M4: once a majority acknowledged value v with number b, every value accepted with a higher number is v."""
    return paxos.chosen_value_stays("M4", uses(observation, TookEffect), _choices(observation))


def m5_decisions_were_acked(observation: Observation) -> Violation | None:
    """Check M5: a majority had acknowledged each decided value. Agreement and validity are checked in `outcome`."""
    return paxos.decisions_were_chosen("M5", _choices(observation), decisions(observation))


def m6_permission_kept_since_taken(observation: Observation) -> Violation | None:
    """Check M6: a memory acknowledges a proposal only if its permission has not changed since the proposer took it.

    The proposer takes the permission in step a of an attempt and writes the proposal in step h. The first leader holds
    the permission from the start of the run.
    """
    # Memory -> the number announced since its last permission change, or 0 if there is none yet.
    announced: dict[int, int] = {}
    for effect in replay(observation):
        event = effect.event
        if event.region != SLOTS:
            continue
        if effect.legal:
            announced[event.memory] = 0
        elif event.operation is WRITE and event.response is ACK and isinstance(event.argument, Slot):
            slot = event.argument
            now = announced.get(event.memory)
            if slot.accepted_proposal < slot.minimum_proposal:
                announced[event.memory] = slot.minimum_proposal
            elif now != slot.minimum_proposal and not (
                now is None and event.process == FIRST_LEADER and slot.minimum_proposal == FIRST_PROPOSAL
            ):
                return Violation(
                    "M6",
                    f"p{event.process} wrote {slot!r} on m{event.memory} at {event.time:g}, whose permission had "
                    "changed since that attempt took it",
                )
    return None


def m7_one_write_a_memory(observation: Observation) -> Violation | None:
    """Check M7: in the common case, the first decision takes 2 delays and each memory sees only one write."""
    return one_round_trip(observation, "M7")


def one_round_trip(observation: Observation, check: str) -> Violation | None:
    """Check that a common-case run first decides after 2 delays, with one write per memory and no other operation.

    Other runs always pass. ``check`` is the invariant's name to report in a violation.
    """
    _, first = next(iter(events(observation, Decided)), (0, None))
    if first is None or not common_case(observation):
        return None
    if first.depth != FIRST_DECISION_DELAYS:
        return Violation(check, f"p{first.process} decided first, {first.depth} delays deep")
    operations = [event for _, event in events(observation, Issued)]
    if any(event.operation is not WRITE for event in operations):
        return Violation(check, "there was a read or a change of permission in the common case")
    if sorted(event.memory for event in operations) != list(range(observation.memories)):
        return Violation(check, f"{len(operations)} writes on {observation.memories} memories, not one each")
    return None


def writes(observation: Observation, when: type[When]) -> Iterator[tuple[int, When, Slot]]:
    """Yield (trace position, event, slot) for each write of a slot, including refused writes.

    ``when`` selects the event: the write being issued, or the write reaching the memory.
    """
    for position, event in events(observation, when):
        if event.operation is WRITE and event.region == SLOTS and isinstance(event.argument, Slot):
            yield position, event, event.argument


def uses(observation: Observation, when: type[When]) -> Iterator[BallotUse]:
    """Yield the use of a proposal number in each write of a slot."""
    for position, event, slot in writes(observation, when):
        yield BallotUse(position, event.process, slot.minimum_proposal, slot.accepted_proposal, slot.value)


def acks(observation: Observation) -> Iterator[Acceptance]:
    """Yield an acceptance for each proposal that a memory acknowledged."""
    for position, event, slot in writes(observation, TookEffect):
        if event.response is ACK and is_proposal(slot):
            yield Acceptance(position, f"m{event.memory}", slot.accepted_proposal, slot.value)


def is_proposal(slot: Slot) -> bool:
    """Return whether a slot proposes a value (step h), as opposed to only announcing a proposal number."""
    return 0 < slot.accepted_proposal == slot.minimum_proposal


@cached_per_observation
def _choices(observation: Observation) -> list[Chosen]:
    return list(paxos.choices(acks(observation), majority(observation.memories)))


def common_case(observation: Observation) -> bool:
    """Return whether a run is the common case.

    In the common case there is no crash, pause or leader change, and each memory request and response takes exactly one
    delay.
    """
    left: dict[tuple[int, int], float] = {}
    for event in observation.trace or ():
        if isinstance(event, Crashed | Paused | LeaderChanged):
            return False
        if isinstance(event, Issued | TookEffect | Responded):
            key = event.process, event.memory
            if not isinstance(event, Issued) and event.time != left[key] + 1:
                return False
            left[key] = event.time
    return True


PROTECTED_MEMORY_PAXOS: tuple[Check, ...] = (
    m1_single_writer,
    m2_proposals_never_decrease,
    m3_one_value_a_number,
    m4_chosen_value_stays,
    m5_decisions_were_acked,
    m6_permission_kept_since_taken,
    m7_one_write_a_memory,
)
