"""Weak Byzantine agreement on any shared-memory graph. This protocol extends the papers.

It is Robust Backup (P19, section 4.1) with another broadcast, and has three layers:
    1. `GraphBroadcast` is `mm_broadcast` for any origin and any number of messages. It prevents equivocation.
    2. `transmission` verifies each message against its sender's history, which reduces Byzantine faults to crashes.
    3. `PaxosInTurns` tolerates those crashes. Each process leads in turn, with one ballot.

Assumes: reliable links; signatures; memories that never fail, even if their owner is Byzantine; and at most f
Byzantine or crashed processes, where f is `byzantine_tolerance`. That means n > 2f, and *the condition*: either n > 3f,
or any two disjoint sets of n - 2f processes can access a common memory. `mm_broadcast` shows that it is necessary.
Only termination assumes anything about time.

Claims: correct processes decide the same value, which is one of the inputs if no process is Byzantine. They all decide
once Omega names a correct leader to all of them for long enough. A broadcast takes n² + 2n messages and 7 delays, or up
to 4 more if the receivers are checking another. The first leader's decision takes n + 2 broadcasts.

Why it is safe: a certificate has the attestations of at least n - 2f correct processes, and a correct process attests
one message for each origin and number. Suppose that two such messages have certificates. If n > 3f, there are not
enough correct processes for both. Otherwise two of them, one from each certificate, can access a common memory. Both
wrote their copies there before they read it, so one of them saw the other's copy and did not attest. All processes thus
verify the same messages, and those that they accept form a run of Paxos in which some processes crash or are slow.

Why it terminates: only its origin can sign a conflicting copy, so the n - f correct processes attest every message of
a correct origin. Whoever accepts a certificate forwards it, so all deliver what one does. Omega rotates the lead, and
its turns grow longer. Nobody can verify what Omega tells another process, so a Byzantine one may prepare the ballot of
any later turn. A process therefore holds such a request back until that turn has begun, and with it every message whose
history includes it. That only makes those messages slow. In the turn of a correct leader, no higher ballot is then
known to any correct process, and those are a majority.

Limits: there are `ROTATIONS` rotations, and the last leader's turn never ends. That bounds the messages of a correct
process, and a process ignores whatever another sends beyond that bound. A run blocks if no turn was long enough.

Invariants, among correct processes: I1 to I5 of `broadcast`, where a certificate has n - f attestations; I6 and I7 of
`robust_backup`; and
    I8  a process keeps at most `max_messages` copies of each origin, and delivers none above `max_message_bytes`.
    I9  if all are in the turn of a correct leader, and nothing is in flight among them, they have all decided.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, ClassVar

from rayrdma.model.permissions import exclusive_writer
from rayrdma.model.process import Process
from rayrdma.model.protocol import Failures, Protocol
from rayrdma.model.regions import Record, Region, Value, view
from rayrdma.model.signatures import Signed

from .broadcast import ATTEST, DIGEST_BYTES, SENT, Attestation, Sent, digest
from .dissemination import Decision
from .mm_broadcast import COPIES, byzantine_tolerance, copy_of
from .paxos import FIRST_BALLOT, Accept, Accepted, PaxosTwoPhase, Prepare, Promise
from .robust_backup import FIRST_TIMEOUT_PER_PROCESS_DELAYS
from .sizes import MAX_PROPOSAL_BYTES, check_fits, fits
from .transmission import Peer, Transmitter, transmission_of

ROTATIONS, TURN_GROWTH = 8, 4
"""How often each process may lead, and the factor by which turns are longer in each further rotation."""
COPY_BYTES, EVENT_BYTES = 144, 16
"""Upper bounds on the encoded sizes of a copy, and of an event other than the input in a history."""

if TYPE_CHECKING:
    Content = Any
else:
    Content = transmission_of(PaxosTwoPhase, Value)
Header = Attestation
"""The origin, number and digest that identify a message. Its origin signs it as SENT, and other processes as ATTEST."""
Key = tuple[int, int]
"""An origin and a number."""


class Announced(Record, frozen=True):
    """An origin's request to attest its next message."""

    header: Signed[Header]


