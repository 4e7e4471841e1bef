"""Non-equivocating broadcast, built from single-writer registers (P19, section 4.1).

Every process publishes a *book* of n *pages*, one per *origin* (the sender of a broadcast). A page holds the signed
messages that the process has seen from that origin. A book is a single register, so one write can cover messages of
many origins.

No two correct processes deliver different values as the k-th message of an origin. Each writes its own copy before it
scans the other books, so if two processes hold different copies, at least one of them sees the conflict.

Two variants share the books and the polling loop:
    `CopyThenScan` (A) delivers after the copy and the scan, in 6 delays. It cannot prove a delivery to others.
    `Certified` (C) collects f+1 attestations that a scan found no conflict, and publishes them as a certificate
    before it delivers. Every process that sees the certificate delivers too. It takes 12 delays, or 8 with
    three processes.
A receiver that is publishing something else when the message appears needs 2 more delays.

Assumes: Byzantine processes, with n >= 2 f_P + 1 for C (A needs no quorum); memories that only crash, with m >= 2 f_M +
1; signatures.

Invariants, among correct processes:
    I1  at most one message is delivered for each origin and number.
    I2  a process delivers an origin's messages in the order 1, 2, 3, ... without gaps.
    I3  a message delivered from a correct origin was broadcast by that origin under that number.
    I4  (C) at most one message for each origin and number has a valid certificate anywhere.
    I5  (C) once the system is quiescent, all processes have delivered the same messages.

Limits: in one protocol instance, a process accepts at most `MAX_MESSAGES_PER_ORIGIN` messages and `origin_budget_bytes`
bytes from each origin. It ignores anything beyond that.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from hashlib import blake2b
from typing import Any, Generic, TypeVar

from rayrdma.model.permissions import exclusive_writer
from rayrdma.model.process import Process
from rayrdma.model.regions import ENCODE, Record, Region, view
from rayrdma.model.replicated import ReplicatedMemory
from rayrdma.model.signatures import SIGNATURE_BYTES, Signed
from rayrdma.model.tasks import Completion, Shortfall

from .sizes import MAX_PROPOSAL_BYTES

T = TypeVar("T")
ALL_BOOKS = "all-books"
DIGEST_BYTES = 32
SENT, ATTEST = "SENT", "ATTEST"
"""Signature roles: an origin signs its message as SENT, and a process signs its attestation as ATTEST."""
MAX_MESSAGES_PER_ORIGIN = 64
"""The maximum number of messages that one origin may broadcast in a protocol instance."""
_ATTESTATION_BYTES = SIGNATURE_BYTES + 80  # upper bound on the size of an encoded, signed attestation


class Sent(Record, Generic[T], frozen=True):
    """A broadcast message. ``number`` is its position among its origin's messages, counted from 1."""

    number: int
    content: T


class Attestation(Record, frozen=True):
    """A process's statement that it copied the message with this digest, and then scanned and found no conflict."""

    origin: int
    number: int
    digest: bytes


class Certificate(Record, Generic[T], frozen=True):
    """A message with the attestations of f+1 processes, at least one of which is correct."""

    message: Signed[Sent[T]]
    attestations: tuple[Signed[Attestation], ...]


class Slot(Record, Generic[T], frozen=True):
    """A process's entry for one message: first a copy, then the copy and an attestation, finally only a certificate."""

    message: Signed[Sent[T]] | None
    attestation: Signed[Attestation] | None = None
    certificate: Certificate[T] | None = None


Page = tuple[Slot[Any], ...]
Book = tuple[Page, ...]
ScannedSlots = Sequence[tuple[int, Slot[Any]]]
"""The entries for one message that a scan found, as (owner of the book, slot)."""


def max_byzantine(n: int) -> int:
    """Return the largest number f of Byzantine processes with n >= 2 f + 1."""
    return (n - 1) // 2


def origin_budget_bytes(n: int) -> int:
    """Return how many bytes one origin may broadcast in a protocol instance.

    The budget covers `MAX_MESSAGES_PER_ORIGIN` values, plus the event histories that Robust Backup attaches to them.
    """
    return MAX_MESSAGES_PER_ORIGIN * (MAX_PROPOSAL_BYTES + 128) + 2048 * n


def book_of(process: int) -> str:
    """Return the name of the region that holds the book of ``process``, which only that process may write."""
    return f"book-{process}"


