"""Byzantine behaviours that work against any protocol."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import msgspec

from rayrdma.laboratory.faults.behaviour import Behaviour, Facade
from rayrdma.model.outcomes import NAK
from rayrdma.model.permissions import Permission, everyone, exclusive_writer
from rayrdma.model.regions import ENCODE, Record, Region, Value

CONFLICTING_VALUE = "another"
"""The conflicting value that a Byzantine process proposes in addition to its real input."""
FLOOD_MESSAGES_PER_BROADCAST = 60
INVALID_SIGNATURE = bytes(64)
"""An invalid signature, used for forgeries."""


class MemoryAttack(Behaviour):
    """The base class for attacks on protocols that use memories."""

    async def random_sleep(self) -> None:
        """Sleep for a random time, so that the attack is not tied to a particular schedule."""
        await self.process.sleep(self.rng.randrange(1, 40))

    async def read_from_any_memory(self, region: str) -> list[Any]:
        """Read a region from the first memory that responds. Return its registers, or [] if the read is refused."""
        process = self.process
        (found,) = await process.first(1, [process.read_region(memory, region) for memory in process.memories])
        return [] if found is NAK else list(found)


class Silent(Behaviour):
    """A process that never sends or writes anything. Unlike a crash, the failure is never detected."""

    name = "silent"

    async def run(self, value: Value) -> None:
        await self.process.event()


class Distorting(Behaviour):
    """The base class for behaviours that run the protocol honestly but alter its messages and writes."""

    async def run(self, value: Value) -> None:
        self.act(_Distorted(self), value)
        await self.go_on(self.hear)

    def hear(self, sender: int, message: Record) -> None:
        """Observe an incoming message, which the honest execution also receives. By default, do nothing."""

    def outgoing(self, to: int, message: Record) -> Iterable[tuple[int, Record]]:
        yield to, message

    def writes(self, memory: int, region: str, register: int, value: Any) -> tuple[Any, ...]:
        return (value,)


class _Distorted(Facade):
    def __init__(self, behaviour: Distorting) -> None:
        super().__init__(behaviour.process)
        self._behaviour = behaviour

    def outgoing(self, to: int, message: Record) -> Iterable[tuple[int, Record]]:
        return self._behaviour.outgoing(to, message)

    def writes(self, memory: int, region: str, register: int, value: Any) -> tuple[Any, ...]:
        return self._behaviour.writes(memory, region, register, value)


class SelectiveSilence(Distorting):
    """A process that is honest towards half of the processes and memories, and silent towards the rest."""

    name = "selective-silence"

    def outgoing(self, to: int, message: Record) -> Iterable[tuple[int, Record]]:
        if to == self.process.id or to not in self.plan.half(self.process.n):
            yield to, message

    def writes(self, memory: int, region: str, register: int, value: Any) -> tuple[Any, ...]:
        return () if memory in self.plan.half(len(self.process.memories), "memories") else (value,)


class _Face(Facade):
    """One of an equivocating process's two executions.

    It communicates only with its half of the processes and memories, and with the other Byzantine processes.
    """

    def __init__(self, behaviour: Behaviour, side: bool) -> None:
        super().__init__(behaviour.process)
        members = frozenset(behaviour.plan.members)
        half, memories = behaviour.plan.half(self.n), behaviour.plan.half(len(self.memories), "memories")
        self._audience = members | {id for id in range(self.n) if (id in half) == side}
        self._memories = {memory for memory in self.memories if (memory in memories) == side}

    def outgoing(self, to: int, message: Record) -> Iterable[tuple[int, Record]]:
        if to in self._audience:
            yield to, message

    def writes(self, memory: int, region: str, register: int, value: Any) -> tuple[Any, ...]:
        return (value,) if memory in self._memories else ()

    def hears(self, sender: int) -> bool:
        return sender in self._audience


class Equivocate(Behaviour):
    """A process that runs two honest executions with different inputs, each facing half of the system.

    Colluding processes use the same halves, and both of their executions communicate with each other.
    """

    name = "equivocate"

    def other(self, value: Value) -> Value:
        """Return the input of the second execution."""
        return CONFLICTING_VALUE

    async def run(self, value: Value) -> None:
        for side, proposed in ((False, value), (True, self.other(value))):
            self.act(_Face(self, side), proposed)
        await self.go_on()


class EquivocateInBits(Equivocate):
    """A variant of `Equivocate` for binary consensus: the second execution proposes the opposite bit."""

    name = "equivocate-in-bits"

    def other(self, value: Value) -> Value:
        return int(value == 0)


class Replays(Distorting):
    """A process that replays old messages and values, from this instance or earlier ones.

    It follows each honest message with two old ones, and sometimes writes an old value in place of the honest one.
    """

    name = "replay"

    def hear(self, sender: int, message: Record) -> None:
        self.plan.keep(message)

    def outgoing(self, to: int, message: Record) -> Iterable[tuple[int, Record]]:
        self.plan.keep(message)
        yield to, message
        for _ in range(2):
            yield to, self.rng.choice(self.plan.kept)

    def writes(self, memory: int, region: str, register: int, value: Any) -> tuple[Any, ...]:
        self.plan.keep(value)
        kept = [kept for kept in self.plan.kept if isinstance(kept, Record) == isinstance(value, Record)]
        old = self.rng.choice(kept) if kept and self.rng.random() < 0.3 else value
        return (_if_it_fits(old, self.process.regions[region], value),)


class Mutate(Distorting):
    """A process that slightly changes one value, ballot, round or signature in half of its messages and writes."""

    name = "mutate"

    def outgoing(self, to: int, message: Record) -> Iterable[tuple[int, Record]]:
        yield to, _mutate_half(message, self.rng)

    def writes(self, memory: int, region: str, register: int, value: Any) -> tuple[Any, ...]:
        return (_if_it_fits(_mutate_half(value, self.rng), self.process.regions[region], value),)


class AddMutated(Distorting):
    """A process that sends a mutated message before each honest one, and mutates half of its writes.

    The honest message is sent too, because a process that sends only invalid messages is often equivalent to a silent
    one. Each mutation depends only on the content and its destination, so a shrunk run produces the same mutations.
    """

    name = "add-mutated"

    def outgoing(self, to: int, message: Record) -> Iterable[tuple[int, Record]]:
        yield to, mutate(message, self.plan.draw(f"{to}/{message}"))
        yield to, message

    def writes(self, memory: int, region: str, register: int, value: Any) -> tuple[Any, ...]:
        lie = _mutate_half(value, self.plan.draw(f"{memory}/{region}/{register}/{value}"))
        return (_if_it_fits(lie, self.process.regions[region], value),)


class Flood(Mutate):
    """A process that follows each honest message with many mutated copies, and mutates half of its writes."""

    name = "flood"

    def outgoing(self, to: int, message: Record) -> Iterable[tuple[int, Record]]:
        yield to, message
        for _ in range(FLOOD_MESSAGES_PER_BROADCAST // self.process.n):
            yield to, mutate(message, self.rng)


class Noise(Record, frozen=True):
    """A message type that no protocol expects."""

    anything: Any


class Garbage(Behaviour):
    """A process that sends and writes malformed data: wrong types, wrong shapes and deeply nested lists."""

    name = "garbage"

    async def run(self, value: Value) -> None:
        process = self.process
        regions = [region for region in process.regions.values() if not region.covers]
        while True:
            for to in range(process.n):
                process.send(to, Noise(random_garbage(self.rng)))
            for region in regions:
                for memory in process.memories:
                    register = self.rng.randrange(region.registers)
                    written = process.write(
                        memory, region.name, register, _if_it_fits(random_garbage(self.rng), region, None)
                    )
                    await process.first(1, [written, process.sleep(9)])
            await process.sleep(5)
            if self.rng.random() < 0.1:
                return


class GrabPermissions(Behaviour):
    """A process that repeatedly tries to change every region's permission on every memory, and to write there."""

    name = "grab"

    async def run(self, value: Value) -> None:
        process = self.process
        nobody = Permission()
        for _ in range(4):
            for wanted in (exclusive_writer(process.id, process.n), everyone(process.n), nobody):
                for region in process.regions.values():
                    asked = [process.change_permission(memory, region.name, wanted) for memory in process.memories]
                    await process.first(1, [*asked, process.sleep(9)])
                    for memory in process.memories:
                        register = self.rng.randrange(region.registers)
                        process.write(memory, region.name, register, _if_it_fits(value, region, None))
            await process.sleep(3)


