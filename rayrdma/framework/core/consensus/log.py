"""A replicated log, based on Protected Memory Paxos.

A memory is a passive store that holds one copy of the log, in a ring of S slots. The log stays available while one
process and a majority of the memories survive. Omega is the failure detector that nominates the leader, and a delay is
the time that one message takes. A promise is the term number that a new leader writes to a memory. The log can move
from one *set* of memories to another. The slot that decides the move is the new set's *base*, and *announcing* the new
set notifies all processes that the older ones may be released.

Assumptions:
    - Processes and a minority of the memories may crash.
    - A process that lost its state returns as a new incarnation, and none of its old operations takes effect later.
    - A memory that lost its contents counts as a different memory.
    - Write permissions are exclusive and can be revoked.
    - Omega is needed only for progress, never for safety.

Guarantees: a slot is decided in 2 delays with one write per memory, or in 8 delays including a takeover. An
acknowledged command is lost only if a majority of the memories is lost.

Invariants, for slot k, term number b and batch v:
    L1  Each memory has one writer at a time. A promise never decreases, nor does the index in a register, nor the
        term number stored for a given index.
    L2  At most one batch is written for each (k, b).
    L3  Once a majority has acknowledged (k, b, v), every entry for k with a term number of at least b carries v.
    L4  Every commit index ever written covers only decided slots. Above the highest one, at most one slot is open.
    L5  If a memory holds commit index c, its registers for slots c - S + 1 to c hold those indices or higher ones.
    L6  Each of those registers that holds exactly that index holds the decided batch.
    L7  Slot k is written only after a majority of the memories has a snapshot that covers slot k - S.
    L8  Slot k is written to only one set of memories. A set is announced only after a majority of it has a snapshot
        of its base slot or later, and no older set is announced afterwards.
    L9  All replicas have the same state, including sessions, at the same slot. Only decided slots are applied; what
        a leader has executed beyond them is invisible (see `state`).
    L10 Each command changes the state at most once, and has one result.
    L11 The history that clients observe is linearizable.
    L12 Given a majority of the memories, one live process and a stable Omega, every request gets a response.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Any

from rayrdma.framework.core.consensus.carrier import Carrier
from rayrdma.framework.core.consensus.entries import (
    FIRST_LEADER,
    LOG,
    NOTES,
    NOTES_PER_PROCESS,
    PUBLISHED_COMMIT_OFFSET,
    Entry,
    LogShape,
    MemorySet,
    read_batch,
)
from rayrdma.framework.core.consensus.interface import StateMachine
from rayrdma.framework.core.consensus.leader import FIRST_TERM_NUMBER, Leader
from rayrdma.framework.core.consensus.log_clock import LogClock
from rayrdma.framework.core.consensus.own_commands import propose_own_commands
from rayrdma.framework.core.consensus.reads import read_slot_from_majority
from rayrdma.framework.core.consensus.renewal import renew_snapshots
from rayrdma.framework.core.consensus.requests import RequestQueue, ResultCallback, Submission, discard_result
from rayrdma.framework.core.consensus.sessions import AskAgain, Sessions
from rayrdma.framework.core.consensus.snapshots import Snapshots
from rayrdma.framework.core.consensus.state import DivergenceCallback, ReplicaState, SessionsFactory
from rayrdma.framework.core.consensus.succession import wait_for_other_snapshot
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.process import COUNTS_PER_INCARNATION, Process
from rayrdma.model.regions import UNLIMITED_BYTES
from rayrdma.transports.blobs.bundle import is_bundle

OPENING_POLL_MS = 1.0
"""How often a new leader that serves no client yet checks whether it may."""
AUDIT_INTERVAL_MS = 100.0
"""How often an active leader checks whether a state needs a digest, or a result has waited too long for a follower."""
SLOTS_PER_PAUSE = 4
"""A check after each slot would itself slow a follower down."""
MAX_ENTRIES_PER_READ = 32
"""How many slots a follower reads in one operation. Each may hold ``entry_bytes``, so this also bounds the response."""


class Replica:
    """One process of the log. It applies decided slots, and leads while Omega nominates it.

    Args:
        memories: the log's first set of memories, or any later set that has been announced.
        clock: measures log time and outages. A function that returns nanoseconds serves as a clock that never jumps.
        tell: called to announce a new set of memories once all older sets may be released. The caller must eventually
            pass the set to `learn_memories` on the other replicas, or they may wait forever for released memories.
        from_snapshot: whether the state machine has no state yet, and must first install a snapshot.
        life: the incarnation number. It is 0 at first. A process that returns without its state must pass a number
            higher than any process has used.
        capacity: takes the state's size, and returns the maximum size in bytes that this node's free memory allows.
            The limit in ``shape`` applies as well.
        new_sessions: creates the sessions that wrap the state machine. A pool needs its own subclass.
        carrier: moves blobs to and from the nodes of the memories. It is needed if those sessions create blobs.

    Attributes:
        highest_term_seen: the highest term number that this replica has seen or used.
        announced_memories: the newest set of memories that has been announced to this replica.
        leader: the current term, or None if this replica is a follower.
    """

    must_wait: Callable[[Submission], bool] | None = None
    """Returns whether the storage is not ready for a request, which must then be sent again."""
    between_slots: Callable[[], None] | None = None
    """Called while a follower catches up, after every `SLOTS_PER_PAUSE` slots."""
    after_lost_term: Callable[[], Awaitable[None]] | None = None
    """Awaited when this replica was deposed. Omega may still nominate it, and a new term would depose its successor."""

    def __init__(
        self,
        process: Process,
        machine: StateMachine,
        shape: LogShape,
        memories: MemorySet,
        clock: LogClock | Callable[[], int],
        diverged: DivergenceCallback,
        tell: Callable[[MemorySet], None],
        life: int = 0,
        capacity: Callable[[int], int] = lambda size: UNLIMITED_BYTES,
        from_snapshot: bool = False,
        new_sessions: SessionsFactory = Sessions,
        carrier: Carrier | None = None,
    ) -> None:
        self.process = process
        self.shape = shape
        self.snapshots = Snapshots(process, shape, life > 0, carrier)
        # A replica that starts after the log has moved cannot replay it from slot 1. Give it an empty set of memories,
        # so that it waits until it has installed a snapshot from the announced set.
        first = memories if memories.base == 0 else MemorySet(0, ())
        if from_snapshot:  # a replica without state needs a snapshot even on the first set
            first = MemorySet(-1, ())
        clock = clock if isinstance(clock, LogClock) else LogClock(clock, clock)
        self.state = ReplicaState(
            process, machine, self.snapshots, shape, clock, diverged, first, capacity, new_sessions
        )
        sessions = self.state.sessions
        self.requests = RequestQueue(
            shape, sessions.is_alone, lambda each: sessions.cached_result(each) is not None, sessions.substitute
        )
        self.highest_term_seen = life * COUNTS_PER_INCARNATION
        self.announced_memories = memories
        self._announce = tell
        self._previous_memories: Sequence[int] = ()
        self.leader: Leader | None = None
        self._memories_announced = process.signal()  # signalled when a newer set of memories is announced
        self._snapshot_due = process.signal()  # signalled when a snapshot of a large state is due
        # A leader does not poll the memories. This signal resumes polling when it needs snapshots or its term ends.
        self._resume_polling = process.signal()
        self._is_loading = False

    @property
    def is_behind(self) -> bool:
        """Whether this replica would have to load or compare a state before it could lead. Any thread may ask."""
        return self._is_loading or self.state.sessions.may_have_diverged

    async def run(self) -> None:
        """Follow the log, and lead when nominated, on each successive set of memories. Never returns."""
        while True:
            memories = self.state.sessions.memories
            # A process has connections up to the next set only. A paused one may miss several moves.
            if any(memory not in self.process.memories for memory in memories.memories):
                raise EnvironmentProblem("the log has moved twice since this replica started, so it has to restart")
            self.snapshots.switch_memories(memories.memories)
            if memories.memories and not self.state.applied and self.state.sessions.initial_state:
                self.snapshots.start_from_initial_state(self.state.sessions.initial_snapshot())
            with self.process.nursery() as self._memory_set_tasks:
                if memories.memories:
                    self._memory_set_tasks.start(self.lead())  # started first, so that the first leader skips polling
                for memory in memories.memories:
                    self._memory_set_tasks.start(self.follow(memory))
                    self._memory_set_tasks.start(self.snapshots.write(memory, memories.base))
                self._memory_set_tasks.start(self.snapshot_large_state())
                if self.state.sessions.copies_in_background:
                    self._memory_set_tasks.start(renew_snapshots(self.state))
                self._memory_set_tasks.start(self.follow_announcements())
                await self._memory_set_tasks.first(1)
            # The old memories get no further entry that could carry their final commit index, so publish it.
            for memory in self._previous_memories:
                self.process.write(
                    memory,
                    NOTES,
                    NOTES_PER_PROCESS * self.process.id + PUBLISHED_COMMIT_OFFSET,
                    self.state.sessions.memories.base,
                )
            self._previous_memories = ()

    async def lead(self) -> None:
        """Start a term whenever Omega nominates this process and no term is running."""
        while True:
            await self.process.elected()
            first = (
                self.process.id == FIRST_LEADER
                and self.highest_term_seen == self.state.applied == self.announced_memories.base == 0
            )
            number = FIRST_TERM_NUMBER if first else self.next_term_number()
            if number <= self.highest_term_seen:
                self.state.sessions.fail_assertion(f"L1: term {number} begins after term {self.highest_term_seen}")
            self.leader = leader = Leader(self.state, self.requests, number, self._resume_polling, self._leave_memories)
            self.state.begin_term()
            with self.process.nursery() as term:
                term.start(leader.run())
                term.start(self.establish_memories(leader))
                if self.state.sessions.executes_first:
                    term.start(self.propose_audits(leader))
                    term.start(propose_own_commands(leader, self.submit))
                await term.first(1)
            self._end_term(leader)
            while self.state.applied < leader.required_slot:
                await self.state.advanced.next()
            # Even a term that was never prepared may have outlasted a partition, and missed another claim.
            if self.after_lost_term is not None:
                await self.after_lost_term()

    async def establish_memories(self, leader: Leader) -> None:
        """Write a snapshot to a new set of memories, then announce the set so that older ones can be released (L8)."""
        await leader.prepared
        memories = leader.memories
        if self.announced_memories.base < memories.base:
            self.state.take_snapshot()
            while self.snapshots.covered(memories.memories) < memories.base:
                await self.snapshots.changed.next()
            self.learn_memories(memories)
            self._announce(memories)
        await self.process.event()  # block forever, because returning would end the term

    @property
    def is_opening(self) -> bool:
        """Whether this replica leads, but serves no client yet."""
        return (leader := self.leader) is not None and leader.opening is not None

    async def open_term(self, leader: Leader) -> None:
        """Propose the audits that must precede the first client's request, and then let the term serve clients."""
        await leader.prepared
        while True:
            await leader.wait_until_idle()
            if not leader.opening:  # otherwise the ring is full
                if (audits := self.state.sessions.audits_before_serving()) is None:
                    return leader.open()
                leader.opening = [*audits]
                leader.propose()
            await self.process.sleep(OPENING_POLL_MS)
            self.state.clock.not_serving()  # nobody can renew a lease meanwhile (T3)

    async def propose_audits(self, leader: Leader) -> None:
        """Propose the audits that become due while this replica leads. Never returns."""
        await self.open_term(leader)
        while True:
            await self.process.sleep(AUDIT_INTERVAL_MS)
            audits = self.state.sessions.due_audits()
            self.state.release_visible()
            if audits is None:
                await self.state.advanced.next()
            for audit in audits or ():
                self.submit(audit, discard_result)

    def _end_term(self, leader: Leader) -> None:
        self.leader = None
        leader.opened.set(False)
        self.highest_term_seen = leader.highest_term_seen
        self._resume_polling.happens()
        self.state.end_term()
        self.requests.reject_all(AskAgain())  # the outcome of pending requests is unknown, so clients must retry

    def next_term_number(self) -> int:
        """Return a term number that only this process can use, higher than any that it has seen or used."""
        n = self.process.n
        return (self.highest_term_seen // n + 1) * n + self.process.id + 1

    def submit(self, request: Submission, answer: ResultCallback, more: bool = False) -> None:
        """Submit a request, and call ``answer`` once: with the result when it is applied, or with a rejection.

        The callback must not raise. If it receives `AskAgain`, the caller must back off briefly before retrying.

        If ``more`` is true, the request is held back so that it is batched with the next one, which costs no extra
        round trip. The caller must then submit another request or call `propose`.
        """
        leader, is_held = self.leader, self.state.sessions.is_held
        if leader is None:
            return answer(AskAgain())
        if (is_held is not None and is_held(request)) or (self.must_wait is not None and self.must_wait(request)):
            answer(AskAgain())
        elif more or self.requests.waiting or self.requests.backlog or not leader.try_propose_now(request, answer):
            self.requests.add(request, answer)
        if not more:
            leader.propose()

    def propose(self) -> None:
        """Propose the requests that are being held back for batching, if this replica is the leader."""
        if self.leader is not None:
            self.leader.propose()

    def read_now(self) -> bool:
        """Return True if this replica leads, and has been able to do what `read` does without waiting."""
        if self.leader is None or not self.leader.commits_inline:
            return False
        clock = self.state.clock
        asked_at = clock.elapsed()
        is_confirmed = self.leader.confirm_now()
        if is_confirmed:
            clock.confirmed(asked_at)
        return is_confirmed

    async def read(self) -> bool:
        """Wait until the local state reflects every result that any client received before this call.

        Return True once it does. Return False if this process was the leader and its term ended first.

        A follower may wait for a slot that is never decided. The caller must therefore time out and retry at the
        leader.
        """
        if (leader := self.leader) is not None:
            if leader.opening is not None and not (await leader.opened and self.leader is leader):
                return False
            asked_at = self.state.clock.elapsed()
            if leads := await leader.read():
                if leader.commit < leader.tail:
                    self.state.sessions.fail_assertion(f"L11: a read precedes the adopted slot {leader.tail}")
                self.state.clock.confirmed(asked_at)
            return leads
        while True:
            memories, slot = self.state.sessions.memories, self.state.applied + 1
            highest, entry = await read_slot_from_majority(self.process, self.shape, memories.memories, slot)
            if highest < slot:
                if self.state.sessions.memories is memories:  # otherwise the log has moved: read the new memories
                    return True
            elif entry and self.state.applied + 1 == highest and self.leader is None and not is_bundle(entry.batch):
                self.apply(highest, entry.batch)
            else:
                while self.state.applied < highest:
                    await self.state.advanced.next()

    async def follow(self, memory: int) -> None:
        """Poll one memory, and apply the slots that it reports as decided.

        Each memory has its own task, so one that has crashed or that the leader no longer writes does not block the
        others.
        """
        process, place = self.process, self.shape.register
        watch = process.watch(memory)
        while True:
            await watch.changed()
            while self.leader is not None and not self.leader.needs_snapshot:
                await self._resume_polling.next()
            slot = self.state.applied + 1
            notes = await process.read_region(memory, NOTES)
            after = await process.read(memory, LOG, place(slot + 1, process.n))
            self.snapshots.observe_headers(memory, notes)
            if self.leader is not None:
                self.leader.propose()
                continue
            commit = max(
                (note for note in notes[PUBLISHED_COMMIT_OFFSET::NOTES_PER_PROCESS] if note is not None), default=0
            )
            commit = max(commit, after.commit if after is not None else 0)
            entries: Iterator[Entry] = iter(())
            while slot <= commit:
                if (entry := next(entries, None)) is None:
                    # The entries must be read from the same memory as the commit index, and after it (L6).
                    count = min(commit - slot + 1, self.shape.ring - slot % self.shape.ring, MAX_ENTRIES_PER_READ)
                    entry = next(entries := iter(await process.read_range(memory, LOG, place(slot, process.n), count)))
                if entry.index < slot:
                    self.state.sessions.fail_assertion(f"L5: memory {memory} lacks slot {slot}, which it has committed")
                batch = None if entry.index > slot else entry.batch
                if batch is not None and slot == self.state.applied + 1 and is_bundle(batch):
                    batch = await self.snapshots.carrier.fetch(memory, batch)  # V3
                if batch is None:  # the ring has wrapped and overwritten this slot
                    await self.install(memory, notes)
                    await self.catch_up_to(slot)
                    break
                if slot == self.state.applied + 1:  # otherwise another memory's task has already applied it
                    self.apply(slot, batch)
                    if slot % SLOTS_PER_PAUSE == 0 and slot < commit and self.between_slots is not None:
                        self.between_slots()
                slot += 1

    def apply(self, slot: int, batch: bytes) -> None:
        """Apply a slot that another process decided, and take a snapshot if one is due."""
        memories = self.state.sessions.memories
        self.state.apply(slot, read_batch(batch), batch)
        if self.state.sessions.memories is not memories:
            self._leave_memories()
        if slot >= self.snapshots.slot + self.shape.ring // 2:
            if self.state.is_large():
                self._snapshot_due.happens()
            elif not self.state.sessions.leaves_snapshots_to_leader():
                self.state.take_snapshot()

    async def snapshot_large_state(self) -> None:
        """Take snapshots of a large state unless another replica does.

        The replica that took the previous snapshot starts at once, and the others wait while it makes progress.
        """
        while True:
            await self._snapshot_due.next()
            while self._may_take_snapshot() and not self.snapshots.is_taker:
                if not await wait_for_other_snapshot(self.state, is_leader=False):
                    break
            if self._may_take_snapshot() and self.leader is None:
                self.state.take_snapshot()

    def _may_take_snapshot(self) -> bool:
        return self.state.lacks_snapshot and not self.state.sessions.leaves_snapshots_to_leader()

    async def catch_up_to(self, slot: int) -> None:
        """Catch up to a slot that has been overwritten, by searching all memories for a snapshot.

        A majority has a snapshot that covers the slot (L7), but the memory that showed the overwrite may not.
        """
        with self.process.nursery() as nursery:
            if self.state.applied < slot:
                for memory in self.state.sessions.memories.memories:
                    nursery.start(self.find_snapshot(memory))
            while self.state.applied < slot:
                await self.state.advanced.next()

    async def install(self, memory: int, notes: Sequence[Any]) -> None:
        """Install the newest snapshot on a memory if it is ahead of the local state.

        Installing a large state takes so long that the ring may wrap again. A follower therefore keeps such a state if
        the snapshot has the batches that it lacks.
        """
        sessions = self.state.sessions
        keeps_state = sessions.copies_in_background and self.state.is_large()
        keeps_state = keeps_state and self.leader is None and not sessions.has_diverged
        found = await self.snapshots.read(memory, notes, self.state.applied if keeps_state else 0)
        memories = sessions.memories
        if found is not None and not found.state:
            for slot, batch in enumerate(found.batches, found.base + 1):
                if slot == self.state.applied + 1 and self.leader is None and sessions.memories is memories:
                    self.apply(slot, batch)
        elif found is not None and found.slot > self.state.applied:
            self._is_loading = True  # an error ends this replica, so it need not reset the flag
            self.state.install(found)
            self._is_loading = False
            if self.state.sessions.memories != memories:
                self._leave_memories()
            elif self.leader is not None:
                self.leader.step_down()

    def _leave_memories(self) -> None:
        """Stop using a set of memories that has decided its last slot, and end this replica's term if it is the leader.

        No other task may run first: a leader on the new set may respond to clients from now on, so this term's reads
        could be stale.
        """
        if (leader := self.leader) is not None:
            self._previous_memories = leader.up_to_date_memories(self.state.sessions.memories.base)
            leader.step_down()
            self._end_term(leader)
        self._memory_set_tasks.cancel()

    def learn_memories(self, memories: MemorySet) -> None:
        """Record the announcement of a set of memories. All older sets may already have been released."""
        if memories.base > self.announced_memories.base:
            self.announced_memories = memories
            self._memories_announced.happens()

    async def follow_announcements(self) -> None:
        """Fetch a snapshot from a newly announced set of memories, in case this replica cannot reach it via the log."""
        while True:
            while self.announced_memories.base <= self.state.sessions.memories.base:
                await self._memories_announced.next()
            with self.process.nursery() as nursery:
                for memory in self.announced_memories.memories:
                    nursery.start(self.find_snapshot(memory))
                await self._memories_announced.next()

    async def find_snapshot(self, memory: int) -> None:
        """Watch a memory, and install each snapshot that is ahead of the local state. Runs until cancelled."""
        watch = self.process.watch(memory)
        while True:
            await watch.changed()
            await self.install(memory, await self.process.read_region(memory, NOTES))
