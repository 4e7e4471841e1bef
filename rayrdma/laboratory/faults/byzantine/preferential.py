"""Attacks on Preferential Paxos: inputs with false, missing or inconsistent evidence (P19, section 4.3).

Each process announces its input in a set-up message. Evidence raises the input's priority: the leader's signature, or
better a unanimity proof from Cheap Quorum. When Preferential Paxos runs alone, honest inputs have no evidence, but the
leader (process 0) can create some by signing a value. In Fast & Robust, the attackers sometimes take part in Cheap
Quorum, the fast path, and then *panic* (abort it) to force all processes into Preferential Paxos, the backup.
"""

from __future__ import annotations

from abc import abstractmethod
from typing import Any, ClassVar

import msgspec

from rayrdma.laboratory.faults.behaviour import Behaviour, Facade
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Value
from rayrdma.model.signatures import Signed
from rayrdma.protocols.automaton import EVERYBODY, Input, Received
from rayrdma.protocols.broadcast import SENT, Book, Certified, Sent, Slot, max_byzantine
from rayrdma.protocols.cheap_quorum import (
    COPY,
    LEADER,
    LEADERS,
    UNANIMITY,
    VAL,
    CheapQuorum,
    Evidence,
    Proof,
)
from rayrdma.protocols.fast_and_robust import FastAndRobust
from rayrdma.protocols.preferential_paxos import Preference, PreferentialPaxos, SetUp
from rayrdma.protocols.transmission import Peer, Transmission, Transmitter

from .cheap_quorum import signed
from .generic import CONFLICTING_VALUE
from .tampering import BookAttack, backup_of, message_of


class InputAttack(BookAttack):
    """The base class for attacks that run the backup protocol with an input that no correct process would have."""

    attacks: ClassVar[tuple[type[Protocol], ...]] = (PreferentialPaxos, FastAndRobust)

    def begin(self, facade: Facade, value: Value) -> None:
        protocol = self.protocol(facade)
        self.fast = protocol if isinstance(protocol, FastAndRobust) else None
        self.facade, self.value, self.backup = facade, value, backup_of(protocol)
        if self.fast is not None:
            if self.process.id == LEADER:
                self.write(LEADERS, 0, *self.leader_values(value))
            if self.rng.random() < 0.7:
                facade.start(self.fast.follow())

    async def attack(self) -> None:
        self.change(self.backup)
        self.facade.start(self.backup.run(self.preference(self.value, self.fast)))

    def leader_values(self, value: Value) -> tuple[Signed[Value], ...]:
        """Return the signed values to write as Cheap Quorum's leader: one for all memories, or one for each half."""
        return (signed(self.process, value),)

    @abstractmethod
    def preference(self, value: Value, fast: CheapQuorum | None) -> Preference:
        """Return the input and evidence to propose in the backup.

        ``fast`` is this process's execution of the fast path, or None if Preferential Paxos runs alone.
        """


class ClaimsTop(InputAttack):
    """A process claims top priority for its input with an invalid unanimity proof.

    The proof holds the process's own copy, alone, repeated or relabelled with every process's name. It may also be
    empty, or be a genuine proof of a different value.
    """

    name = "claims-top"

    def preference(self, value: Value, fast: CheapQuorum | None) -> Preference:
        process, n = self.process, self.process.n
        leaders = signed(self.process, CONFLICTING_VALUE)
        own = process.sign(COPY, leaders)
        copies = self.rng.choice(
            ((own,) * n, tuple(msgspec.structs.replace(own, signer=signer) for signer in range(n)), (own,), ())
        )
        proof = Proof(process.sign(UNANIMITY, copies))
        if fast is not None and fast.proof is not None and self.rng.random() < 0.7:
            proof = fast.proof
        return Preference(CONFLICTING_VALUE, Evidence(self.rng.choice((leaders, None)), proof))


