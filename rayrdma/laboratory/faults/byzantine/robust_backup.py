"""Attacks on the broadcast under Robust Backup, by writing books that no correct process would (P19, section 4.1).

A process's *book* is the register in which it publishes its broadcast state. The book has one page per *origin*
(sender), and a page has one slot per sequence number. A slot holds a copy of the message, the book owner's
*attestation* (a signed statement that it saw no conflicting message), or a *certificate* of f+1 attestations, where f
is the number of Byzantine processes tolerated.

The attacks on the layer above the broadcast are in `transmission`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

from rayrdma.laboratory.faults.behaviour import Behaviour, Facade
from rayrdma.model.regions import ENCODE, Value
from rayrdma.model.signatures import Signed
from rayrdma.protocols.broadcast import (
    ALL_BOOKS,
    ATTEST,
    MAX_MESSAGES_PER_ORIGIN,
    SENT,
    Attestation,
    Book,
    Certificate,
    Certified,
    Page,
    Sent,
    Slot,
    book_of,
    digest,
    max_byzantine,
    origin_budget_bytes,
    page,
    slot_at,
)
from rayrdma.protocols.transmission import Transmission

from .generic import INVALID_SIGNATURE, random_garbage
from .tampering import BookAttack, conflicting_transmission, message_of

MAX_BOOK_POLLS = 200
"""The maximum number of times that an attacker reads all books."""


class EquivocatesOverTime(BookAttack):
    """A process alternates over time between two messages for each of its sequence numbers.

    Once enough other processes have attested to either message, it may also publish a certificate for it.
    """

    name = "equivocates-over-time"

    async def run(self, value: Value) -> None:
        self.attested: dict[bytes, dict[int, Signed[Attestation]]] = {}
        await super().run(value)

    def tamper(self, book: Book) -> tuple[Any, ...]:
        own = self.process.id
        return (self.with_page(book, own, [self.rng.choice(self.alternatives(slot)) for slot in book[own]]),)

    def alternatives(self, slot: Slot[Any]) -> list[Slot[Any]]:
        """Return the slots that could be published in place of ``slot``: both messages and their certificates."""
        found = [slot, self.conflicting_slot(slot)]
        for message in filter(None, map(message_of, tuple(found))):
            name = Attestation(message.signer, message.value.number, digest(message.value))
            others = tuple(self.attested.get(name.digest, {}).values())[: max_byzantine(self.process.n)]
            if len(others) == max_byzantine(self.process.n):
                found.append(Slot(None, None, Certificate(message, (self.process.sign(ATTEST, name), *others))))
        return found

    async def attack(self) -> None:
        for _ in range(8):
            await self.random_sleep()
            for holder, book in enumerate(await self.read_from_any_memory(ALL_BOOKS)):
                for slot in page(book, self.process.id):
                    if slot.attestation is not None and holder != self.process.id:
                        self.attested.setdefault(slot.attestation.value.digest, {})[holder] = slot.attestation
            self.write_book(*self.tamper(self.book))


class EquivocatesOverMemories(BookAttack):
    """A process writes different messages for each of its sequence numbers to two halves of the memories."""

    name = "equivocates-over-memories"

    def tamper(self, book: Book) -> tuple[Any, ...]:
        return book, self.conflicting_book(book)


class ShowsGarbage(BookAttack):
    """A process writes malformed books, or messages with an invalid signature, role or signer."""

    name = "shows-garbage"

    def tamper(self, book: Book) -> tuple[Any, ...]:
        own, rng = self.process.id, self.rng
        other = rng.randrange(self.process.n)
        pages: list[Page] = [
            tuple(
                Slot(msgspec.structs.replace(message, signature=INVALID_SIGNATURE))
                for message in self.messages_of(book, own)
            ),
            tuple(Slot(msgspec.structs.replace(message, signer=other)) for message in self.messages_of(book, own)),
            tuple(Slot(self.process.sign(ATTEST, message.value)) for message in self.messages_of(book, own)),
            tuple(Slot(message) for message in self.messages_of(book, other)),
            (Slot(None),) * 3,
        ]
        shapeless = (random_garbage(rng), (), book * 2, book[: rng.randrange(len(book))])
        return (rng.choice((book, *shapeless, *(self.with_page(book, own, found) for found in pages))),)

    def messages_of(self, book: Book, origin: int) -> list[Signed[Sent[Any]]]:
        return [message for message in map(message_of, book[origin]) if message is not None]

    async def attack(self) -> None:
        for _ in range(8):
            await self.random_sleep()
            self.write_book(*self.tamper(self.book))


class SkipsNumber(BookAttack):
    """A process skips one sequence number, leaving its slot empty or filling it with the next message."""

    name = "skips-number"

    async def run(self, value: Value) -> None:
        self.skipped = self.rng.choice((1, 1, 2, 3))
        self.empty = self.rng.random() < 0.3
        await super().run(value)

    def tamper(self, book: Book) -> tuple[Any, ...]:
        own = self.process.id
        slots = list(book[own])
        for place in range(self.skipped - 1, len(slots)):
            message = message_of(slots[place])
            if message is not None:
                slots[place] = Slot(self.process.sign(SENT, Sent(place + 2, message.value.content)))
        if self.empty and len(slots) >= self.skipped:
            slots.insert(self.skipped - 1, Slot(None))
        return (self.with_page(book, own, slots),)


class ForgesCopy(BookAttack):
    """A process publishes and attests to forged copies of correct processes' past and future messages."""

    name = "forges-copy"
    FORGED_SLOTS = 8

    async def run(self, value: Value) -> None:
        self.forgeries: dict[tuple[int, int, bool], Slot[Any]] = {}
        await super().run(value)

    def tamper(self, book: Book) -> tuple[Any, ...]:
        for origin in range(self.process.n):
            if origin not in self.plan.members:
                book = self.with_page(
                    book, origin, [self.forged(book, origin, k + 1) for k in range(self.FORGED_SLOTS)]
                )
        return (book,)

    def forged(self, book: Book, origin: int, number: int) -> Slot[Any]:
        """Return a forged copy whose signature is invalid or taken from the genuine message."""
        slot = slot_at(book[origin], number)
        said = message_of(slot) if slot is not None else None
        key = origin, number, said is None
        if key not in self.forgeries:
            sent = Sent(number, self.bogus() if said is None else conflicting_transmission(said.value.content))
            message = Signed(origin, SENT, sent, INVALID_SIGNATURE if said is None else said.signature)
            claim = Attestation(origin, number, digest(sent))
            self.forgeries[key] = Slot(message, self.process.sign(ATTEST, claim))
        return self.forgeries[key]

    def begin(self, facade: Facade, value: Value) -> None:
        self.write_book(*self.tamper(self.book))
        super().begin(facade, value)