GENERIC: tuple[type[Behaviour], ...] = (
    Silent,
    SelectiveSilence,
    Equivocate,
    Replays,
    AddMutated,
    Garbage,
    GrabPermissions,
)
UNSEARCHED_BEHAVIOURS: tuple[type[Behaviour], ...] = (Mutate, Flood, EquivocateInBits)
"""Behaviours that run only when named. Searches skip them as redundant, or as fitting too few protocols."""


def _if_it_fits(lie: Any, region: Region, otherwise: Any) -> Any:
    """Return the falsified value ``lie`` if it fits in one of the region's registers, or else the fallback.

    The size limit binds Byzantine processes too, so an oversized write would raise an error instead of attacking.
    """
    return lie if len(ENCODE(lie)) <= region.register_bytes else otherwise


def _mutate_half(value: Any, rng: Any) -> Any:
    return mutate(value, rng) if rng.random() < 0.5 else value


def mutate(value: Any, rng: Any) -> Any:
    """Return a copy of ``value`` with a small change to one randomly chosen, possibly nested, part."""
    if isinstance(value, Record):
        fields = value.__struct_fields__
        if not fields:
            return value
        field = rng.choice(fields)
        return msgspec.structs.replace(value, **{field: mutate(getattr(value, field), rng)})
    if isinstance(value, list | tuple) and value:
        place = rng.randrange(len(value))
        return type(value)(mutate(part, rng) if i == place else part for i, part in enumerate(value))
    if isinstance(value, bool) or value is None:
        return rng.choice((None, True, False, 0))
    if isinstance(value, int | float):
        return max(0, int(value) + rng.choice((-1, 1, 2, 1_000_000)))
    if isinstance(value, bytes):
        return bytes(rng.choice((value[:-1], value[::-1], value + b"\0", b"")))
    return rng.choice((CONFLICTING_VALUE, f"{value}'", "", str(value)[:-1]))


def random_garbage(rng: Any) -> Any:
    """Return a random value of arbitrary shape that msgpack can encode."""
    nest: Any = []
    for _ in range(rng.randrange(30)):
        nest = [nest]
    return rng.choice(
        (None, -1, 2**63, 0.5, "", "x" * 200, b"\xff" * 40, [], ["Slot"], ["Slot", "a", "b", "c"], {"a": 1}, nest)
    )
