"""Cheap Quorum (P19, section 4.2): a Byzantine fast path that decides in two delays with one signature, or aborts.

Assumes: Byzantine processes, with n >= 2 f_P + 1; memories that only crash, with m >= 2 f_M + 1; signatures; a write
permission that any process may revoke from the leader and none can restore. Timeouts determine only when to abort.

The leader writes a signed value, and each process countersigns it and writes that *copy*. The copies of all n processes
form a *unanimity proof*. A process that times out *panics*: it writes a flag, revokes the leader's write permission and
*aborts* with a value, which a *backup* protocol can take as its input.

Claims: in the common case, process 0 decides after one write (2 delays) and one signature, and the others decide later.
All decisions agree. If any process decided, every process that aborts does so with the decided value, and also with a
proof of it if a follower decided. This is not consensus, because all processes may abort.

Invariants, among correct processes:
    A1  all decisions are equal.
    A2  if any process decides, every process that aborts does so with the decided value.
    A3  if a follower decided, every process that aborts holds a valid unanimity proof.
    A4  all valid unanimity proofs that were ever written are for the same value.
    A5  a majority never acknowledges a write to the leader's region issued after a revocation completed.
    A6  the leader never regains its write permission.
"""

from __future__ import annotations

from typing import Any, ClassVar

from rayrdma.model.outcomes import ACK, NAK
from rayrdma.model.permissions import Permission, exclusive_writer, one_writer
from rayrdma.model.process import Process
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import ENCODE, Record, Region, Value, view
from rayrdma.model.replicated import ReplicatedMemory
from rayrdma.model.signatures import Signed
from rayrdma.model.tasks import Completion

from .sizes import MAX_PROPOSAL_BYTES, check_fits, fits

LEADER = 0
LEADERS, ALL_REGIONS = "leaders-value", "everything"
VALUE, PANIC, PROOF = range(3)
"""The indices of the three registers in each process's own region."""
VAL, COPY, UNANIMITY = "VAL", "COPY", "UNANIMITY"
"""Signature roles: for the leader's value, a follower's copy of it, and a unanimity proof."""


class Copy(Record, frozen=True):
    """The leader's signed value, countersigned by the follower that read it."""

    signed: Signed[Signed[Value]]


class Panic(Record, frozen=True):
    """The flag that a process writes when it abandons the fast path."""


class Proof(Record, frozen=True):
    """A unanimity proof: the copies of all processes, signed by the process that collected them."""

    signed: Signed[tuple[Signed[Signed[Value]], ...]]


class Evidence(Record, frozen=True):
    """The evidence for an abort value: the leader's signature and a unanimity proof, each None if it is unavailable."""

    leaders: Signed[Value] | None
    proof: Proof | None


@one_writer
def revoke_only(process: int, region: str, old: Permission, new: Permission) -> bool:
    """Allow only the change that makes the region read-only. No process, not even the leader, can undo it."""
    return new == Permission(read=old.readers | old.write)


def own_region(process: int) -> str:
    """Return the name of the region that only ``process`` may write."""
    return f"own-{process}"


class Aborted(Completion[Value]):
    """A wait that never completes. It parks an aborted process, and reports the abort value if the run blocks."""

    __slots__ = ("value",)

    def waiting_for(self) -> str:
        return f"nothing: it aborted with {self.value!r}"


