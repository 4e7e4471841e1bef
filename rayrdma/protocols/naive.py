"""Three deliberately incorrect protocols that decide in 2 delays over registers with static permissions.

Theorem 6.1 of P19 says that with static permissions, no consensus algorithm over registers that tolerates one process
crash can decide in 2 delays, even if no memory fails. A process that decides after 2 delays issued its writes before it
learned anything. If an adversary delays those writes, the others cannot distinguish that from a crash at the start, and
they decide a different value.

Each protocol here looks correct until it meets that adversary (`rayrdma impossibility`).
"""

from __future__ import annotations

from rayrdma.model.outcomes import ACK
from rayrdma.model.permissions import everyone
from rayrdma.model.protocol import Protocol
from rayrdma.model.quorums import majority
from rayrdma.model.regions import Record, Region, Value

from .disk_paxos import DiskPaxosTwoPhase
from .dissemination import Decision, decide_and_tell, learn

SLOTS, PROPOSED = "slots", "proposed"
LEASE_DELAYS = 64.0
"""How long a new leader waits before it assumes that the first leader has decided or crashed.

The unit is delays, or milliseconds in a live run.
"""


class Proposed(Record, frozen=True):
    """The value that a process proposes, as stored in its slot."""

    value: Value


class WriteAndLook(Protocol):
    """Write the process's slot while reading the others', and decide if they are empty; otherwise run Disk Paxos.

    Each process's slot (register) is on a single memory, which is assumed not to fail, so that all operations run in
    parallel.
    """

    name = "naive-write-and-look"
    messages = (Decision,)

    @classmethod
    def regions(cls, n: int) -> list[Region]:
        """Return Disk Paxos's blocks, and a region with one slot per process."""
        return [*DiskPaxosTwoPhase.regions(n), Region(PROPOSED, registers=n, of=Proposed, permission=everyone(n))]

    async def propose(self, value: Value) -> None:
        await self.process.race(self.look(value), learn(self.process))

    async def look(self, value: Value) -> None:
        """Once elected, write this process's slot and read all others in one round trip, then decide or fall back."""
        process = self.process
        await process.elected()
        asked = []
        for owner in range(process.n):
            memory = owner % len(process.memories)
            if owner == process.id:
                asked.append(process.write(memory, PROPOSED, owner, Proposed(value)))
            else:
                asked.append(process.read(memory, PROPOSED, owner))
        found = await process.first(process.n, asked)
        if all(answer is ACK or answer is None for answer in found):
            decide_and_tell(process, value)
        else:
            await DiskPaxosTwoPhase(process).lead(value)


class WriteAndDecide(Protocol):
    """The first attempt of Protected Memory Paxos without its permissions. A majority of ACKs decides."""

    name = "naive-write-and-decide"
    messages = (Decision,)

    @classmethod
    def regions(cls, n: int) -> list[Region]:
        """Return a region with one slot per process. Every process may write every slot."""
        return [Region(SLOTS, registers=n, of=Proposed, permission=everyone(n))]

    async def propose(self, value: Value) -> None:
        await self.process.race(self.lead(value), learn(self.process))

    async def lead(self, value: Value) -> None:
        """Once elected, adopt any earlier value and write it. Process 0 skips the read, assuming that it is first."""
        process = self.process
        await process.elected()
        if process.id > 0:
            value = await self.find(value)
        await self.write(value)

    async def find(self, value: Value) -> Value:
        """Read a majority of the memories, and return a value found there, or ``value`` if all slots are empty."""
        process = self.process
        need = majority(len(process.memories))
        asked = [process.read_region(memory, SLOTS) for memory in process.memories]
        for slots in await process.first(need, asked):
            for slot in slots:
                if slot is not None:
                    value = slot.value
        return value

    async def write(self, value: Value) -> None:
        """Write ``value`` to all memories in one round trip, and decide it if a majority acknowledges."""
        process = self.process
        need = majority(len(process.memories))
        if await process.write_each(SLOTS, process.id, Proposed(value), need) is ACK:
            decide_and_tell(process, value)


class Lease(WriteAndDecide):
    """Like `WriteAndDecide`, but a new leader waits out a lease, and assumes that process 0 has decided or crashed."""

    name = "naive-lease"

    async def find(self, value: Value) -> Value:
        await self.process.sleep(LEASE_DELAYS)
        return await super().find(value)


NAIVE: tuple[type[Protocol], ...] = (WriteAndLook, WriteAndDecide, Lease)
"""The three incorrect protocols."""
