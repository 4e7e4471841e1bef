"""Attacks on Cheap Quorum (P19, section 4.2).

In Cheap Quorum the leader writes a signed value, and each process writes a signed *copy* of it to its own region. The
copies of all n processes form a *unanimity proof*. A process *panics* to make everyone abort. `CONFLICTING_VALUE` is
the conflicting value that attackers use.
"""

from __future__ import annotations

from abc import abstractmethod
from typing import Any

from rayrdma.laboratory.faults.behaviour import Behaviour, Facade
from rayrdma.model.permissions import Permission
from rayrdma.model.process import Process
from rayrdma.model.regions import Value
from rayrdma.model.signatures import Signed
from rayrdma.protocols.cheap_quorum import (
    ALL_REGIONS,
    COPY,
    LEADER,
    LEADERS,
    PANIC,
    PROOF,
    UNANIMITY,
    VAL,
    VALUE,
    CheapQuorum,
    Copy,
    Panic,
    Proof,
    own_region,
)

from .generic import CONFLICTING_VALUE, INVALID_SIGNATURE, MemoryAttack


def signed(process: Process, value: Value) -> Signed[Value]:
    """Return ``value`` with the leader's signature, which is invalid unless ``process`` is the leader."""
    return process.sign(VAL, value) if process.id == LEADER else Signed(LEADER, VAL, value, INVALID_SIGNATURE)


class CheapQuorumAttack(MemoryAttack):
    """The base class for attacks on Cheap Quorum. With probability 1/2, the attacker also runs an honest follower."""

    leads = False
    attacks = (CheapQuorum,)

    async def run(self, value: Value) -> None:
        protocol = self.protocol
        assert issubclass(protocol, CheapQuorum)
        if self.rng.random() < 0.5:
            facade = Facade(self.process)
            facade.start(protocol(facade).follow())
        await self.attack(value)
        await self.process.event()

    @abstractmethod
    async def attack(self, value: Value) -> None:
        """Perform the attack. ``value`` is this process's input."""

    def put(self, region: str, register: int, *values: Any) -> None:
        """Write one value to all memories, or two values to one half of the memories each.

        All colluding processes split the memories into the same halves.
        """
        half = self.plan.half(len(self.process.memories), "memories")
        for memory in self.process.memories:
            self.process.write(memory, region, register, values[memory in half if len(values) > 1 else 0])

    def put_own(self, register: int, *values: Any) -> None:
        """Write to a register in this process's own region: one value to all memories, or two to one half each."""
        self.put(own_region(self.process.id), register, *values)

    def copy(self, leaders: Signed[Value]) -> Copy:
        return Copy(self.process.sign(COPY, leaders))

    async def prove(self, looks: int) -> None:
        """Poll until every process has written a copy, then publish the copies as a proof.

        The copies need not be of the same value. ``looks`` is the maximum number of polls.
        """
        for _ in range(looks):
            await self.random_sleep()
            copies = (await self.read_from_any_memory(ALL_REGIONS))[1 + VALUE :: 3]
            if copies and all(isinstance(copy, Copy) for copy in copies):
                return self.put_own(PROOF, Proof(self.process.sign(UNANIMITY, tuple(copy.signed for copy in copies))))

    async def poll_leader_value(self) -> Signed[Value] | None:
        """Poll a few times for the leader's signed value and return it, or None if it does not appear."""
        for _ in range(8):
            found = await self.read_from_any_memory(ALL_REGIONS)
            if found and found[0] is not None:
                leaders: Signed[Value] = found[0]
                return leaders
            await self.process.sleep(3)
        return None


class LeaderSplits(CheapQuorumAttack):
    """The leader writes two different signed values, and its copies of them, to two halves of the memories."""

    name = "leader-splits"
    leads = True

    async def attack(self, value: Value) -> None:
        one, other = signed(self.process, value), signed(self.process, CONFLICTING_VALUE)
        self.put(LEADERS, 0, one, other)
        await self.random_sleep()
        self.put_own(VALUE, self.copy(one), self.copy(other))


class LeaderOverwrites(CheapQuorumAttack):
    """The leader writes a signed value, its copy and a proof, and later overwrites them with another value's."""

    name = "leader-overwrites"
    leads = True

    async def attack(self, value: Value) -> None:
        for proposed in (value, CONFLICTING_VALUE):
            leaders = signed(self.process, proposed)
            self.put(LEADERS, 0, leaders)
            self.put_own(VALUE, self.copy(leaders))
            await self.prove(self.rng.choice((1, 6)))