class CheapQuorum(Protocol):
    """One process of Cheap Quorum.

    Attributes:
        patience: how long a process waits for the fast path before it panics, in delays (milliseconds in a live run).
        copy: the `Copy` that this process writes to its ``VALUE`` register, or None if it has none yet.
        proof: the `Proof` that this process writes to its ``PROOF`` register, or None if it has none yet.
    """

    name = "cheap-quorum"
    messages = ()
    elects = False
    byzantine = True
    goes_on = True
    patience: ClassVar[float] = 96

    def __init__(self, process: Process) -> None:
        super().__init__(process)
        self.memory = ReplicatedMemory(process)
        self.own = own_region(process.id)
        self.copy: Copy | None = None
        self.proof: Proof | None = None

    @classmethod
    def regions(cls, n: int) -> list[Region]:
        """Return the leader's region, one region per process, and a view that reads them all in one operation."""
        leaders = Region(
            LEADERS,
            registers=1,
            of=Signed[Value],
            permission=exclusive_writer(LEADER, n),
            legal_change=revoke_only,
            register_bytes=MAX_PROPOSAL_BYTES + 128,
        )
        owns = [
            Region(
                own_region(process),
                registers=3,
                of=Copy | Panic | Proof,
                permission=exclusive_writer(process, n),
                register_bytes=n * (MAX_PROPOSAL_BYTES + 256) + 128,
            )
            for process in range(n)
        ]
        return [leaders, *owns, view(ALL_REGIONS, [leaders, *owns])]

    async def propose(self, value: Value) -> None:
        check_fits(value)
        process = self.process
        if process.id == LEADER and not await self.lead(value):
            return await self.panic(value)
        # The leader is also a follower. A process that has decided keeps watching for a panic, because the backup
        # protocol needs it to take part.
        if await process.race(self.follow(), self.lose_patience()):
            await self.watch_for_panic()
        return await self.panic(value)

    async def lead(self, value: Value) -> bool:
        """Write the signed value, and decide it if the write is acknowledged. Return whether the leader decided.

        An ACK proves that the permission was not yet revoked, so any process that revokes it later will read the value.
        """
        signed = self.process.sign(VAL, value)
        if await self.memory.write(LEADERS, 0, signed) is not ACK:
            return False
        self.process.decide(value)
        return True

    async def lose_patience(self) -> bool:
        """Wait for the fast path's timeout, then return False, as `follow` does when it fails."""
        await self.process.sleep(self.patience)
        return False

    async def follow(self) -> bool:
        """Copy the leader's value, prove unanimity and decide. Return False if any process panics first."""
        process = self.process
        watch = process.watch()
        while True:
            leaders, owned = await self.look()
            if any(isinstance(registers[PANIC], Panic) for registers in owned):
                return False
            if self.copy is None:
                if leaders is not None and self.leader_signed(leaders):
                    # Remember the copy before writing it, so that an abort reports it even if the write is in flight.
                    self.copy = Copy(process.sign(COPY, leaders))
                    await self.memory.write(self.own, VALUE, self.copy)
                    continue
            elif self.proof is None:
                copies = [registers[VALUE] for registers in owned]
                if self.unanimous(copies):
                    signed = process.sign(UNANIMITY, tuple(copy.signed for copy in copies))
                    self.proof = Proof(signed)
                    await self.memory.write(self.own, PROOF, self.proof)
                    continue
            elif all(self.proves(owner, registers[PROOF]) for owner, registers in enumerate(owned)):
                # Every correct process now holds a proof, and will present it if it aborts.
                if not process.decided:
                    process.decide(self.copy.signed.value.value)
                return True
            await watch.changed()

    async def watch_for_panic(self) -> None:
        """Return once any process panics. A process that has decided must then join the backup, which needs it."""
        watch = self.process.watch()
        while True:
            _, owned = await self.look()
            if any(isinstance(registers[PANIC], Panic) for registers in owned):
                return
            await watch.changed()

    async def panic(self, value: Value) -> None:
        """Abandon the fast path, and abort with the value that a backup must keep if any process has decided."""
        process = self.process
        await self.memory.write(self.own, PANIC, Panic())
        # Revoke first, then read. Any two majorities share a memory, where an acknowledged write of the leader came
        # before the revocation, so the read sees it. In the other order, the leader could write between the two steps.
        await self.memory.change_permission(LEADERS, Permission(read=range(process.n)))
        if self.copy is not None:
            leaders = self.copy.signed.value
            return await self.abort(leaders.value, Evidence(leaders, self.proof))
        leaders = await self.memory.read(LEADERS, 0)
        if leaders is not None and self.leader_signed(leaders):
            return await self.abort(leaders.value, Evidence(leaders, None))
        return await self.abort(value, Evidence(None, None))

    async def abort(self, value: Value, evidence: Evidence) -> None:
        """Record the abort and wait forever. A composed protocol overrides this method to start its backup."""
        self.process.note("abort", (value, evidence))
        aborted = Aborted(self.process)
        aborted.value = value
        await aborted

    async def look(self) -> tuple[Any, list[tuple[Any, ...]]]:
        """Read all regions from a majority of the memories, in one operation per memory.

        Return the leader's register, and a list with the three registers of each process.
        """
        found = await self.memory.read_region(ALL_REGIONS)
        assert found is not NAK, "read permission for these regions is never revoked"
        registers = [found[1 + 3 * process : 4 + 3 * process] for process in range(self.process.n)]
        return found[0], registers

    def leader_signed(self, signed: Any) -> bool:
        """Return whether ``signed`` is a value that the leader signed in this protocol instance."""
        return isinstance(signed, Signed) and is_leader_value(self.process, signed)

    def copies(self, copy: Signed[Signed[Value]], owner: int) -> bool:
        """Return whether ``copy`` is a value that the leader signed and ``owner`` countersigned."""
        return is_valid_copy(self.process, copy, owner)

    def unanimous(self, copies: list[Any]) -> bool:
        """Return whether every process has a valid copy of the same value as this process."""
        assert self.copy is not None
        value = ENCODE(self.copy.signed.value.value)
        return all(
            isinstance(copy, Copy) and ENCODE(copy.signed.value.value) == value and self.copies(copy.signed, owner)
            for owner, copy in enumerate(copies)
        )

    def proves(self, owner: int, proof: Any) -> bool:
        """Return whether ``proof`` is a valid unanimity proof by ``owner`` for the value that this process copied."""
        if (
            not isinstance(proof, Proof)
            or proof.signed.signer != owner
            or not self.process.valid(UNANIMITY, proof.signed)
        ):
            return False
        return len(proof.signed.value) == self.process.n and self.unanimous([Copy(copy) for copy in proof.signed.value])


def is_leader_value(process: Process, signed: Signed[Value]) -> bool:
    """Return whether the leader signed this value in this protocol instance, and it is within the size limit."""
    return signed.signer == LEADER and fits(signed.value) and process.valid(VAL, signed)


def is_valid_copy(process: Process, copy: Signed[Signed[Value]], owner: int) -> bool:
    """Return whether ``copy`` is a value that the leader signed and ``owner`` countersigned."""
    return copy.signer == owner and process.valid(COPY, copy) and is_leader_value(process, copy.value)
