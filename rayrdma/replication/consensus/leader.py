"""One term of a leader: it takes the memories over, and decides slot after slot, by one write a memory."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from enum import Enum, auto

from rayrdma.model.operations import OPERATION_DELAYS
from rayrdma.model.outcomes import ACK, NAK, Outcome
from rayrdma.model.permissions import exclusive_writer
from rayrdma.model.quorums import majority
from rayrdma.model.regions import ENCODE
from rayrdma.model.tasks import Completion, Event, Signal
from rayrdma.replication.consensus.entries import LOG, NOTES, NOTES_EACH, PUBLISHED, Batch, Entry, Request, read_batch
from rayrdma.replication.consensus.reads import Reads
from rayrdma.replication.consensus.requests import Answer, Requests
from rayrdma.replication.consensus.sessions import RequestRefused
from rayrdma.replication.consensus.state import ReplicaState

FIRST_NUMBER = 1
PAUSE = 3.0
"""In delays, or ms. For so long nothing must follow before a leader publishes how far it is, and so long it waits
after it was refused."""
PATIENCE = 15.0
"""So long a leader that needs room waits for somebody else's snapshot."""

SMALL = 1 << 17
"""Bytes of a state up to which a leader that needs room does not wait, for its own snapshot takes no time."""
COPIED = 50_000
"""Bytes of a state that a process copies in a delay, or ms, at the least. Others leave it some time before they do
so themselves; the leader most, for then all callers wait."""


class MemoryState(Enum):
    """What a leader is doing with one memory."""

    JOINING = auto()
    """It takes the permission to write there, and reads all that is there."""
    CATCHING_UP = auto()
    """It writes there what the memory lacks."""
    CURRENT = auto()
    """The memory lacks nothing, and gets each new slot at once, in one call with the others."""
    REFUSED = auto()
    """A write was refused, so another process has taken the permission. Nothing is written there for a while."""


class MemoryProgress:
    """How far the log is on one memory, as a leader knows it. All numbers are slots.

    Attributes:
        next: the first one that may be missing there. It is not kept up to date while the memory is `CURRENT`.
        right: up to here the memory has what is or will be decided.
        whole: below this one the memory's ring has gaps, and nothing may be said there about what is decided.
        entries: what was found there when it was joined.
        idle: completes with the next write, while the memory is `CURRENT`.
        slot: the one that is being written; 0: the promise, once more.
        read: the number of the last read that came before this write was sent.
        confirmed: the same of the last write that was acked.
    """

    def __init__(self, memory: int, base: int, state: MemoryState) -> None:
        self.memory = memory
        self.state = state
        self.next = base + 1
        self.right = base
        self.whole = 0
        self.entries: Sequence[Entry | None] = ()
        self.idle: Event[Completion[Outcome]]
        self.slot = self.read = self.confirmed = 0