class LateSecondValue(BookAttack):
    """A process publishes a conflicting message once a correct process has copied or attested to the first.

    Each colluder signs a second message for each of its sequence numbers and shares it with the others. A lone attacker
    uses only its own messages.
    """

    name = "late-second-value"

    async def run(self, value: Value) -> None:
        self.late: dict[tuple[int, int], Slot[Any]] = {}
        await super().run(value)

    def tamper(self, book: Book) -> tuple[Any, ...]:
        for slot in book[self.process.id]:
            second = self.conflicting_slot(slot).message
            if second is not None and second not in self.plan.kept:
                self.plan.keep(second)
        for (origin, number), second_slot in self.late.items():
            slots = [*book[origin], *[Slot(None)] * (number - len(book[origin]))]
            slots[number - 1] = second_slot
            book = self.with_page(book, origin, slots)
        return (book,)

    async def attack(self) -> None:
        only_attested = self.rng.random() < 0.7
        watch = self.process.watch()
        for _ in range(MAX_BOOK_POLLS):
            books = await self.read_from_any_memory(ALL_BOOKS)
            known = len(self.late)
            for second in list(self.plan.kept):
                if isinstance(second, Signed) and isinstance(second.value, Sent):
                    self.switch_if_copied(second, books, only_attested)
            if len(self.late) > known:
                self.write_book(*self.tamper(self.book))
            await watch.changed()

    def switch_if_copied(self, second: Signed[Sent[Any]], books: Sequence[Any], only_attested: bool) -> None:
        """Start publishing the conflicting message ``second`` if a correct process has copied the original.

        If ``only_attested`` is true, that process must also have attested to the original.
        """
        origin, number = second.signer, second.value.number
        for holder, book in enumerate(books):
            slot = slot_at(page(book, origin), number)
            if slot is not None and holder not in self.plan.members and (slot.attestation or not only_attested):
                self.late[origin, number] = Slot(second)


