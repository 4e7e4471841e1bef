"""Disk Paxos (Gafni and Lamport, 2003), with the names of the TLA+ module DiskSynod.

Assumes: crash faults; n >= f_P + 1 processes; m >= 2 f_M + 1 memories ("disks"); Omega for termination; static
permissions under which every process may read and write every block.

Claims: agreement with all but one process crashed. Each phase writes and then reads, which takes 4 delays (two round
trips). A decision takes 8 delays, or 4 if a predetermined leader skips phase 1 of the first ballot. The read cannot be
skipped, because it is the only way for a leader to learn that it has no competitor.

Invariants:
    D1  in a block, mbal and bal never decrease, and bal <= mbal.
    D2  each ballot carries one value.
    D3  once (b, v) is chosen, every block with bal above b carries v. Chosen means that on a majority of the
        disks, the phase 2 block was written and the following read found no ballot above b.
    D4  all decisions are the same value, which was proposed and chosen.
    D5  in every phase, a process reads a disk only after its own write to that disk has completed.
"""

from __future__ import annotations

from rayrdma.model.outcomes import NAK
from rayrdma.model.permissions import everyone
from rayrdma.model.process import Process
from rayrdma.model.protocol import Failures, Protocol
from rayrdma.model.quorums import majority
from rayrdma.model.regions import Record, Region, Value
from rayrdma.model.tasks import Nursery

from .dissemination import Decision, decide_and_tell, learn

BLOCKS = "blocks"
FIRST_LEADER = 0
FIRST_BALLOT = 1


class Block(Record, frozen=True):
    """One process's block on a disk.

    Attributes:
        mbal: the highest ballot that the process has started.
        bal: the last ballot in which the process reached phase 2, or 0.
        inp: the value that the process proposed in ballot ``bal``.
    """

    mbal: int
    bal: int
    inp: Value


class Phase:
    """The state of one phase of a ballot: its tasks, and the blocks read so far from all disks."""

    __slots__ = ("nursery", "seen")

    def __init__(self, nursery: Nursery, own: Block) -> None:
        self.nursery = nursery
        self.seen = [own]


class DiskPaxosTwoPhase(Protocol):
    """One process of Disk Paxos that runs both phases of every ballot."""

    name = "disk-paxos-two-phase"
    messages = (Decision,)

    def __init__(self, process: Process) -> None:
        super().__init__(process)
        self.majority = majority(len(process.memories))
        self.block = Block(0, 0, None)
        self.highest_seen = 0

    @classmethod
    def regions(cls, n: int) -> list[Region]:
        """Return one region with a block per process. As in the disk model, every process may write every block."""
        return [Region(BLOCKS, registers=n, of=Block, permission=everyone(n))]

    @classmethod
    def tolerates(cls, n: int, m: int) -> Failures:
        return Failures(processes=n - 1, memories=(m - 1) // 2)

    async def propose(self, value: Value) -> None:
        await self.process.race(self.lead(value), learn(self.process))

    async def lead(self, value: Value) -> None:
        """Run ballots whenever Omega reports this process as the leader, until one of them decides."""
        process = self.process
        while not process.decided:
            await process.elected()
            if await self.choose_value(value):
                await self.commit()

    async def choose_value(self, value: Value) -> bool:
        """Run phase 1 of a new ballot and pick its value. Return False if another process has started a higher one."""
        self.block = Block(self.next_ballot(), self.block.bal, self.block.inp)  # keep bal and inp, as D3 requires
        blocks = await self.phase()
        if blocks is None:
            return False
        latest = max(blocks, key=lambda block: block.bal)
        self.block = Block(self.block.mbal, self.block.mbal, latest.inp if latest.bal > 0 else value)
        return True

    async def commit(self) -> None:
        """Run phase 2, and decide this ballot's value unless another process has started a higher ballot."""
        if await self.phase() is not None:
            decide_and_tell(self.process, self.block.inp)

    def next_ballot(self) -> int:
        """Return a ballot that is unique to this process and higher than every ballot that it has seen or used."""
        n = self.process.n
        ballot = (self.highest_seen // n + 1) * n + self.process.id + 1
        self.highest_seen = ballot
        return ballot

    async def phase(self) -> list[Block] | None:
        """Write this process's block and then read all blocks, on a majority of the disks.

        Return the blocks that were read, or None if the phase was aborted by a higher ballot or a NAK.
        """
        with self.process.nursery() as nursery:
            phase = Phase(nursery, self.block)
            for disk in self.process.memories:
                nursery.start(self.at_disk(disk, phase))
            return phase.seen if await nursery.first(self.majority) is not None else None

    async def at_disk(self, disk: int, phase: Phase) -> None:
        """Run one phase on one disk. The write must finish before the read, or two leaders could miss each other."""
        process = self.process
        if await process.write(disk, BLOCKS, process.id, self.block) is NAK:
            return phase.nursery.cancel()
        blocks = await process.read_region(disk, BLOCKS)
        if blocks is NAK:
            return phase.nursery.cancel()
        for owner, block in enumerate(blocks):
            if block is not None and owner != process.id:
                phase.seen.append(block)
                self.highest_seen = max(self.highest_seen, block.mbal)
        if self.highest_seen > self.block.mbal:
            return phase.nursery.cancel()


class DiskPaxos(DiskPaxosTwoPhase):
    """Disk Paxos with process 0 as the predetermined first leader, whose first ballot skips phase 1."""

    name = "disk-paxos"

    async def choose_value(self, value: Value) -> bool:
        process = self.process
        if process.id == FIRST_LEADER and self.highest_seen == 0:
            # This is the lowest possible ballot, so phase 1 could not find an earlier value.
            self.highest_seen = FIRST_BALLOT
            self.block = Block(FIRST_BALLOT, FIRST_BALLOT, value)
            return True
        return await super().choose_value(value)
