"""Base classes for attacks that tamper with an honest execution of Robust Backup (P19, section 4.1).

A process's *book* is the register in which it publishes its broadcast state. The book has one page per *origin*
(sender), and a page has one slot per sequence number.

The attacks themselves are in `rayrdma.laboratory.faults.byzantine.robust_backup`, `transmission` and `preferential`.
They also apply to Preferential Paxos, and to Fast & Robust, which they force from its fast path into its backup by
*panicking*: writing the flag that makes all processes abort the fast path.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, ClassVar

import msgspec

from rayrdma.laboratory.faults.behaviour import Facade
from rayrdma.model.cached import cached_property
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import ENCODE, Record, Value
from rayrdma.model.signatures import Signed
from rayrdma.protocols.automaton import EVERYBODY, Input
from rayrdma.protocols.broadcast import SENT, Book, Certified, Sent, Slot, book_of
from rayrdma.protocols.cheap_quorum import PANIC, Evidence, Panic, own_region
from rayrdma.protocols.dissemination import Decision
from rayrdma.protocols.fast_and_robust import FastAndRobust
from rayrdma.protocols.mm_robust_paxos import MMRobustPaxos
from rayrdma.protocols.preferential_paxos import Preference, PreferentialPaxos
from rayrdma.protocols.robust_backup import RobustBackup
from rayrdma.protocols.transmission import Transmission, Transmitter

from .generic import CONFLICTING_VALUE, MemoryAttack


class Tampering(Facade):
    """A facade that lets its behaviour alter the honest execution's book before each write."""

    def __init__(self, behaviour: BookAttack) -> None:
        super().__init__(behaviour.process)
        self._behaviour = behaviour
        self._written: Any = None
        self._shown: tuple[Any, ...] = ()

    def writes(self, memory: int, region: str, register: int, value: Any) -> tuple[Any, ...]:
        if region != book_of(self.id):
            return (value,)
        if value is not self._written:  # Tamper only once per book, although it is written to each memory separately.
            self._written, self._shown = value, self._behaviour.tampered(value)
        return self._behaviour.for_memory(memory, self._shown)