class Attested(Record, frozen=True):
    """A process's response that it has copied the header, and then found no conflicting one."""

    header: Signed[Header]


class Certificate(Record, frozen=True):
    """A message with the attestations of n - f processes, which allow any process to deliver it."""

    origin: int
    sent: Sent[Content]
    attestations: tuple[Signed[Header], ...]


def max_messages(n: int) -> int:
    """Return how many messages a correct process may send: two responses a turn, two requests a ballot, a decision."""
    return 2 * n * ROTATIONS + 2 * ROTATIONS + 1


def max_message_bytes(n: int) -> int:
    """Return how large a correct process's message may be, if its history lists every event that it can see.

    Those are each turn with its two requests, two responses of each process to each own ballot, and n decisions.
    """
    turns = ROTATIONS * n
    return 4 * MAX_PROPOSAL_BYTES + EVENT_BYTES * (3 * turns + 2 * n * ROTATIONS + n)


def quorum_of(process: Process) -> int:
    """Return n - f, the number of attestations in a certificate."""
    assert process.graph is not None
    assert process.graph.resilience is not None
    return process.n - byzantine_tolerance(process.n, process.graph.resilience)


class GraphBroadcast:
    """One process's endpoint of the broadcast.

    Args:
        deliver: called with (origin, number, content) for each message, in number order per origin.

    Attributes:
        copies: the first header that this process has received for each key. It never replaces or drops one.
        certificates: the first valid certificate that it has seen for each key.
        delivered: the number of messages delivered from each origin.
    """

    def __init__(self, process: Process, deliver: Callable[[int, int, Any], None]) -> None:
        self.process = process
        self.needed = quorum_of(process)
        self.copies: dict[Key, Signed[Header]] = {}
        self.certificates: dict[Key, Certificate] = {}
        self.delivered = [0] * process.n
        self._deliver = deliver
        self._sent_count = 0
        self._uncertified: dict[Header, tuple[Sent[Any], dict[int, Signed[Header]]]] = {}  # with their attestations
        self._unchecked: list[Key] = []  # the copies that are not written yet
        self._copied = process.signal()

    def broadcast(self, content: Any) -> None:
        """Ask all processes to attest ``content`` as this process's next message."""
        process = self.process
        self._sent_count += 1
        sent = Sent(self._sent_count, content)
        header = Header(process.id, sent.number, digest(sent))
        self._uncertified[header] = sent, {}
        process.note("broadcast", sent)
        process.broadcast(Announced(process.sign(SENT, header)))

    async def serve(self) -> None:
        """Attest, certify and deliver forever. A correct process never stops, because others need its attestations."""
        await self.process.race(self.receive(), self.attest())

    async def receive(self) -> None:
        """Handle each message at once, so that a flood cannot pile up while this process waits for a memory."""
        while True:
            lacking = self.missing_attestations if self._uncertified else None
            sender, message = await self.process.receive(Announced, Attested, Certificate, lacking=lacking)
            if isinstance(message, Announced):
                self.copy(sender, message.header)
            elif isinstance(message, Attested):
                self.collect(sender, message.header)
            else:
                self.accept(sender, message)

    def missing_attestations(self) -> str:
        """Describe what this process's oldest uncertified message lacks. That only explains a blocked run."""
        _, attestations = next(iter(self._uncertified.values()))
        return f"needs {self.needed} of {self.process.n} attestations, has {len(attestations)}"

    def copy(self, sender: int, header: Signed[Header]) -> None:
        """Keep a header that its origin has sent, unless this process already has one with that number."""
        key = header.value.origin, header.value.number
        if header.signer != sender or not self.is_signed(header):
            self.process.refuse(sender, "announces what it may not")
        elif key not in self.copies:
            self.copies[key] = header
            self._unchecked.append(key)
            self._copied.happens()

    def is_signed(self, header: Signed[Header]) -> bool:
        """Return whether a header is within the limits, and has the signature of its origin."""
        value = header.value
        is_allowed = 1 <= value.number <= max_messages(self.process.n) and len(value.digest) == DIGEST_BYTES
        return is_allowed and header.signer == value.origin and self.process.valid(SENT, header)

    async def attest(self) -> None:
        """Attest each copy for which no accessible memory shows a conflict. One check covers all new copies."""
        process = self.process
        while True:
            while not self._unchecked:
                await self._copied.next()
            # A header that arrives from here on waits for the next check, because this one does not write it.
            keys, self._unchecked = self._unchecked, []
            copies = tuple(self.copies.values())
            with process.nursery() as nursery:
                checks = [nursery.start(self.conflicts(memory, copies)) for memory in process.reach]
                conflicting = set[Key]().union(*await nursery.first(len(checks)))
            for key in keys:
                if key not in conflicting:
                    process.send(key[0], Attested(process.sign(ATTEST, self.copies[key].value)))

    async def conflicts(self, memory: int, copies: tuple[Signed[Header], ...]) -> set[Key]:
        """Write this process's copies to a memory. Then return the keys for which it holds a conflicting header."""
        process = self.process
        await process.write(memory, copy_of(process.id), 0, copies)
        registers = await process.read_region(memory, COPIES)
        found = set()
        for register in registers:
            for other in register or ():
                key = other.value.origin, other.value.number
                # Without the origin's signature it is no conflict, or one Byzantine process could block every origin.
                if key in self.copies and other.value != self.copies[key].value and self.is_signed(other):
                    found.add(key)
        return found

    def collect(self, sender: int, attestation: Signed[Header]) -> None:
        """Count an attestation of one of this process's messages, and certify the message once there are n - f."""
        process = self.process
        if attestation.value not in self._uncertified:  # it may have its certificate already
            return
        if attestation.signer != sender or not process.valid(ATTEST, attestation):
            process.refuse(sender, "sends an attestation that it did not sign")
            return
        sent, attestations = self._uncertified[attestation.value]
        attestations[sender] = attestation
        if len(attestations) == self.needed:
            del self._uncertified[attestation.value]
            self.accept(process.id, Certificate(process.id, sent, tuple(attestations.values())))

    def accept(self, sender: int, certificate: Certificate) -> None:
        """Forward a new, valid certificate to all processes, and deliver the origin's messages up to the first gap."""
        process = self.process
        origin = certificate.origin
        if (origin, certificate.sent.number) in self.certificates:
            return
        if not self.certifies(certificate):
            process.refuse(sender, "sends a certificate that is none")
            return
        self.certificates[origin, certificate.sent.number] = certificate
        process.broadcast(certificate)
        while (following := self.certificates.get((origin, self.delivered[origin] + 1))) is not None:
            self.delivered[origin] += 1
            process.note("deliver", (origin, following.sent))
            self._deliver(origin, following.sent.number, following.sent.content)

    def certifies(self, certificate: Certificate) -> bool:
        """Return whether exactly n - f processes attest a certificate's message, and it is within the limits."""
        process = self.process
        sent, attestations = certificate.sent, certificate.attestations
        # The attesters have checked these too, but beyond the bound they may all be Byzantine.
        is_allowed = 0 <= certificate.origin < process.n and 1 <= sent.number <= max_messages(process.n)
        if not is_allowed or not fits(sent, max_message_bytes(process.n)):
            return False
        header = Header(certificate.origin, sent.number, digest(sent))
        is_quorum = len(attestations) == len({each.signer for each in attestations}) == self.needed
        return is_quorum and all(each.value == header and process.valid(ATTEST, each) for each in attestations)


