"""Protected Memory Paxos (P19, section 5.1).

Assumes: crash faults; n >= f_P + 1 processes; m >= 2 f_M + 1 memories; Omega for termination; dynamic permissions,
under which a memory's only writer is the process that last requested the permission.

Claims: agreement with all but one process crashed. The first decision takes 2 delays (one round trip) in the common
case, and 8 after a leader change.

This is Disk Paxos without the final read. A memory's writer holds its *exclusive* write permission, so an acknowledged
write proves that no other leader took over the memory before that write. Steps a to h refer to the paper, and are
marked in `ProtectedMemoryPaxos.at_memory`.

Invariants:
    M1  each memory has exactly one writer at any time.
    M2  a slot's minimum proposal never decreases, and accepted proposal <= minimum proposal.
    M3  at most one value is ever written with a given accepted proposal number.
    M4  once a majority has acknowledged (b, v), every value accepted with a number above b is v.
    M5  all decisions are the same proposed value, which a majority acknowledged.
    M6  if a memory acknowledges step h, its permission has not changed since this attempt's step a (or the start).
    M7  common case: a decision after 2 delays, with one write per memory, no read and no permission change.
"""

from __future__ import annotations

from rayrdma.model.outcomes import ACK, NAK
from rayrdma.model.permissions import exclusive_write_to_caller, exclusive_writer
from rayrdma.model.process import Process
from rayrdma.model.protocol import Failures, Protocol
from rayrdma.model.quorums import majority
from rayrdma.model.regions import Record, Region, Value
from rayrdma.model.tasks import Event, Nursery

from .dissemination import Decision, decide_and_tell, learn

SLOTS = "slots"
FIRST_LEADER = 0
FIRST_PROPOSAL = 1


class Slot(Record, frozen=True):
    """One process's register on a memory: the paper's (minProp, accProp, value)."""

    minimum_proposal: int
    accepted_proposal: int
    value: Value


class Attempt:
    """The state of one attempt by a leader: its proposal number, and the value that it has adopted so far."""

    __slots__ = ("accepted", "announcement", "number", "nursery", "prepared", "ready", "value", "writing")

    def __init__(self, process: Process, nursery: Nursery, announcement: Slot, value: Value) -> None:
        self.nursery = nursery
        self.announcement = announcement
        self.number = announcement.minimum_proposal
        self.value = value
        self.accepted = 0  # the proposal number under which `value` was accepted; 0 for the leader's input
        self.ready = 0
        self.writing = False
        self.prepared: Event[None] = process.event()


class ProtectedMemoryPaxos(Protocol):
    """One process of Protected Memory Paxos."""

    name = "protected-memory-paxos"
    messages = (Decision,)

    def __init__(self, process: Process) -> None:
        super().__init__(process)
        self.majority = majority(len(process.memories))
        self.highest_seen = FIRST_PROPOSAL
        # The number and value of this process's last write in step h. An announcement (step b) repeats them, and raises
        # only the minimum proposal.
        self.accepted_proposal = 0
        self.accepted_value: Value = None

    @classmethod
    def regions(cls, n: int) -> list[Region]:
        """Return a region with one slot per process. Any process may become its only writer; process 0 is the first."""
        return [
            Region(
                SLOTS,
                registers=n,
                of=Slot,
                permission=exclusive_writer(FIRST_LEADER, n),
                legal_change=exclusive_write_to_caller,
            )
        ]

    @classmethod
    def tolerates(cls, n: int, m: int) -> Failures:
        return Failures(processes=n - 1, memories=(m - 1) // 2)

    async def propose(self, value: Value) -> None:
        process = self.process
        if process.id == FIRST_LEADER == process.leader():
            # The first attempt is only step h, with the lowest number. Only process 0 may do this, and only once. It
            # has held the write permission on every memory since the start, so a memory that acknowledges the write has
            # accepted nothing else.
            self.accepted_proposal, self.accepted_value = FIRST_PROPOSAL, value
            slot = Slot(FIRST_PROPOSAL, FIRST_PROPOSAL, value)
            if await process.write_each(SLOTS, process.id, slot, need=self.majority) is ACK:
                return decide_and_tell(process, value)
        await process.race(self.lead(value), learn(process))

    async def lead(self, value: Value) -> None:
        """Make attempts whenever Omega reports this process as the leader, until one of them decides."""
        while not self.process.decided:
            await self.process.elected()
            await self.attempt(value)

    async def attempt(self, value: Value) -> None:
        """Run steps a to h on all memories in parallel, until a majority is written or one task cancels the attempt."""
        process = self.process
        # The announcement (step b) preserves what this process accepted in earlier attempts. Build it once for all
        # memories: if a slow memory got this attempt's own accepted value, step e would mistake it for another
        # leader's.
        announcement = Slot(self.next_number(), self.accepted_proposal, self.accepted_value)
        with process.nursery() as nursery:
            attempt = Attempt(process, nursery, announcement, value)
            for memory in process.memories:
                nursery.start(self.at_memory(memory, attempt))
            written = await nursery.first(self.majority)
        # Leaving the nursery fenced all tasks of this attempt, so none of them can act late.
        if written is not None:
            decide_and_tell(process, attempt.value)

    def next_number(self) -> int:
        """Return a proposal number that is unique to this process and higher than any that it has seen or used."""
        n = self.process.n
        number = (self.highest_seen // n + 1) * n + self.process.id + 1
        self.highest_seen = number
        return number

    async def at_memory(self, memory: int, attempt: Attempt) -> None:
        """Run steps a to h of the paper on one memory. Safety depends on their order (P19, lemma of section 5.1)."""
        process = self.process
        # a: take the exclusive write permission, and wait for the change to complete.
        await process.change_permission(memory, SLOTS, exclusive_writer(process.id, process.n))
        # b: announce the number. Stop on NAK, because a leader with a lower number would not see it in step d.
        if await process.write(memory, SLOTS, process.id, attempt.announcement) is NAK:
            return attempt.nursery.cancel()
        # c: read all slots, after b. An older leader's acknowledged write preceded a, so this read sees it.
        slots = await process.read_region(memory, SLOTS)
        if slots is NAK:
            return attempt.nursery.cancel()
        found = [slot for slot in slots if slot is not None]
        self.highest_seen = max([self.highest_seen, *(slot.minimum_proposal for slot in found)])
        # d: give up if another leader has announced a higher number.
        if self.highest_seen > attempt.number:
            return attempt.nursery.cancel()
        # e: adopt the value accepted with the highest number, or give up if this attempt is already writing.
        best = max(found, key=lambda slot: slot.accepted_proposal, default=attempt.announcement)
        if best.accepted_proposal > attempt.accepted:
            if attempt.writing:
                return attempt.nursery.cancel()
            attempt.accepted, attempt.value = best.accepted_proposal, best.value
        # f, g: wait until a majority of the memories has been read, which reveals any value that may be decided.
        attempt.ready += 1
        if attempt.ready == self.majority:
            attempt.prepared.set(None)
        await attempt.prepared
        attempt.writing = True
        # h: write the proposal. An ACK proves that no other leader has taken over this memory since a.
        self.accepted_proposal, self.accepted_value = attempt.number, attempt.value
        slot = Slot(attempt.number, attempt.number, attempt.value)
        if await process.write(memory, SLOTS, process.id, slot) is NAK:
            return attempt.nursery.cancel()