class BookAttack(MemoryAttack):
    """The base class for attacks that alter an honest execution's book and make extra writes of their own.

    Attributes:
        transmitter_class: the `Transmitter` subclass that the execution uses to send and validate messages, or None for
            the honest one.
        broadcast: the `Certified` subclass that the execution uses to broadcast, or None for the honest one.
    """

    attacks: ClassVar[tuple[type[Protocol], ...]] = (RobustBackup, FastAndRobust)
    transmitter_class: ClassVar[type[Transmitter] | None] = None
    broadcast: ClassVar[type[Certified] | None] = None

    async def run(self, value: Value) -> None:
        self.book: Book = ((),) * self.process.n
        self.seconds: dict[int, Signed[Sent[Any]]] = {}
        facade = Tampering(self)
        self.facades.append(facade)
        self.begin(facade, value)
        if issubclass(self.protocol, FastAndRobust):  # Fast & Robust starts its backup only after a panic.
            await self.stay_on_fast_path(facade)
            self.write(own_region(self.process.id), PANIC, Panic())
        await self.attack()
        await self.go_on()

    def begin(self, facade: Facade, value: Value) -> None:
        protocol = self.protocol(facade)
        self.change(backup_of(protocol))
        facade.start(protocol.propose(value))

    def change(self, backup: RobustBackup | MMRobustPaxos) -> None:
        """Install the replacement transmitter and broadcast, if any, before the honest execution starts."""
        assert isinstance(backup, RobustBackup)
        if self.transmitter_class is not None:
            backup.transmitter = self.transmitter_class(backup.process, backup.of, backup.decided, backup.acceptable)
        if self.broadcast is not None:
            backup.transmitter.links = self.broadcast(backup.process, backup.transmitter._on_delivery)

    async def attack(self) -> None:
        """Make additional writes, independently of the honest execution's. By default, do nothing."""

    def tampered(self, book: Book) -> tuple[Any, ...]:
        """Remember the honest book, and return the result of `tamper` for it."""
        self.book = book
        return self.tamper(book)

    def tamper(self, book: Book) -> tuple[Any, ...]:
        """Return the books to write in place of the honest one: one for all memories, or one for each half."""
        return (book,)

    def for_memory(self, memory: int, shown: Sequence[Any]) -> tuple[Any, ...]:
        """Select the value that one memory receives, as a 1-tuple, or return () if that memory is skipped.

        If ``shown`` has one value, it goes to every memory. If it has two, each goes to one half of the memories. All
        colluding processes use the same halves.
        """
        if len(shown) == 1:
            return (shown[0],)
        if memory == self.skipped_memory:
            return ()
        return (shown[memory in self.plan.half(len(self.process.memories), "memories")],)

    @cached_property
    def skipped_memory(self) -> int | None:
        """The memory that receives neither of two conflicting values, or None if each memory receives one.

        With an odd number of memories, one in the larger half is skipped with probability 1/2. A majority can then show
        either value without the other.
        """
        memories, rng = self.process.memories, self.plan.draw("spared")
        more = [memory for memory in memories if memory not in self.plan.half(len(memories), "memories")]
        return rng.choice(more) if len(memories) > len(more) > len(memories) // 2 and rng.random() < 0.5 else None

    def write_book(self, *shown: Any) -> None:
        self.write(book_of(self.process.id), 0, *shown)

    def write(self, region: str, register: int, *values: Any) -> None:
        """Write one value to all memories, or two values to one half of the memories each."""
        for memory in self.process.memories:
            for value in self.for_memory(memory, values):
                self.process.write(memory, region, register, value)

    def with_page(self, book: Book, origin: int, changed: Sequence[Slot[Any]]) -> Book:
        """Return a copy of ``book`` in which the page of ``origin`` is replaced by ``changed``."""
        return (*book[:origin], tuple(changed), *book[origin + 1 :])

    def conflicting_slot(self, slot: Slot[Any]) -> Slot[Any]:
        """Return a slot with a conflicting message, signed by this process, for the same sequence number.

        Repeated calls for one sequence number return the same message.
        """
        message = message_of(slot)
        if message is None:
            return slot
        number = message.value.number
        if number not in self.seconds:
            content = conflicting_transmission(message.value.content)
            self.seconds[number] = self.process.sign(SENT, Sent(number, content))
        return Slot(self.seconds[number])

    def conflicting_book(self, book: Book) -> Book:
        """Return a copy of ``book`` in which each of this process's own messages is replaced by a conflicting one."""
        own = self.process.id
        return self.with_page(book, own, [self.conflicting_slot(slot) for slot in book[own]])

    def bogus(self) -> Transmission[Any, Any]:
        """Return a message that announces a decision for `CONFLICTING_VALUE` that its history does not justify."""
        value = (
            Preference(CONFLICTING_VALUE, Evidence(None, None))
            if inputs_carry_evidence(self.protocol)
            else CONFLICTING_VALUE
        )
        return Transmission(EVERYBODY, Decision(CONFLICTING_VALUE), (Input(value),))

    async def stay_on_fast_path(self, facade: Facade) -> None:
        """Stay on the fast path for a random time before the caller panics.

        Half of the time, wait for the honest execution to decide. Other processes have then probably decided too, and
        the backup must preserve their decision.
        """
        late = self.rng.random() < 0.5
        await self.random_sleep()
        for _ in range(40):
            if facade.decided or not late:
                break
            await self.process.sleep(1)


def backup_of(protocol: Any) -> RobustBackup | MMRobustPaxos:
    """Return the backup of Fast & Robust, or the protocol itself if it has a transmitter."""
    found = protocol.backup if isinstance(protocol, FastAndRobust) else protocol
    assert isinstance(found, RobustBackup | MMRobustPaxos)
    return found


def inputs_carry_evidence(protocol: type[Any]) -> bool:
    """Return whether the inputs to a protocol's backup carry evidence."""
    return issubclass(protocol, PreferentialPaxos | FastAndRobust)


def message_of(slot: Slot[Any]) -> Signed[Sent[Any]] | None:
    """Return the message in a slot or in the slot's certificate, or None if there is none."""
    return slot.message if slot.certificate is None else slot.certificate.message


def conflicting_transmission(content: Transmission[Any, Any]) -> Transmission[Any, Any]:
    """Return a conflicting message: one with a different value or, if it has no value, a different receiver."""
    changed: Transmission[Any, Any] = _with_value(content, CONFLICTING_VALUE)
    if ENCODE(changed) != ENCODE(content):
        return changed
    return msgspec.structs.replace(content, to=0 if content.to == EVERYBODY else EVERYBODY)


def _with_value(found: Any, value: Value) -> Any:
    if isinstance(found, tuple):
        return tuple(_with_value(part, value) for part in found)
    if isinstance(found, Record):
        fields = {field: _with_value(getattr(found, field), value) for field in found.__struct_fields__}
        if fields.get("value") is not None and not isinstance(fields["value"], Record | tuple):
            fields["value"] = value
        return type(found)(**fields)
    return found