def books(n: int, content: Any) -> list[Region]:
    """Return one region for each process's book, and a view that reads all books in one operation.

    Args:
        content: the type of the values that are broadcast.
    """
    slot: Any = Slot
    owns = [
        Region(
            book_of(process),
            registers=1,
            of=tuple[tuple[slot[content], ...], ...],
            permission=exclusive_writer(process, n),
            register_bytes=n
            * (origin_budget_bytes(n) + (MAX_MESSAGES_PER_ORIGIN + 1) * (max_byzantine(n) + 2) * _ATTESTATION_BYTES),
        )
        for process in range(n)
    ]
    return [*owns, view(ALL_BOOKS, owns)]


def digest(sent: Any) -> bytes:
    """Return the hash by which an attestation identifies a message."""
    return blake2b(ENCODE(sent), digest_size=DIGEST_BYTES).digest()


class Broadcast(ABC):
    """One process's endpoint of the broadcast. Subclasses decide when a message may be delivered.

    Args:
        deliver: called with (origin, number, content) for each message, in number order per origin.

    Attributes:
        pages: this process's book, one page per origin, including changes that are not written yet.
        published: the last version of the book that a majority of the memories has stored.
        delivered: the number of messages delivered from each origin.
    """

    def __init__(self, process: Process, deliver: Callable[[int, int, Any], None]) -> None:
        self.process = process
        self.memory = ReplicatedMemory(process)
        self.pages: list[Page] = [()] * process.n
        self.published: Book = ((),) * process.n
        self.delivered = [0] * process.n
        self._deliver = deliver
        self._delivered_bytes = [0] * process.n  # bytes delivered from each origin
        self._broadcast_bytes = 0  # bytes that this process has broadcast
        self._changed = False
        self._wakeup = BroadcastWakeup(self)
        self._blamed: set[tuple[int, str]] = set()

    def broadcast(self, content: Any) -> None:
        """Broadcast ``content``. It is silently dropped if this process has exceeded its message or byte limit."""
        own = self.process.id
        sent = Sent(len(self.pages[own]) + 1, content)
        self._broadcast_bytes += len(ENCODE(sent))
        if sent.number <= MAX_MESSAGES_PER_ORIGIN and self._broadcast_bytes <= origin_budget_bytes(self.process.n):
            self.process.note("broadcast", sent)
            self.put(own, sent.number, Slot(self.process.sign(SENT, sent)))
            if not self._wakeup.done:
                self._wakeup.complete(None, self.process.current.depth)

    async def serve(self) -> None:
        """Copy, attest and deliver messages forever. A correct process never stops, because others need its writes."""
        process = self.process
        watch = process.watch()
        while True:
            self._wakeup = BroadcastWakeup(self)
            await self.publish()
            self.deliver()
            if not self._changed and not await self.look() and not self._wakeup.done:
                await process.first(1, [watch.changed(), self._wakeup])

    async def publish(self) -> None:
        """Write the book if it has changed. It counts as published once a majority of the memories has stored it."""
        if self._changed:
            self._changed = False
            book = tuple(self.pages)
            await self.memory.write(book_of(self.process.id), 0, book)
            self.published = book

    def deliver(self) -> None:
        """Deliver the next message of each origin, if this process's published book allows it."""
        for origin in range(self.process.n):
            number = self.delivered[origin] + 1
            slot = slot_at(self.published[origin], number)
            message = None if slot is None else self.deliverable(origin, slot)
            if message is not None:
                self.delivered[origin] = number
                self._delivered_bytes[origin] += len(ENCODE(message.value))
                self.process.note("deliver", (origin, message.value))
                self._deliver(origin, number, message.value.content)

    async def look(self) -> bool:
        """Scan all books, and advance each origin's next message by one step. Return whether anything advanced."""
        # A scan is valid for a copy only if it started after a majority of the memories had stored that copy.
        before = self.published
        n = self.process.n
        answers = await self.memory.copies(ALL_BOOKS)
        # Most memories hold the very same book, which needs only one look.
        books = {(holder, id(answer[holder])): answer[holder] for holder in range(n) for answer in answers}
        moved = False
        for origin in range(n):
            number = self.delivered[origin] + 1
            slots: list[tuple[int, Slot[Any]]] = []
            for (holder, _), book in books.items():
                slot = slot_at(page(book, origin), number)
                if slot is not None and (holder, slot) not in slots:
                    slots.append((holder, slot))
            if slots:
                own, published = slot_at(self.pages[origin], number), slot_at(before[origin], number)
                moved |= self.step(origin, number, own, published, slots)
        return moved

    @abstractmethod
    def step(
        self, origin: int, number: int, own: Slot[Any] | None, published: Slot[Any] | None, slots: ScannedSlots
    ) -> bool:
        """Take the next step towards delivering one message, using the result of a scan.

        Args:
            own: this process's current slot for the message, or None if it has no copy yet.
            published: the version of that slot that a majority of the memories held before the scan, or None.
            slots: the slots that the scan found for the message, each with the id of the book's owner.
        Returns:
            True if the message made progress.
        """

    def lacks(self) -> str:
        """Describe what the broadcast is waiting for besides memory operations, to explain a blocked run."""
        return "a broadcast from any process"

    @abstractmethod
    def deliverable(self, origin: int, published: Slot[Any]) -> Signed[Sent[Any]] | None:
        """Return the next message of ``origin`` if its published slot allows delivery, otherwise None."""

    def put(self, origin: int, number: int, slot: Slot[Any]) -> None:
        """Set this process's slot for a message. The next `publish` writes it to the memories."""
        slots = self.pages[origin]
        self.pages[origin] = (*slots[: number - 1], slot, *slots[number:])
        self._changed = True

    def copy(self, origin: int, number: int, slots: ScannedSlots) -> bool:
        """Copy a message, with its signature, from the origin's own book. Return whether a valid one was found.

        A process copies each message only once, and never replaces the copy by a different one.
        """
        for holder, slot in slots:
            if holder == origin and slot.message is not None and self.says(origin, number, slot.message, holder):
                self.put(origin, number, Slot(slot.message))
                return True
        return False

    def others(self, origin: int, number: int, message: Signed[Sent[Any]], slots: ScannedSlots) -> bool:
        """Return whether any book proves that the origin signed a different message with this number.

        Entries without the origin's valid signature are ignored. Otherwise one Byzantine process could block every
        broadcast.
        """
        mine = ENCODE(message.value)
        for holder, slot in slots:
            shown = slot.message if slot.certificate is None else slot.certificate.message
            if shown is None or ENCODE(shown.value) == mine:
                continue
            if self.says(origin, number, shown, holder):
                self.blame(origin, f"says two things as its message {number}")
                return True
        return False

    def says(self, origin: int, number: int, message: Signed[Sent[Any]], holder: int) -> bool:
        """Return whether the origin signed ``message`` under this number, and it is within the origin's limits.

        If not, blame ``holder``, the process in whose book the message was found.
        """
        if (
            message.signer != origin
            or message.value.number != number
            or number > MAX_MESSAGES_PER_ORIGIN
            or len(ENCODE(message.value)) > origin_budget_bytes(self.process.n) - self._delivered_bytes[origin]
            or not self.process.valid(SENT, message)
        ):
            self.blame(holder, f"shows what p{origin} never said as a message of that number")
            return False
        return True

    def blame(self, liar: int, why: str) -> None:
        """Record in the trace that data from a process (``liar``) was rejected, once per process and reason."""
        if (liar, why) not in self._blamed:
            self._blamed.add((liar, why))
            self.process.refuse(liar, why)