class PaxosInTurns(PaxosTwoPhase):
    """Paxos with one ballot a turn. Ballot b belongs to process (b - 1) mod n, and each change of Omega ends a turn.

    A leader that retried whenever it is refused could be made to retry without end. Nobody relays the decision,
    because the broadcast is reliable.
    """

    async def propose(self, value: Value) -> None:
        await self.process.race(self.accept(), self.lead(value), self.learn())

    async def lead(self, value: Value) -> None:
        process = self.process
        for ballot in range(FIRST_BALLOT, FIRST_BALLOT + ROTATIONS * process.n):
            await process.race(self.take_turn(ballot, value), self.end_of_turn())
            if process.decided:
                return
        await process.event()

    async def end_of_turn(self) -> None:
        await self.process.deposed(self.process.leader())

    async def take_turn(self, ballot: int, value: Value) -> None:
        """Run a ballot if it belongs to this process. Return only if it decides."""
        process = self.process
        if (ballot - FIRST_BALLOT) % process.n == process.id:
            if ballot == FIRST_BALLOT:  # nothing can have been accepted before
                await self.commit(ballot, value)
            elif (promises := await self.phase(Prepare(ballot), Promise)) is not None:
                await self.commit(ballot, self.choose_value(promises, value))
        if not process.decided:
            await process.event()

    async def commit(self, ballot: int, value: Value) -> None:
        if await self.phase(Accept(ballot, value), Accepted) is not None:
            self.process.decide(value)
            self.process.broadcast(Decision(value))

    async def learn(self) -> None:
        _, decision = await self.process.receive(Decision)
        self.process.decide(decision.value)


