"""Attacks on Robust Backup's transmissions: false histories, and messages that contradict their history.

A *transmission* is a protocol message together with the sender's *history*, the events that led to it. Receivers replay
the history to validate the message.

Validation cannot detect one of these attacks: a process that always claims to be the leader. All of them also apply to
Preferential Paxos and Fast & Robust, and the others to Byzantine agreement on a graph.
"""

from __future__ import annotations

from abc import abstractmethod
from typing import Any

import msgspec

from rayrdma.laboratory.faults.behaviour import Behaviour, Facade
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Record, Value
from rayrdma.protocols.automaton import EVERYBODY, Elapsed, Input, Led, Received
from rayrdma.protocols.broadcast import MAX_MESSAGES_PER_ORIGIN
from rayrdma.protocols.cheap_quorum import Evidence
from rayrdma.protocols.dissemination import Decision
from rayrdma.protocols.mm_robust_paxos import MMRobustPaxos
from rayrdma.protocols.paxos import Accept, Accepted, Prepare, Promise, Refused
from rayrdma.protocols.preferential_paxos import Preference, SetUp
from rayrdma.protocols.robust_backup import RobustBackup
from rayrdma.protocols.transmission import Links, Peer, Transmission, Transmitter

from .generic import CONFLICTING_VALUE
from .tampering import BookAttack, backup_of, conflicting_transmission, inputs_carry_evidence

History = tuple[Any, ...]
ATTACKED: tuple[type[Protocol], ...] = (*BookAttack.attacks, MMRobustPaxos)


class _Links:
    """An honest broadcast that lets the behaviour replace each message before it is sent."""

    def __init__(self, behaviour: TransmissionAttack, honest: Links) -> None:
        self._honest = honest
        self._behaviour = behaviour

    def broadcast(self, content: Any) -> None:
        self._honest.broadcast(self._behaviour.next_transmission(content))

    async def serve(self) -> None:
        await self._honest.serve()


class TransmissionAttack(BookAttack):
    """The base class for attacks that falsify an honest execution's messages.

    The falsification starts at the first, second or third message, chosen at random.

    Attributes:
        transmitter: the honest execution's transmitter.
        honest_links: its broadcast, which sends a message as it is.
        history: all the events that this process has reported so far.
    """

    attacks = ATTACKED

    async def run(self, value: Value) -> None:
        self.from_number = self.rng.choice((1, 1, 2, 3))
        self.sent_count = 0
        self.history: History = ()
        await super().run(value)

    def change(self, backup: RobustBackup | MMRobustPaxos) -> None:
        self.transmitter = backup.transmitter
        self.honest_links = self.transmitter.links
        self.transmitter.links = _Links(self, self.honest_links)

    def next_transmission(self, transmission: Transmission[Any, Any]) -> Transmission[Any, Any]:
        """Return the transmission to broadcast, falsified if the attack has begun, and record its history."""
        self.sent_count += 1
        shown = self.falsify(transmission) if self.sent_count >= self.from_number else transmission
        self.history += shown.history
        return shown

    @abstractmethod
    def falsify(self, transmission: Transmission[Any, Any]) -> Transmission[Any, Any]:
        """Return a falsified version of an honest transmission."""

    def with_history(self, transmission: Transmission[Any, Any], history: History) -> Transmission[Any, Any]:
        return msgspec.structs.replace(transmission, history=history)


class ClaimsReceipt(TransmissionAttack):
    """A process claims to have received a message that it cannot have received.

    The message was never certified, was addressed to another process, was already received, or has no valid sender.
    """

    name = "claims-receipt"

    def falsify(self, transmission: Transmission[Any, Any]) -> Transmission[Any, Any]:
        process, rng = self.process, self.rng
        peers = self.transmitter.peers
        elsewhere = [
            Received(peer.id, number)
            for peer in peers
            for number, right in enumerate(peer.right, 1)
            if right.to not in (EVERYBODY, process.id)
        ]
        twice = [event for event in (*self.history, *transmission.history) if isinstance(event, Received)]
        other = rng.randrange(process.n)
        never = [
            Received(other, MAX_MESSAGES_PER_ORIGIN),
            Received(other, 10**9),
            Received(process.n, 1),
            Received(-1, 1),
        ]
        before = [Received(other, 0), Received(other, -1)]
        claim = rng.choice(rng.choice([kind for kind in (elsewhere, twice, never, before) if kind]))
        return self.with_history(transmission, (*transmission.history[:-1], claim, *transmission.history[-1:]))