class Downgrades(InputAttack):
    """A process that withholds the evidence it saw on the fast path, and proposes that value or another without it."""

    name = "downgrades"
    attacks = (FastAndRobust,)

    def preference(self, value: Value, fast: CheapQuorum | None) -> Preference:
        known = fast.copy.signed.value.value if fast is not None and fast.copy is not None else value
        return Preference(self.rng.choice((CONFLICTING_VALUE, known)), Evidence(None, None))


class TwoSetUps(InputAttack):
    """A process that writes two different inputs to two halves of the memories.

    If it is the leader, both carry a valid leader's signature.
    """

    name = "two-set-ups"

    def preference(self, value: Value, fast: CheapQuorum | None) -> Preference:
        return Preference(value, Evidence(signed(self.process, value), None))

    def tamper(self, book: Book) -> tuple[Any, ...]:
        own = self.process.id
        return book, self.with_page(book, own, [self.conflicting_slot(slot) for slot in book[own]])

    def conflicting_slot(self, slot: Slot[Any]) -> Slot[Any]:
        message = message_of(slot)
        if message is None or not isinstance(message.value.content.body, SetUp):
            return slot
        preference = Preference(CONFLICTING_VALUE, Evidence(signed(self.process, CONFLICTING_VALUE), None))
        content = Transmission(EVERYBODY, SetUp(preference), (Input(preference),))
        return Slot(self.process.sign(SENT, Sent(message.value.number, content)))


class _Mute(Certified):
    """A broadcast that copies, attests to and delivers other processes' messages, but never sends its own."""

    def broadcast(self, content: Any) -> None:
        """Drop the message."""


class WithholdsSetUp(InputAttack):
    """A process that attests to the others' messages but never broadcasts any, so no process receives its input."""

    name = "withholds-set-up"
    broadcast = _Mute

    def preference(self, value: Value, fast: CheapQuorum | None) -> Preference:
        return Preference(value, Evidence(None, None))


class SignsMany(InputAttack):
    """A leader that signs many values: two for Cheap Quorum, one for its input, and one for each colluder.

    A process other than the leader proposes a value that a colluding leader signed, or one with a forged leader's
    signature.
    """

    name = "signs-many"

    def leader_values(self, value: Value) -> tuple[Signed[Value], ...]:
        return signed(self.process, value), signed(self.process, f"{CONFLICTING_VALUE} yet")

    def preference(self, value: Value, fast: CheapQuorum | None) -> Preference:
        if self.process.id == LEADER:
            for member in self.plan.members:
                self.plan.keep(signed(self.process, f"{CONFLICTING_VALUE} for {member}"))
        given = [kept for kept in self.plan.kept if isinstance(kept, Signed) and kept.role == VAL]
        leaders = self.rng.choice((signed(self.process, CONFLICTING_VALUE), *given[-len(self.plan.members) :]))
        return Preference(leaders.value, Evidence(leaders, None))


class _CountsOnlyOwnInput(Transmitter):
    """A transmitter that counts its own input as those of n - f processes, and ignores all other inputs."""

    def _verify_next(self, peer: Peer) -> bool:
        if not peer.waiting or not isinstance(peer.waiting[0].body, SetUp):
            return super()._verify_next(peer)
        peer.right.append(peer.waiting.popleft())
        if peer.id == self.process.id:
            for _ in range(self.process.n - max_byzantine(self.process.n)):
                self.own.take(peer.id, peer.right[-1].body)
                self._record_event(Received(peer.id, len(peer.right)))
        return True


class CountsItselfAgain(InputAttack):
    """A process that adopts its value by counting its own input repeatedly, and reports that in its history."""

    name = "counts-itself-again"
    attacks = (FastAndRobust,)
    transmitter_class = _CountsOnlyOwnInput

    def preference(self, value: Value, fast: CheapQuorum | None) -> Preference:
        return Preference(CONFLICTING_VALUE, Evidence(None, None))


INPUT_ATTACKS: tuple[type[Behaviour], ...] = (
    ClaimsTop,
    Downgrades,
    TwoSetUps,
    WithholdsSetUp,
    SignsMany,
    CountsItselfAgain,
)