class TurnKeeper(Transmitter):
    """A transmitter that holds the `Prepare` of a ballot back until Omega has reached that ballot's turn."""

    broadcast = GraphBroadcast
    current_ballot = FIRST_BALLOT

    def lead(self, leader: int) -> None:
        self.current_ballot += 1
        self.process.note("turn", self.current_ballot)
        super().lead(leader)
        self._verify_waiting()

    def _verify_next(self, peer: Peer) -> bool:
        body = peer.waiting[0].body if peer.waiting else None
        is_early = isinstance(body, Prepare) and body.ballot > self.current_ballot
        return not is_early and super()._verify_next(peer)


class MMRobustPaxos(Protocol):
    """One process of the protocol: Omega, and the transmitter that runs `PaxosInTurns`."""

    name = "mm-robust-paxos"
    messages = (Announced, Attested, Certificate)
    needs_graph = True
    needs_resilience = True
    elects = False  # the engines' Omega could name a Byzantine process forever
    byzantine = True
    goes_on = True
    of: ClassVar[type[Protocol]] = PaxosInTurns

    @classmethod
    def regions(cls, n: int) -> list[Region]:
        size = COPY_BYTES * n * max_messages(n)
        kind = tuple[Signed[Header], ...]
        # Reserving the worst case would take n⁴ bytes in all. The first turn needs n + 2 copies.
        usual = min(size, 2 * COPY_BYTES * (n + 2))
        copies = [
            Region(copy_of(p), 1, exclusive_writer(p, n), of=kind, register_bytes=size, short_bytes=usual)
            for p in range(n)
        ]
        return [*copies, view(COPIES, copies)]

    @classmethod
    def tolerates(cls, n: int, m: int) -> Failures:
        return Failures(processes=(n - 1) // 3)  # the bound that holds on every graph

    def __init__(self, process: Process) -> None:
        super().__init__(process)
        self.transmitter: Transmitter = TurnKeeper(process, self.of, self.decided)

    async def propose(self, value: Value) -> None:
        check_fits(value)
        await self.run(value)

    async def run(self, value: Value) -> None:
        """Propose ``value``, and keep serving the other processes forever."""
        with self.process.nursery() as nursery:
            nursery.start(self.rotate_leaders())
            await self.transmitter.run(value)

    async def rotate_leaders(self) -> None:
        """Act as Omega: name each process in turn, from process 0 on, until Paxos decides."""
        n = self.process.n
        for turn in range(ROTATIONS * n - 1):
            await self.process.sleep(FIRST_TIMEOUT_PER_PROCESS_DELAYS * n * TURN_GROWTH ** (turn // n))
            if self.transmitter.decided:
                return
            self.transmitter.lead((turn + 1) % n)

    def decided(self, value: Value) -> None:
        self.process.note("backup", value)
        self.process.decide(value)