class ForgesCertificate(BookAttack):
    """A process publishes invalid certificates.

    Their attestations are duplicated, relabelled with other processes' names, too few, for different values, or taken
    from earlier instances.
    """

    name = "forges-certificate"

    def tamper(self, book: Book) -> tuple[Any, ...]:
        for origin in range(self.process.n):
            slots = [*book[origin], Slot(None)] if origin != self.process.id else book[origin]
            book = self.with_page(book, origin, [self.forged(origin, k + 1, slot) for k, slot in enumerate(slots)])
        return (book,)

    def forged(self, origin: int, number: int, slot: Slot[Any]) -> Slot[Any]:
        """Return ``slot`` with an invalid certificate."""
        message = message_of(slot)
        if message is None:
            message = Signed(origin, SENT, Sent(number, self.bogus()), INVALID_SIGNATURE)
        elif origin == self.process.id and self.rng.random() < 0.5:
            message = self.conflicting_slot(slot).message
        assert message is not None
        own = self.process.sign(ATTEST, Attestation(origin, number, digest(message.value)))
        kept = [kept for kept in self.plan.kept if isinstance(kept, Signed) and isinstance(kept.value, Attestation)]
        need = max_byzantine(self.process.n) + 1
        attestations = self.rng.choice(
            (
                (own,) * need,
                tuple(msgspec.structs.replace(own, signer=signer) for signer in range(self.process.n)),
                (own,) * (need - 1),
                (),
                (own, *self.rng.sample(kept, min(need - 1, len(kept)))),
                tuple(self.rng.sample(kept, min(need, len(kept)))),
            )
        )
        old = [kept for kept in self.plan.kept if isinstance(kept, Certificate)]
        certificate = self.rng.choice(old) if old and self.rng.random() < 0.3 else Certificate(message, attestations)
        return msgspec.structs.replace(slot, certificate=certificate)

    async def attack(self) -> None:
        for _ in range(6):
            await self.random_sleep()
            for book in await self.read_from_any_memory(ALL_BOOKS):
                for slot in (slot for found in book or () for slot in found):
                    swollen = slot.certificate is not None and len(slot.certificate.attestations) > self.process.n
                    for kept in (slot.attestation, None if swollen else slot.certificate):
                        if kept is not None and self.rng.random() < 0.3:
                            self.plan.keep(kept)


class _AttestsAtOnce(Certified):
    """A broadcast that attests to every message at once, without scanning the books for a conflicting one."""

    def put(self, origin: int, number: int, slot: Slot[Any]) -> None:
        if slot.message is not None and slot.attestation is None:
            attestation = Attestation(origin, number, digest(slot.message.value))
            slot = Slot(slot.message, self.process.sign(ATTEST, attestation))
        super().put(origin, number, slot)


class AttestsBlindly(EquivocatesOverMemories):
    """A process writes two messages to two halves of the memories, and attests to both without a scan."""

    name = "attests-blindly"
    broadcast = _AttestsAtOnce

    def conflicting_slot(self, slot: Slot[Any]) -> Slot[Any]:
        message = super().conflicting_slot(slot).message
        if message is None:
            return slot
        attestation = Attestation(self.process.id, message.value.number, digest(message.value))
        return Slot(message, self.process.sign(ATTEST, attestation))


