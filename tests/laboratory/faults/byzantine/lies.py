"""Directed attacks on broadcast: books that are written by hand."""

from __future__ import annotations

from typing import Any

from rayrdma.laboratory.faults.behaviour import Behaviour
from rayrdma.laboratory.faults.byzantine.generic import CONFLICTING_VALUE
from rayrdma.model.regions import Value
from rayrdma.model.signatures import Signed
from rayrdma.protocols.automaton import EVERYBODY, Input
from rayrdma.protocols.broadcast import (
    ATTEST,
    SENT,
    Attestation,
    Page,
    Sent,
    Slot,
    book_of,
    digest,
)
from rayrdma.protocols.paxos import Accept
from rayrdma.protocols.robust_backup import RobustBackupPaxos
from rayrdma.protocols.transmission import Transmission


class Forger(Behaviour):
    """Writes books by hand."""

    attacks = (RobustBackupPaxos,)

    def message(self, value: Value, number: int = 1) -> Signed[Sent[Any]]:
        return self.process.sign(SENT, self.sent(value, number))

    def sent(self, value: Value, number: int = 1) -> Sent[Any]:
        """What the first leader of Paxos says at first, or somebody who takes himself for it."""
        return Sent(number, Transmission(EVERYBODY, Accept(1, value), (Input(value),)))

    def attestation(self, origin: int, sent: Sent[Any]) -> Signed[Attestation]:
        return self.process.sign(ATTEST, Attestation(origin, sent.number, digest(sent)))

    def attested(self, value: Value, number: int = 1) -> Slot[Any]:
        """Something that this process says, with its own attestation."""
        message = self.message(value, number)
        return Slot(message, self.attestation(self.process.id, message.value))

    def show(self, origin: int, *slots: Slot[Any], memories: Any = None) -> None:
        """A book with one page, of that origin; on all memories if it does not matter."""
        book: list[Page] = [()] * self.process.n
        book[origin] = slots
        for memory in self.process.memories if memories is None else memories:
            self.process.write(memory, book_of(self.process.id), 0, tuple(book))

    async def a_while(self) -> None:
        """Some time, of a length that no schedule knows."""
        await self.process.sleep(self.rng.randrange(1, 40))


class SaysTwoThings(Forger):
    """One message after the other in its page, attested or not, on all memories or half of them."""

    name = "says-two-things"

    async def run(self, value: Value) -> None:
        half = self.plan.half(len(self.process.memories), "memories")
        for said in (value, CONFLICTING_VALUE):
            slot = self.attested(said) if said == value or self.rng.random() < 0.7 else Slot(self.message(said))
            memories = self.rng.choice((None, half))
            self.show(self.process.id, slot, memories=memories)
            await self.a_while()


class ShowsTwoThings(Forger):
    """Two messages at once, attested, each on as many memories as a majority may miss."""

    name = "shows-two-things"

    async def run(self, value: Value) -> None:
        memories = self.rng.sample(self.process.memories, len(self.process.memories))
        few = (len(memories) - 1) // 2
        await self.a_while()
        self.show(self.process.id, self.attested(value), memories=memories[:few])
        self.show(self.process.id, self.attested(CONFLICTING_VALUE), memories=memories[-few:])
