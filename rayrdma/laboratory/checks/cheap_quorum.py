"""Checks of Cheap Quorum (P19, section 4.2), based on the memory operations in a trace.

In Cheap Quorum the leader writes a signed value, and each process countersigns it and writes that *copy*. The copies of
all n processes form a *unanimity proof*. A process that gives up revokes the leader's write permission and *aborts*
with a value, which it passes to a backup protocol.

The checks need no keys. A correct process's signature counts as genuine only if that process wrote it to memory itself,
so a forgery that the protocol accepted is detected.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from rayrdma.model.operations import CHANGE_PERMISSION, WRITE
from rayrdma.model.outcomes import ACK
from rayrdma.model.permissions import Permission
from rayrdma.model.quorums import majority
from rayrdma.model.regions import ENCODE, Value
from rayrdma.model.trace import Decided, Issued, Noted, Responded, TookEffect
from rayrdma.protocols.cheap_quorum import LEADER, LEADERS, Copy, Evidence, Proof

from .model import replay
from .observation import Check, Observation, Violation, cached_per_observation, events, notes


def aborts(observation: Observation) -> Iterator[tuple[int, Value, Evidence]]:
    """Yield (process, abort value, evidence) for each correct process that aborted."""
    for _, event in notes(observation, "abort"):
        value, evidence = event.value
        yield event.process, value, evidence


@cached_per_observation
def fast_decisions(observation: Observation) -> list[Decided]:
    """Return the decisions that correct processes made in Cheap Quorum itself.

    A decision made after the process aborted comes from the backup protocol and is left out.
    """
    found: list[Decided] = []
    aborted: set[int] = set()
    for event in observation.trace or ():
        if type(event) is Noted and event.what == "abort":
            aborted.add(event.process)
        elif type(event) is Decided and event.process not in aborted:
            found.append(event)
    return found


def who_aborts_keeps_what_was_decided(observation: Observation) -> Violation | None:
    """Check A2: if a correct process decided v, every correct process that aborts does so with v."""
    decisions = fast_decisions(observation)
    for process, value, _ in aborts(observation):
        for decided in decisions:
            if ENCODE(decided.value) != ENCODE(value):
                return Violation(
                    "A2", f"p{decided.process} decided {decided.value!r}, and p{process} aborted with {value!r}"
                )
    return None


def who_aborts_after_a_follower_decided_has_a_proof(observation: Observation) -> Violation | None:
    """Check A3: if a correct follower decided v, every correct process that aborts has a unanimity proof of v."""
    followers = [decided for decided in fast_decisions(observation) if decided.process != LEADER]
    if not followers:
        return None
    written = {ENCODE(event.argument.signed) for event in _writes(observation) if isinstance(event.argument, Copy)}
    decided = ENCODE(followers[0].value)
    for process, _, evidence in aborts(observation):
        if evidence.proof is None or _proven_value(evidence.proof, observation, written) != decided:
            return Violation("A3", f"p{followers[0].process} decided, and p{process} aborted without a proof of it")
    return None


def _writes(observation: Observation) -> Iterator[Issued]:
    for _, event in events(observation, Issued):
        if event.operation is WRITE:
            yield event


def proofs_are_of_one_value(observation: Observation) -> Violation | None:
    """Check A4: all unanimity proofs in memory are for one value, ignoring those with a forged copy."""
    written: set[bytes] = set()
    proved: bytes | None = None
    for event in _writes(observation):
        if isinstance(event.argument, Copy) and event.argument.signed.signer == event.process:
            written.add(ENCODE(event.argument.signed))
        elif isinstance(event.argument, Proof):
            value = _proven_value(event.argument, observation, written)
            if value is not None and proved is not None and value != proved:
                return Violation("A4", f"p{event.process} wrote a proof whose value differs from an earlier proof's")
            proved = proved if value is None else value
    return None


def _proven_value(proof: Proof, observation: Observation, written: set[bytes]) -> bytes | None:
    """Return the encoded value that a unanimity proof is for, or None if the proof is not genuine.

    A genuine proof has one copy of the same value from each of the n processes, and every copy attributed to a correct
    process is in ``written``.
    """
    copies = proof.signed.value
    values = {ENCODE(copy.value.value) for copy in copies}
    signers = [copy.signer for copy in copies]
    forged = any(copy.signer not in observation.byzantine and ENCODE(copy) not in written for copy in copies)
    return values.pop() if signers == list(range(observation.n)) and len(values) == 1 and not forged else None


def no_majority_acks_after_a_revocation(observation: Observation) -> Violation | None:
    """Check A5: no majority acknowledges a write that the leader issued after its permission was revoked.

    A revocation counts once one process has completed it on a majority of the memories.
    """
    need = majority(observation.memories)
    asked: dict[tuple[int, int, int], Any] = {}
    revoked: dict[int, set[int]] = {}
    complete = False
    late: dict[bytes, set[int]] = {}
    for event in observation.trace or ():
        if isinstance(event, Issued) and event.region == LEADERS and event.operation in (WRITE, CHANGE_PERMISSION):
            if event.operation is CHANGE_PERMISSION or complete:
                asked[event.process, event.memory, event.number] = event
        elif isinstance(event, Responded) and (event.process, event.memory, event.number) in asked:
            issued = asked[event.process, event.memory, event.number]
            if issued.operation is CHANGE_PERMISSION and issued.argument == Permission(read=range(observation.n)):
                revoked.setdefault(event.process, set()).add(event.memory)
                complete |= len(revoked[event.process]) >= need
            elif issued.operation is WRITE and event.response is ACK:
                late.setdefault(ENCODE(issued.argument), set()).add(event.memory)
                if len(late[ENCODE(issued.argument)]) >= need:
                    return Violation("A5", f"p{event.process}'s write was acked by a majority after a revocation")
    return None


def the_leaders_permission_never_comes_back(observation: Observation) -> Violation | None:
    """Check A6: after a memory revokes the leader's write permission, it never grants it again or accepts a write."""
    revoked: set[int] = set()
    for effect in replay(observation):
        event: TookEffect = effect.event
        if event.region != LEADERS:
            continue
        if event.memory in revoked and (effect.after.writers or event.response is ACK):
            return Violation("A6", f"m{event.memory} let p{event.process} write or grant after it had revoked")
        if not effect.after.writers:
            revoked.add(event.memory)
    return None


CHEAP_QUORUM: tuple[Check, ...] = (
    who_aborts_keeps_what_was_decided,
    who_aborts_after_a_follower_decided_has_a_proof,
    proofs_are_of_one_value,
    no_majority_acks_after_a_revocation,
    the_leaders_permission_never_comes_back,
)