class FloodsBooks(BookAttack):
    """A process fills its book with many messages, long messages, or forged copies with huge sequence numbers.

    It reaches and exceeds the limit on what one origin may broadcast.
    """

    name = "floods-books"
    MAX_FLOODS = 6

    async def run(self, value: Value) -> None:
        self.left = self.MAX_FLOODS
        await super().run(value)

    def tamper(self, book: Book) -> tuple[Any, ...]:
        own, n = self.process.id, self.process.n
        kind = self.rng.choice((0, 1, 2, 3)) if self.left > 0 else 0
        self.left -= kind > 0
        if kind == 1:  # more messages than an origin may send
            far = [self.signed_slot(k, self.bogus()) for k in range(len(book[own]) + 1, MAX_MESSAGES_PER_ORIGIN + 9)]
            return (self.fit(self.with_page(book, own, [*book[own], *far])),)
        if kind == 2:  # one very long message
            long = msgspec.structs.replace(self.bogus(), history=self.bogus().history * (origin_budget_bytes(n) // 8))
            return (self.fit(self.with_page(book, own, [*book[own], self.signed_slot(len(book[own]) + 1, long)])),)
        if kind == 3:  # forged copies of another process's messages, with a huge sequence number
            far_copy = Slot(Signed((own + 1) % n, SENT, Sent(10**9, self.bogus()), INVALID_SIGNATURE))
            return (self.fit(self.with_page(book, (own + 1) % n, (far_copy,) * 2 * MAX_MESSAGES_PER_ORIGIN)),)
        return (book,)

    def signed_slot(self, number: int, content: Transmission[Any, Any]) -> Slot[Any]:
        return Slot(self.process.sign(SENT, Sent(number, content)))

    def fit(self, book: Book) -> Book:
        """Return ``book`` with its longest pages shortened until it fits in the register."""
        max_bytes = self.process.regions[book_of(self.process.id)].register_bytes
        while len(ENCODE(book)) > max_bytes:
            longest = max(range(len(book)), key=lambda origin: len(ENCODE(book[origin])))
            book = self.with_page(book, longest, book[longest][: len(book[longest]) * 3 // 4])
        return book

    async def attack(self) -> None:
        for _ in range(3):
            await self.random_sleep()
            self.write_book(*self.tamper(self.book))


class SwellsCertificate(BookAttack):
    """A process pads its certificates with repeated valid attestations until they almost fill its register.

    A process that copied such a certificate would have no space left for anything else.
    """

    name = "swells-certificate"

    async def attack(self) -> None:
        own, watch = self.process.id, self.process.watch()
        swollen = -1
        for _ in range(MAX_BOOK_POLLS):
            books = await self.read_from_any_memory(ALL_BOOKS)
            for number, slot in enumerate(self.book[own], 1):
                certificate = self.certificate(number, slot, books)
                if certificate is not None and number > swollen:
                    swollen = number
                    self.write_book(
                        self.with_page(((),) * len(self.book), own, (*self.book[own][: number - 1], certificate))
                    )
            await watch.changed()

    def certificate(self, number: int, slot: Slot[Any], books: Sequence[Any]) -> Slot[Any] | None:
        """Return a slot with a padded certificate, or None if the message has fewer than f+1 attestations so far."""
        own = self.process.id
        message = message_of(slot)
        if message is None:
            return None
        claim = Attestation(own, number, digest(message.value))
        found = {own: self.process.sign(ATTEST, claim)}
        for book in books:
            shown = slot_at(page(book, own), number)
            if shown is not None and shown.attestation is not None and shown.attestation.value == claim:
                found[shown.attestation.signer] = shown.attestation
        if len(found) <= max_byzantine(self.process.n):
            return None
        attestations = tuple(found.values())
        free_bytes = self.process.regions[book_of(own)].register_bytes - 2 * len(ENCODE(self.book[own])) - 1000
        times = max(1, free_bytes // len(ENCODE(attestations)))
        return Slot(None, None, Certificate(message, attestations * times))


BOOK_ATTACKS: tuple[type[Behaviour], ...] = (
    EquivocatesOverTime,
    EquivocatesOverMemories,
    ShowsGarbage,
    SkipsNumber,
    ForgesCopy,
    LateSecondValue,
    ForgesCertificate,
    AttestsBlindly,
    FloodsBooks,
    SwellsCertificate,
)