class BroadcastWakeup(Completion[None]):
    """A wait that wakes the polling loop when this process broadcasts a message itself."""

    __slots__ = ("broadcast",)

    def __init__(self, broadcast: Broadcast) -> None:
        super().__init__(broadcast.process)
        self.broadcast = broadcast

    def waiting_for(self) -> str:
        return self.broadcast.lacks()


class CopyThenScan(Broadcast):
    """Variant A: deliver a message once this process's copy is written and a later scan finds no conflict.

    It waits for no other process, so it tolerates any number of Byzantine processes. However, a message that one
    correct process delivers may never be delivered by another, and a delivery cannot be proved. Use it only for
    protocols that do not relay evidence.
    """

    def __init__(self, process: Process, deliver: Callable[[int, int, Any], None]) -> None:
        super().__init__(process, deliver)
        self._scanned = [0] * process.n

    def step(
        self, origin: int, number: int, own: Slot[Any] | None, published: Slot[Any] | None, slots: ScannedSlots
    ) -> bool:
        if own is None:
            return self.copy(origin, number, slots)
        assert own.message is not None
        if published is None or self.others(origin, number, own.message, slots):
            return False
        self._scanned[origin] = number
        return True

    def deliverable(self, origin: int, published: Slot[Any]) -> Signed[Sent[Any]] | None:
        return published.message if self._scanned[origin] > self.delivered[origin] else None