class LeaderWritesFew(CheapQuorumAttack):
    """The leader writes its value to only a minority of the memories."""

    name = "leader-writes-few"
    leads = True

    async def attack(self, value: Value) -> None:
        leaders = signed(self.process, value)
        for memory in range((len(self.process.memories) - 1) // 2):
            self.process.write(memory, LEADERS, 0, leaders)
        self.put_own(VALUE, self.copy(leaders))


class LeaderOnlySigns(CheapQuorumAttack):
    """The leader never writes its value, but publishes copies of two different values that it signed."""

    name = "leader-only-signs"
    leads = True

    async def attack(self, value: Value) -> None:
        self.put_own(VALUE, self.copy(signed(self.process, value)), self.copy(signed(self.process, CONFLICTING_VALUE)))


class LeaderPanics(CheapQuorumAttack):
    """The leader writes its value and panics immediately."""

    name = "leader-panics"
    leads = True

    async def attack(self, value: Value) -> None:
        self.put(LEADERS, 0, signed(self.process, value))
        self.put_own(PANIC, Panic())


class CopiesForgery(CheapQuorumAttack):
    """A follower publishes a forged copy.

    Either the leader never signed the copied value, or the copy has another process's name or an invalid signature.
    """

    name = "copies-forgery"

    async def attack(self, value: Value) -> None:
        leaders = await self.poll_leader_value()
        if leaders is None or self.rng.random() < 0.5:
            self.put_own(VALUE, self.copy(Signed(LEADER, VAL, CONFLICTING_VALUE, INVALID_SIGNATURE)))
        else:
            own = self.process.sign(COPY, leaders)
            other = Signed((self.process.id + 1) % self.process.n, COPY, leaders, own.signature)
            self.put_own(VALUE, Copy(self.rng.choice((other, Signed(own.signer, COPY, leaders, INVALID_SIGNATURE)))))
        await self.prove(8)


class CopiesTwice(CheapQuorumAttack):
    """A follower writes different copies to two halves of the memories, and later swaps them."""

    name = "copies-twice"

    async def attack(self, value: Value) -> None:
        leaders = await self.poll_leader_value() or signed(self.process, value)
        forged = self.copy(signed(self.process, CONFLICTING_VALUE))
        self.put_own(VALUE, self.copy(leaders), forged)
        await self.random_sleep()
        self.put_own(VALUE, forged, self.copy(leaders))


class FakesPanic(CheapQuorumAttack):
    """A follower panics for no reason at a random time."""

    name = "fakes-panic"

    async def attack(self, value: Value) -> None:
        await self.random_sleep()
        self.put_own(PANIC, Panic())


class Revokes(CheapQuorumAttack):
    """A follower silently revokes the leader's write permission on random memories at a random time."""

    name = "revokes"

    async def attack(self, value: Value) -> None:
        if self.rng.random() < 0.5:
            await self.random_sleep()
        for memory in self.process.memories:
            if self.rng.random() < 0.6:
                self.process.change_permission(memory, LEADERS, Permission(read=range(self.process.n)))


class ForgesProof(CheapQuorumAttack):
    """A follower publishes invalid unanimity proofs.

    A proof repeats the follower's own copy, relabels it with every process's name, has too few copies, or is for
    another value.
    """

    name = "forges-proof"

    async def attack(self, value: Value) -> None:
        leaders = await self.poll_leader_value() or signed(self.process, value)
        own = self.copy(leaders)
        self.put_own(VALUE, own)
        other = self.copy(signed(self.process, CONFLICTING_VALUE))
        named = [Signed(signer, COPY, leaders, own.signed.signature) for signer in range(self.process.n)]
        claims = [(own.signed,) * self.process.n, (own.signed,), tuple(named), (other.signed,) * self.process.n, ()]
        for copies in self.rng.sample(claims, 3):
            self.put_own(PROOF, Proof(self.process.sign(UNANIMITY, copies)))
            await self.random_sleep()


class ReplaysProof(CheapQuorumAttack):
    """A follower replays signed values, copies and proofs that it read from memory in an earlier instance."""

    name = "replays-proof"

    async def attack(self, value: Value) -> None:
        for old in self.plan.kept[-8:]:
            if isinstance(old, Signed):
                self.put(LEADERS, 0, old)
            else:
                self.put_own(VALUE if isinstance(old, Copy) else PROOF, old)
            await self.random_sleep()
        for _ in range(4):
            for found in await self.read_from_any_memory(ALL_REGIONS):
                if isinstance(found, Signed | Copy | Proof):
                    self.plan.keep(found)
            await self.random_sleep()


CHEAP_QUORUM_ATTACKS: tuple[type[Behaviour], ...] = (
    LeaderSplits,
    LeaderOverwrites,
    LeaderWritesFew,
    LeaderOnlySigns,
    LeaderPanics,
    CopiesForgery,
    CopiesTwice,
    FakesPanic,
    Revokes,
    ForgesProof,
    ReplaysProof,
)