class Leader:
    """One term of a process as the leader. Its number is used by nobody else, and never again.

    Args:
        full: happens when there will soon be no room: then this process has to know of snapshots, its own and others'.
        moved: is called in the step in which the log goes on on other memories.

    Attributes:
        seen: the highest number of a term that it has seen.
        last: the last slot that was begun; all before are decided.
        commit: the last one that is decided, and applied here.
        tail: the last one that was there when the term began.
        needs: what this process has to have applied before it can lead.
        looks: whether it has to know of snapshots, for there will soon be no room.
    """

    def __init__(
        self, state: ReplicaState, requests: Requests, number: int, full: Signal, moved: Callable[[], None]
    ) -> None:
        self.state = state
        self.requests = requests
        self.process = process = state.process
        self.ring = state.shape.ring
        self.number = self.seen = number
        self.memories = state.sessions.memories
        self.majority = majority(len(self.memories.memories))
        self.base = self.last = self.commit = self.tail = self.memories.base
        self.needs = 0
        self.over = False
        self.looks = False
        self.prepared: Event[None] = process.event()
        # Process 0 may write everywhere from the start.
        first = MemoryState.CATCHING_UP if number == FIRST_NUMBER else MemoryState.JOINING
        self.progresses = [MemoryProgress(memory, self.base, first) for memory in self.memories.memories]
        self.reads = Reads(process, self.majority)
        self._log: dict[int, bytes] = {}
        self._proposed: Batch | None = None  # the last slot, if this term began it
        self._found: dict[int, Sequence[Entry | None]] = {}
        self._idle: dict[int, MemoryProgress] = {}  # those that lack nothing, by their memory
        self._enough = 0  # up to this slot there is room, and more
        self._acked: set[int] = set()  # the memories that have acked slot commit + 1
        self._full = full
        self._moved = moved
        self._resting = process.signal()  # nothing is left to be decided
        self._began = 0  # how deep this process was when it began the open slot, or the term

    async def run(self) -> None:
        """Lead until something shows that another process does."""
        with self.process.nursery() as self._nursery:
            if self.number == FIRST_NUMBER:  # process 0 may write everywhere from the start
                self.state.clock.end_wait()
                self.prepared.set(None)
            self._nursery.start(self.publish())
            self._nursery.start(self.make_room())
            for progress in self.progresses:
                self._nursery.start(self.keep(progress))
                self._nursery.start(self.doubt(progress.memory))
            await self._nursery.first(1)
        # L1: here every task of this term is fenced, and none of them sends an operation again.

    def give_up(self) -> None:
        """End the term."""
        self.over = True
        self._nursery.cancel()
        self.reads.dismiss()

    async def keep(self, progress: MemoryProgress) -> None:
        """Join a memory, and write there whatever it lacks; if that is refused, join it again."""
        while True:
            if progress.state is MemoryState.JOINING and not await self.join(progress):
                return self.give_up()
            progress.state = MemoryState.CATCHING_UP
            while await self.write_next(progress):
                if self.over:
                    return None
                self.propose()
            progress.state = MemoryState.REFUSED  # the other memories go on
            await self.process.sleep(PAUSE)
            if self.process.leader() != self.process.id:
                return self.give_up()
            progress.state = MemoryState.JOINING  # else the memory would have gaps (L5)

    async def doubt(self, memory: int) -> None:
        """Who has nothing to write is not refused: look whether another process has led meanwhile.

        That one may have moved the log, and died before anybody else was told of the new memories.
        """
        process, watch = self.process, self.process.watch(memory)
        while True:
            await watch.changed()
            await process.sleep(PATIENCE)
            while self.last > self.commit or not self.prepared.done:
                await self._resting.next()
            promises = await process.read_range(memory, LOG, 0, process.n)
            if any(promise is not None and promise > self.number for promise in promises):
                return self.give_up()

    async def join(self, progress: MemoryProgress) -> bool:
        """Steps a to d on one memory, and what follows for it; False: another process leads. The order is the proof."""
        process, memory = self.process, progress.memory
        # a: take the exclusive write permission, and wait until that is done (L1).
        await process.change_permission(memory, LOG, exclusive_writer(process.id, process.n))
        if not self.prepared.done:
            self._began = process.current.depth - OPERATION_DELAYS
        # b: promise. Refused, it must not go on: a lower number would not meet this one in its step d.
        if await process.write(memory, LOG, process.id, self.number) is NAK:
            return False
        # c: read everything, after b was acked. What was acked to an older leader came before a: it is seen here (L3).
        found = await process.read_range(memory, LOG, 0, process.n + self.ring)
        progress.entries = found[process.n :]
        promises = [promise for promise in found[: process.n] if promise is not None]
        entries = [entry for entry in progress.entries if entry is not None]
        self.seen = max(self.seen, *promises, *(entry.number for entry in entries))
        # d: somebody has a higher number.
        if self.seen > self.number:
            return False
        if not self.prepared.done:
            self._found[memory] = progress.entries
            if len(self._found) == self.majority and not self.adopt():
                return False
            await self.prepared
        # L5: all up to its highest commit index is right on this memory; what is above is written again.
        progress.next = max(self.base, min(self.commit, max((entry.commit for entry in entries), default=0))) + 1
        progress.right, progress.whole = progress.next - 1, 0
        return True

    def adopt(self) -> bool:
        """Take over the log from what a majority holds; False: this process can not lead now.

        From that alone: a newer leader may have taught this process more, while an undecided entry still stands there.
        """
        found = [entry for entries in self._found.values() for entry in entries if entry is not None]
        last = max((entry.index for entry in found), default=self.base)
        if self.state.applied < last - self.ring:
            self.needs = last - self.ring
            return False
        if self.state.applied > last:  # it has learned from a newer leader
            return False
        for entry in sorted(found, key=lambda entry: entry.number):
            if entry.index > last - self.ring:
                self._log[entry.index] = entry.batch  # L3: that of the highest number stays
        # L4: at most one slot is open. It is written again, with this number.
        self.last = self.tail = last
        self.advance(max((entry.commit for entry in found), default=self.base))
        if self.over:
            return False
        self.state.clock.end_wait()
        self.prepared.set(None)
        self.propose()
        return True

    async def write_next(self, progress: MemoryProgress) -> bool:
        """Write the next slots that a memory lacks: whether that was acked."""
        slot = progress.next
        if slot <= self.last:
            if slot <= self.last - self.ring:  # what is missing is not in the ring any more: write all of it anew,
                slot = progress.next = self.last - self.ring + 1  # and claim nothing before the last of it is written
                progress.whole = self.last
            there = progress.entries[slot % self.ring] if progress.entries else None
            if there is not None and there.index > slot:  # the open slot lies over this one, which is covered
                progress.next += 1
                return True
            write = self.write_missing(progress, slot)
        elif self.reads.waiting and progress.confirmed < self.reads.asked:
            progress.slot, progress.read = 0, self.reads.asked
            write = self.process.write(progress.memory, LOG, self.process.id, self.number)
        else:  # it lacks nothing, and `write_on` writes there
            progress.state = MemoryState.CURRENT
            progress.idle = self.process.event()
            self._idle[progress.memory] = progress
            write = await progress.idle
        if await write is not ACK:
            return False
        if progress.slot:
            progress.next = progress.slot + 1
            if progress.slot >= progress.whole:
                progress.right = progress.slot
        self.acked({progress.memory: progress}, progress.slot, progress.read, write.depth)
        return True

    def write_missing(self, progress: MemoryProgress, slot: int) -> Completion[Outcome]:
        """Write all slots from this one on, as far as their registers lie side by side."""
        end = min(self.last, slot + self.ring - 1 - slot % self.ring)
        progress.slot, progress.read = end, self.reads.asked
        entries = [  # L4, L5, L6: a record says no more than that the slots up to its own are decided and there
            Entry(each, self.number, min(self.commit, each) if each >= progress.whole else 0, self._log[each])
            for each in range(slot, end + 1)
        ]
        return self.process.write_range(progress.memory, LOG, self.state.shape.register(slot, self.process.n), entries)

    def write_on(self, register: int, value: int | Entry, slot: int = 0) -> bool:
        """Write a new slot on every memory that lacks nothing, at once; the others come to it by themselves.

        Or, as slot 0, the promise once more, to see whether this process still may write: whether a majority has acked.
        """
        writes = self.process.write_all(self._idle, LOG, register, value)
        if writes:
            self.hand_over(writes, slot)
        by_majority = len(self._idle) >= self.majority
        if by_majority and self.commit >= (self.tail if slot else self.last) and not self.reads.waiting:
            if slot:
                self.advance(slot, OPERATION_DELAYS)
        elif self._idle:
            self.acked(self._idle, slot, self.reads.asked, self._began + OPERATION_DELAYS)
        return by_majority

    def hand_over(self, writes: Sequence[Completion[Outcome]], slot: int) -> None:
        """Leave those writes that were not acked at once to the tasks of their memories."""
        pairs, self._idle = tuple(zip(self._idle.values(), writes, strict=True)), {}
        task = self.process.current
        for progress, write in pairs:
            if write.done and write.value is ACK:
                self._idle[progress.memory] = progress
                task.depth = max(task.depth, write.depth)  # as if it had awaited that
            else:
                progress.slot, progress.read = slot, self.reads.asked
                progress.right = slot - 1 if slot else self.last
                progress.next = progress.right + 1
                progress.state = MemoryState.CATCHING_UP
                progress.idle.set(write)

    def acked(self, memories: Mapping[int, MemoryProgress], slot: int, read: int, depth: int) -> None:
        """These memories have what was written there, so nobody had taken them over."""
        if slot == self.commit + 1:
            self._acked.update(memories)
            if len(self._acked) >= self.majority:
                self.advance(slot, depth - self._began)
        if self.reads.waiting or not slot:
            for progress in memories.values():
                progress.confirmed = read
            if self.reads.waiting and self.commit >= self.tail:
                self.reads.answer([progress.confirmed for progress in self.progresses], self.commit)

    def advance(self, commit: int, depth: int = 0) -> None:
        """All up to ``commit`` is decided: apply it, and answer who asked here."""
        state = self.state
        while state.applied < commit:
            slot = state.applied + 1
            if slot == self.last and self._proposed is not None:
                answers = state.apply(slot, self._proposed, self._log[slot], depth)
                asked, self.requests.proposed = self.requests.proposed, []
                for tell, answer in zip(asked, answers):  # noqa: B905 - one each; to see that takes as long as the rest
                    tell(answer)
            else:
                state.apply(slot, read_batch(self._log[slot]), self._log[slot], depth)
            if state.sessions.memories is not self.memories:
                self.commit = slot
                return self._moved()
        self.commit = commit  # not before: who is answered may ask at once, and `propose` is under way
        self._acked.clear()

    def propose(self) -> None:
        """Have what waits decided. One slot is in flight; what comes meanwhile is the next batch."""
        while self.last == self.commit and self.prepared.done and not self.over:
            if not self.requests.waiting:
                return self._resting.happens()
            if self.last >= self._enough and not self.has_room():
                return self.state.clock.begin_wait()
            roomy = self.state.has_room(self.requests.next_bytes)
            batch = self.state.stamp(self.last + 1, self.requests.take() if roomy else self.requests.take(1))
            self.begin(batch, ENCODE(batch))

    def at_once(self, request: Request, answer: Answer) -> bool:
        """`propose` one request that nobody has to wait for: whether nothing was under way, and it fits a slot."""
        if self.last != self.commit or self.last >= self._enough or self.over or not self.prepared.done:
            return False
        if not self.state.has_room(self.requests.room):
            return False
        batch = self.state.stamp(self.last + 1, (request,))
        data = ENCODE(batch)
        if len(data) > self.requests.room:
            self.state.clock.withdraw(batch.outage_ns or 0)
            return False
        self.requests.proposed = [answer]
        self.begin(batch, data)
        return True

    def begin(self, batch: Batch, data: bytes) -> None:
        """Write the next slot, of which ``data`` is the encoded batch."""
        slot = self.last = self.last + 1
        self._proposed = batch
        self._log[slot] = data
        self._began = self.process.current.depth
        self.write_on(self.process.n + slot % self.ring, Entry(slot, self.number, self.commit, data), slot)
        self._log.pop(slot - self.ring, None)

    def has_room(self) -> bool:
        """L7: whether the next slot overwrites nothing that somebody may still need."""
        covered = max(self.base, self.state.snapshots.covered(self.memories.memories))  # up to base nothing lies here
        self._enough = covered + self.ring - self.ring // 4
        self.looks = self.last >= self._enough
        if self.looks:
            self._full.happens()
        if self.last < covered + self.ring:
            return True
        if self.state.stuck:  # nothing can be decided any more
            self.requests.dismiss(RequestRefused(self.state.stuck))
        return False

    async def make_room(self) -> None:
        """Take a snapshot oneself if nobody else does: there may be no other process."""
        while True:
            await self._full.next()
            if (size := self.state.sessions.size) > SMALL:
                await self.process.sleep(PATIENCE)
                if self.looks and not self.state.add_to_snapshot():
                    await self.process.sleep(size / COPIED)
            if self.looks and self.state.snapshots.slot < self.commit:
                self.state.take_snapshot(leads=True)

    def complete(self, slot: int) -> list[int]:
        """The memories that lack nothing, if this term came to decide this slot, which is the last one."""
        if self.commit != slot:
            return []
        there = (one for one in self.progresses if one.state is MemoryState.CURRENT or one.right == slot)
        return [progress.memory for progress in there]

    async def read(self) -> bool:
        """Wait until the state has everything that anybody was told before now: whether this process still led.

        The slot that is open counts, too: followers may see that it is decided before this process hears so.
        """
        self.reads.asked += 1
        if self.prepared.done and self.write_on(self.process.id, self.number) and self.commit == self.last:
            return True
        return await self.reads.answered(self.last)

    async def publish(self) -> None:
        """Say on each memory how much of it is decided, where no next record tells."""
        process = self.process
        told: dict[int, tuple[int, Completion[Outcome]]] = {}
        while True:
            await self._resting.next()
            await process.sleep(PAUSE)
            if self.last > self.commit:
                continue
            for progress in self.progresses:
                commit = self.commit if progress.state is MemoryState.CURRENT else min(self.commit, progress.right)
                before = told.get(progress.memory)
                if commit > 0 and (before is None or (before[1].done and commit > before[0])):
                    write = process.write(progress.memory, NOTES, NOTES_EACH * process.id + PUBLISHED, commit)
                    told[progress.memory] = commit, write
