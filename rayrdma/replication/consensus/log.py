"""A log over memories, by Protected Memory Paxos: one live process and a majority of them decide slot after slot.

Assumes: processes and a minority of the memories crash; a process that lost its state comes back with a new life, and
none of its old operations takes effect then; a memory that lost its content is another memory; Omega for progress;
exclusive write permissions that can be revoked.

Claims: a slot is decided in 2 delays, by one write a memory; 8 after a take-over. What was answered is lost only with a
majority of the memories.

Invariants, of slot k, the number b of a term and the batch v:
    L1  each memory has one writer at each instant; no promise falls, nor does a register's index, or for one index its
        number.
    L2  one batch a (k, b).
    L3  once (k, b, v) is acked by a majority, every record of k with a number of b or above carries v.
    L4  every commit index ever written is true; above the highest one at most one slot is open.
    L5  memory i says c: its registers of c - S + 1 to c hold these indices or higher ones.
    L6  ... and where the index is the same, the decided batch.
    L7  k is written: k - S is covered by a snapshot on a majority.
    L8  k is written on one set of memories only. Before others are told of a set, a majority of it has a snapshot of
        its base or later; after that they are told of no older one.
    L9  the same state, sessions included, at the same slot on all replicas; only what is decided is applied.
    L10 each command changes the state at most once, and has one answer.
    L11 what clients see is linearizable.
    L12 with a majority of memories, one live process and a stable Omega every request is answered.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from rayrdma.model.process import LIFE, Process
from rayrdma.model.regions import ANY_SIZE
from rayrdma.replication.consensus.entries import (
    FIRST_LEADER,
    LOG,
    NOTES,
    NOTES_EACH,
    PUBLISHED,
    Command,
    Configure,
    Expire,
    LogShape,
    MemorySet,
    Open,
    read_batch,
)
from rayrdma.replication.consensus.interface import StateMachine
from rayrdma.replication.consensus.leader import COPIED, FIRST_NUMBER, Leader
from rayrdma.replication.consensus.log_clock import LogClock
from rayrdma.replication.consensus.reads import next_entry
from rayrdma.replication.consensus.requests import Answer, Requests
from rayrdma.replication.consensus.sessions import AskAgain, Sessions
from rayrdma.replication.consensus.snapshots import Snapshots
from rayrdma.replication.consensus.state import NOT_KEPT, Diverged, ReplicaState, SessionsFactory


class Replica:
    """One process of the log: it applies what is decided, and leads while it is named.

    Args:
        memories: the first set, or any later one that it is told of.
        clock: measures log time and outages. A function that returns nanoseconds stands for a clock that is never set.
        tell: is told of the present set of memories once all older ones may be let go. Who lacks them has to `hear` of
            it, then or later, or he waits for them for ever.
        from_snapshot: whether the machine has no state yet.
        life: 0, or of a process that comes back without its state a higher one than any process has had.
        room: gives the most bytes that a state of a size may take by what is free here. Its shape may allow less.
        new_sessions: creates the sessions that wrap the state machine. A pool needs its own subclass.

    Attributes:
        seen: the highest number of a term that it has seen or used.
        leader: its present term, if it has one.
    """

    def __init__(
        self,
        process: Process,
        machine: StateMachine,
        shape: LogShape,
        memories: MemorySet,
        clock: LogClock | Callable[[], int],
        diverged: Diverged,
        tell: Callable[[MemorySet], None],
        life: int = 0,
        room: Callable[[int], int] = lambda size: ANY_SIZE,
        from_snapshot: bool = False,
        new_sessions: SessionsFactory = Sessions,
    ) -> None:
        self.process = process
        self.shape = shape
        self.snapshots = Snapshots(process, shape, life > 0)
        # Who comes to a later set has to begin with a snapshot.
        first = memories if memories.base == 0 else MemorySet(0, ())
        if from_snapshot:  # on the first set, too
            first = MemorySet(-1, ())
        clock = clock if isinstance(clock, LogClock) else LogClock(clock, clock)
        self.state = ReplicaState(process, machine, self.snapshots, shape, clock, diverged, first, room, new_sessions)
        self.requests = Requests(shape, self.state.sessions.growth)
        self.seen = life * LIFE
        self.told = memories
        self._tell = tell
        self._left: Sequence[int] = ()
        self.leader: Leader | None = None
        self._heard = process.signal()  # of a set of memories
        self._due = process.signal()  # a snapshot of a large state
        self._looks = process.signal()  # at the memories, though it leads, or because it does not any more

    async def run(self) -> None:
        """Follow, and lead when named, on one set of memories after the other. For ever."""
        while True:
            memories = self.state.sessions.memories
            self.snapshots.begin(memories.memories)
            with self.process.nursery() as self._here:
                if memories.memories:
                    self._here.start(self.lead())  # the first leader need not look first
                for memory in memories.memories:
                    self._here.start(self.follow(memory))
                    self._here.start(self.snapshots.write(memory, memories.base))
                self._here.start(self.copy())
                self._here.start(self.look_up())
                await self._here.first(1)
            for memory in self._left:  # no next record tells there that the last slot is decided
                self.process.write(
                    memory, NOTES, NOTES_EACH * self.process.id + PUBLISHED, self.state.sessions.memories.base
                )
            self._left = ()

    async def lead(self) -> None:
        """Begin a term whenever Omega names this process and it is in none."""
        while True:
            await self.process.elected()
            first = self.process.id == FIRST_LEADER and self.seen == self.state.applied == self.told.base == 0
            number = FIRST_NUMBER if first else self.next_number()
            self.leader = leader = Leader(self.state, self.requests, number, self._looks, self._move)
            self.state.begin_term()
            with self.process.nursery() as term:
                term.start(leader.run())
                term.start(self.settle(leader))
                await term.first(1)
            self._end_term(leader)
            while self.state.applied < leader.needs:
                await self.state.advanced.next()

    async def settle(self, leader: Leader) -> None:
        """Have a snapshot on a new set of memories; from then on nobody needs the older ones."""
        await leader.prepared
        memories = leader.memories
        if self.told.base < memories.base:
            self.state.take_snapshot(leads=True)
            while self.snapshots.covered(memories.memories) < memories.base:
                await self.snapshots.changed.next()
            self.hear(memories)
            self._tell(memories)
        await self.process.event()  # the term goes on

    def _end_term(self, leader: Leader) -> None:
        self.leader = None
        self.seen = leader.seen
        self._looks.happens()
        self.requests.dismiss(AskAgain())  # nobody knows what becomes of what was asked

    def next_number(self) -> int:
        """A number of this process alone, above everything that it has seen, and everything that it has used."""
        n = self.process.n
        return (self.seen // n + 1) * n + self.process.id + 1

    def ask(self, request: Open | Command | Configure | Expire, answer: Answer, more: bool = False) -> None:
        """Have a request decided. ``answer`` is called once, when it is applied here, or with `AskAgain`.

        It must not raise, and whoever is told to ask again has to wait a little before he does.

        With ``more`` it waits for the next one: they are decided together, which costs no more than one alone.
        """
        leader = self.leader
        if leader is None:
            return answer(AskAgain())
        if more or self.requests.waiting or not leader.at_once(request, answer):
            self.requests.add(request, answer)
        if not more:
            leader.propose()

    def propose(self) -> None:
        """Have what waits for more requests decided without them."""
        if self.leader is not None:
            self.leader.propose()

    async def read(self, enough: Callable[[], bool] = lambda: False) -> bool:
        """Wait until the state has all that any client was told before this call, or is ``enough``: whether it is.

        Else this process led, and does not any more. One that only follows may wait for something that is never
        decided: give up after a while, and ask the leader.
        """
        if self.leader is not None:
            asked_at = self.state.clock.elapsed()
            if leads := await self.leader.read():
                self.state.clock.confirmed(asked_at)
            return leads
        while not enough():
            memories, slot = self.state.sessions.memories, self.state.applied + 1
            highest, entry = await next_entry(self.process, self.shape, memories.memories, slot)
            if highest < slot:
                if self.state.sessions.memories is memories:  # else the log may have gone on elsewhere
                    return True
            elif entry is not None and self.state.applied + 1 == highest and self.leader is None:
                self.apply(highest, entry.batch)
            else:
                while self.state.applied < highest:
                    await self.state.advanced.next()
        return True

    async def follow(self, memory: int) -> None:
        """Look at one memory again and again, and apply what it says is decided.

        Each memory is looked at by itself: a dead one, or one that the leader left, holds up nobody.
        """
        process, place = self.process, self.shape.register
        watch = process.watch(memory)
        while True:
            await watch.changed()
            while self.leader is not None and not self.leader.looks:
                await self._looks.next()
            slot = self.state.applied + 1
            notes = await process.read_region(memory, NOTES)
            after = await process.read(memory, LOG, place(slot + 1, process.n))
            self.snapshots.look(memory, notes)
            if self.leader is not None:
                self.leader.propose()
                continue
            commit = max((note for note in notes[PUBLISHED::NOTES_EACH] if note is not None), default=0)
            commit = max(commit, after.commit if after is not None else 0)
            while slot <= commit:
                # On the same memory, and asked for after it had said that this slot is decided.
                entry = await process.read(memory, LOG, place(slot, process.n))
                if entry.index > slot:  # its register is used again
                    await self.install(memory, notes)
                    await self.overtake(slot)
                    break
                if slot == self.state.applied + 1:  # else another memory was faster
                    self.apply(slot, entry.batch)
                slot += 1

    def apply(self, slot: int, batch: bytes) -> None:
        """Carry out what another process had decided."""
        memories = self.state.sessions.memories
        self.state.apply(slot, read_batch(batch), batch)
        if self.state.sessions.memories is not memories:
            self._move()
        if slot >= self.snapshots.slot + self.shape.ring // 2:
            if self.state.sessions.size < self.shape.large_bytes:
                self.state.take_snapshot(leads=False)
            else:
                self._due.happens()

    async def copy(self) -> None:
        """Take snapshots of a large state, unless another follower does: that which took the last one comes first."""
        while True:
            await self._due.next()
            if self.state.sessions.calls is not None:
                self.state.remember(NOT_KEPT)
            if self.lacks_snapshot and self.snapshots.taker not in (self.process.id, self.process.leader()):
                await self.process.sleep((4 + self.process.id % 4) / 8 * self.state.sessions.size / COPIED)
            if self.lacks_snapshot and self.leader is None:
                self.state.take_snapshot(leads=False)

    @property
    def lacks_snapshot(self) -> bool:
        """Whether half of the ring is in no snapshot that a majority of the memories has."""
        covered = self.snapshots.covered(self.state.sessions.memories.memories)
        return self.state.applied >= covered + self.shape.ring // 2

    async def overtake(self, slot: int) -> None:
        """Come to a slot that is gone here. A majority of the memories has a snapshot that reaches it (L7), perhaps not
        this one."""
        with self.process.nursery() as nursery:
            if self.state.applied < slot:
                for memory in self.state.sessions.memories.memories:
                    nursery.start(self.find_snapshot(memory))
            while self.state.applied < slot:
                await self.state.advanced.next()

    async def install(self, memory: int, notes: Sequence[Any]) -> None:
        """Go on from the newest snapshot on a memory, if that leads any further."""
        found = await self.snapshots.read(memory, notes)
        if found is not None and found.slot > self.state.applied:
            memories = self.state.sessions.memories
            self.state.install(found)
            if self.state.sessions.memories != memories:
                self._move()
            elif self.leader is not None:
                self.leader.give_up()

    def _move(self) -> None:
        """Leave the memories that decide nothing more; in this step, for from now on others may answer clients."""
        if (leader := self.leader) is not None:
            self._left = leader.complete(self.state.sessions.memories.base)
            leader.give_up()
            self._end_term(leader)
        self._here.cancel()

    def hear(self, memories: MemorySet) -> None:
        """All sets of memories before this one may be gone."""
        if memories.base > self.told.base:
            self.told = memories
            self._heard.happens()

    async def look_up(self) -> None:
        """Go on from a snapshot on a set that this process was told of, if it does not come there by itself."""
        while True:
            while self.told.base <= self.state.sessions.memories.base:
                await self._heard.next()
            with self.process.nursery() as nursery:
                for memory in self.told.memories:
                    nursery.start(self.find_snapshot(memory))
                await self._heard.next()

    async def find_snapshot(self, memory: int) -> None:
        """Install one from a memory as soon as there is one. With that the process moves."""
        watch = self.process.watch(memory)
        while True:
            await watch.changed()
            await self.install(memory, await self.process.read_region(memory, NOTES))