class RewritesHistory(TransmissionAttack):
    """A process omits, reorders, alters or repeats events in the history that it reports."""

    name = "rewrites-history"

    def falsify(self, transmission: Transmission[Any, Any]) -> Transmission[Any, Any]:
        rng = self.rng
        history = transmission.history
        if not history:
            return self.with_history(transmission, self.history)
        place = rng.randrange(len(history))
        event = history[place]
        different: Any = Led(self.process.id + 1)
        if isinstance(event, Received):
            different = Received(event.sender, event.number - 1)
        elif isinstance(event, Input):
            different = Elapsed(rng.randrange(-1, 3))
        claims = (
            (*history[:place], *history[place + 1 :]),
            history[::-1],
            (*history[:place], different, *history[place + 1 :]),
            (*self.history, *history),
            history * 2,
            (),
        )
        return self.with_history(transmission, rng.choice(claims))


class ContradictsHistory(TransmissionAttack):
    """A process sends messages that contradict its history.

    It hides accepted values in its promises, proposes or decides the wrong value, or replies to requests that were
    never made.
    """

    name = "contradicts-history"

    async def run(self, value: Value) -> None:
        self.only = self.rng.choice(((Record,), (Accept, Decision)))
        await super().run(value)

    def falsify(self, transmission: Transmission[Any, Any]) -> Transmission[Any, Any]:
        if not isinstance(transmission.body, self.only):
            return transmission
        return msgspec.structs.replace(transmission, body=self.contrary(transmission.body))

    def contrary(self, body: Record) -> Record:
        if isinstance(body, Promise):
            hidden = Promise(body.ballot, 0, None)
            return hidden if body.accepted_ballot else Promise(body.ballot, body.ballot, CONFLICTING_VALUE)
        if isinstance(body, Accept | Decision):
            return msgspec.structs.replace(body, value=CONFLICTING_VALUE)
        if isinstance(body, Prepare | Accepted):
            return msgspec.structs.replace(body, ballot=body.ballot + self.process.n)
        if isinstance(body, Refused):
            return Accepted(body.ballot)
        if isinstance(body, SetUp):
            return SetUp(Preference(CONFLICTING_VALUE, body.preference.evidence))
        return Decision(CONFLICTING_VALUE)


class TwoInputs(TransmissionAttack):
    """A process proposes two inputs, either together or one after the other."""

    name = "two-inputs"

    def falsify(self, transmission: Transmission[Any, Any]) -> Transmission[Any, Any]:
        value: Any = (
            Preference(CONFLICTING_VALUE, Evidence(None, None))
            if inputs_carry_evidence(self.protocol)
            else CONFLICTING_VALUE
        )
        if isinstance(transmission.body, SetUp) and self.rng.random() < 0.5:
            self.honest_links.broadcast(Transmission(EVERYBODY, SetUp(value), (Input(value),)))
            return transmission
        if self.rng.random() < 0.5:
            return self.with_history(transmission, (*transmission.history, Input(value)))
        return self.with_history(conflicting_transmission(transmission), (Input(value), *transmission.history))


class _Insisting(Transmitter):
    """A transmitter that always acts as leader and ignores other processes' `Accepted` and `Decision` messages."""

    async def run(self, value: Any) -> None:
        with self.process.nursery() as self._timers:
            self.own.propose(value)
            self._record_event(Input(value))
            self.lead(self.process.id)
            await self.links.serve()

    def lead(self, leader: int) -> None:
        super().lead(self.process.id)

    def _verify_next(self, peer: Peer) -> bool:
        if peer.waiting and isinstance(peer.waiting[0].body, Accepted | Decision) and peer.id != self.process.id:
            peer.right.append(peer.waiting.popleft())
            return True
        return super()._verify_next(peer)


class InsistsOnLeading(BookAttack):
    """A proposer that always considers itself the leader and keeps raising its ballot, but never succeeds.

    Validation cannot reject its messages, because no other process can verify what its leader election (Omega) says.
    """

    name = "insists-on-leading"
    transmitter_class = _Insisting


class BringsMuch(BookAttack):
    """A process proposes a large value, which uses up register space in every process that must repeat it."""

    name = "brings-much"
    attacks = ATTACKED

    def begin(self, facade: Facade, value: Value) -> None:
        backup = backup_of(self.protocol(facade))
        long = "x" * self.rng.choice((200, 1000, 3000, 5000))
        facade.start(
            backup.run(Preference(long, Evidence(None, None)) if inputs_carry_evidence(self.protocol) else long)
        )


TRANSMISSION_ATTACKS: tuple[type[Behaviour], ...] = (
    ClaimsReceipt,
    RewritesHistory,
    ContradictsHistory,
    TwoInputs,
    InsistsOnLeading,
    BringsMuch,
)