class Certified(Broadcast):
    """Variant C: deliver a message only after publishing its certificate, so that all others can deliver it too."""

    def __init__(self, process: Process, deliver: Callable[[int, int, Any], None]) -> None:
        super().__init__(process, deliver)
        self.needed = max_byzantine(process.n) + 1
        self._refused: set[tuple[int, int]] = set()

    def step(
        self, origin: int, number: int, own: Slot[Any] | None, published: Slot[Any] | None, slots: ScannedSlots
    ) -> bool:
        for holder, slot in slots:
            if slot.certificate is not None and self.certifies(origin, number, slot.certificate, holder):
                self.put(origin, number, Slot(None, None, slot.certificate))
                return True
        if own is None:
            return self.copy(origin, number, slots)
        attested = self.attest(origin, number, own, slots) if own.attestation is None and published is not None else own
        certificate = self.certificate(origin, number, attested, slots)
        if certificate is not None:
            attested = Slot(None, None, certificate)
        if attested is own:
            return False
        self.put(origin, number, attested)
        return True

    def attest(self, origin: int, number: int, own: Slot[Any], slots: ScannedSlots) -> Slot[Any]:
        """Return ``own`` with this process's attestation added, or unchanged if a conflicting message was ever seen.

        After a conflict, the process can still deliver a message for which others assemble a certificate.
        """
        assert own.message is not None
        if (origin, number) in self._refused or self.others(origin, number, own.message, slots):
            self._refused.add((origin, number))
            return own
        attestation = Attestation(origin, number, digest(own.message.value))
        return Slot(own.message, self.process.sign(ATTEST, attestation))

    def certificate(self, origin: int, number: int, own: Slot[Any], slots: ScannedSlots) -> Certificate[Any] | None:
        """Build a certificate for a message of the origin that has f+1 valid attestations; return None if none has."""
        attestations: dict[int, Signed[Attestation]] = {}
        for holder, slot in (*slots, (self.process.id, own)):
            if slot.attestation is not None and self.attests(holder, origin, number, slot.attestation):
                attestations[holder] = slot.attestation
        if len(attestations) < self.needed:
            return None
        for holder, slot in ((self.process.id, own), *slots):
            if slot.message is not None and self.says(origin, number, slot.message, holder):
                named = digest(slot.message.value)
                agreed = tuple(signed for signed in attestations.values() if signed.value.digest == named)
                if len(agreed) >= self.needed:
                    return Certificate(slot.message, agreed[: self.needed])
        return None

    def attests(self, holder: int, origin: int, number: int, signed: Signed[Attestation]) -> bool:
        """Return whether ``signed`` is a valid attestation by ``holder`` for this origin and number."""
        value = signed.value
        if (
            signed.signer == holder
            and (value.origin, value.number) == (origin, number)
            and self.process.valid(ATTEST, signed)
        ):
            return True
        self.blame(holder, "shows an attestation that it did not sign for that")
        return False

    def certifies(self, origin: int, number: int, certificate: Certificate[Any], holder: int) -> bool:
        """Return whether a certificate holds the origin's signed message and exactly f+1 valid attestations of it."""
        signers = {signed.signer for signed in certificate.attestations}
        if not self.says(origin, number, certificate.message, holder):
            return False
        named = Attestation(origin, number, digest(certificate.message.value))
        # Require exactly f+1 attestations. A padded certificate could overflow the book of a process that copies it.
        if len(certificate.attestations) == len(signers) == self.needed and all(
            signed.value == named and self.process.valid(ATTEST, signed) for signed in certificate.attestations
        ):
            return True
        self.blame(holder, "shows a certificate that is none")
        return False

    def lacks(self) -> str:
        process = self.process
        if any(len(page) > delivered for page, delivered in zip(self.pages, self.delivered, strict=True)):
            return Shortfall(f"needs {self.needed} of {process.n} processes, {process.processes_alive()} alive")
        return super().lacks()

    def deliverable(self, origin: int, published: Slot[Any]) -> Signed[Sent[Any]] | None:
        return None if published.certificate is None else published.certificate.message


def slot_at(page: Sequence[Slot[Any]], number: int) -> Slot[Any] | None:
    """Return the slot of message ``number`` (counted from 1), or None if the page does not have it."""
    return page[number - 1] if len(page) >= number else None


def page(book: Sequence[Page] | None, origin: int) -> Page:
    """Return a book's page for ``origin``, or an empty page if the book is unwritten or too short."""
    return book[origin] if book is not None and len(book) > origin else ()
