"""One term of a leader: it takes over the memories, then decides each slot with one write per memory.

Each memory holds a copy of the log in a ring of slots, and only one process at a time has permission to write it. A new
leader revokes the old leader's permission, so an acknowledged write proves that the writer had not been deposed on that
memory. To *join* a memory is to take that permission, write a *promise* (the leader's term number) and read the log.
The invariants L1 to L12 are listed in `rayrdma.framework.core.consensus.log`.

Durations are in milliseconds. The simulator counts one message delay as one millisecond. A *depth* is the number of
message delays on the longest causal chain so far, and is only used to report latency in traces.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from enum import Enum, auto
from functools import partial
from typing import Any

from rayrdma.framework.core.consensus.entries import (
    LOG,
    NOTES,
    NOTES_PER_PROCESS,
    PUBLISHED_COMMIT_OFFSET,
    Batch,
    Entry,
    Request,
    read_batch,
)
from rayrdma.framework.core.consensus.large_commands import distribute_arguments, release_entries, release_unlogged
from rayrdma.framework.core.consensus.reads import PendingReads
from rayrdma.framework.core.consensus.requests import RequestQueue, ResultCallback
from rayrdma.framework.core.consensus.sessions import AskAgain, RequestRefused
from rayrdma.framework.core.consensus.state import ReplicaState
from rayrdma.framework.core.consensus.succession import take_over_at_once, wait_for_other_snapshot
from rayrdma.model.operations import OPERATION_DELAYS
from rayrdma.model.outcomes import ACK, NAK, Outcome
from rayrdma.model.permissions import exclusive_writer
from rayrdma.model.quorums import majority
from rayrdma.model.tasks import Completion, Event, Signal
from rayrdma.transports.blobs.bundle import Bundle, by_name, is_bundle, lacks_blobs

FIRST_TERM_NUMBER = 1
"""The number of process 0's first term, which is the only term that starts without a takeover."""
BACKOFF_AFTER_REJECTION_MS = 3.0
"""How long a leader waits before it rejoins a memory that has rejected a write."""
IDLE_COMMIT_DELAY_MS = 3.0
"""How long a leader waits, once it has nothing to propose, before it publishes its commit index."""
TERM_POLL_DELAY_MS = 15.0
"""How long a leader waits after a memory has changed before it checks that memory for a higher term."""
FOLLOWER_SNAPSHOT_WAIT_MS = 15.0
"""How long a leader whose ring is filling up waits for a follower's snapshot before it acts itself."""

CHEAP_SNAPSHOT_BYTES = 1 << 17
"""The state size up to which a leader does not wait for a follower's snapshot, because taking its own is cheap."""

MAX_RING_BLOB_BYTES, RING_BLOB_DIVISOR = 128 << 20, 4
"""The blobs that the ring keeps besides its two largest entries: this size, or this share of the state's limit."""


class MemoryState(Enum):
    """The state of replication to one memory, as tracked by the leader."""

    JOINING = auto()
    """The leader is taking the memory's write permission and reading its log."""
    CATCHING_UP = auto()
    """The leader is writing the slots that the memory lacks."""
    CURRENT = auto()
    """The memory is up to date. It receives each new slot in a single call together with the other current memories."""
    REFUSED = auto()
    """The memory rejected a write, so another process has taken the permission. The leader is backing off."""


class MemoryProgress:
    """The leader's view of the log on one memory.

    Attributes:
        next: the first slot that the memory may lack. It is not updated while the memory is `CURRENT`.
        match_slot: the slot up to which the memory's entries match the leader's log.
        ring_complete_slot: the slot at which a rewrite of the entire ring is complete, or 0 if none was needed. Until
            that slot is written the ring has gaps, so earlier entries must not carry a commit index.
        entries: the ring's contents when the leader joined the memory.
        pending_write: while the memory is `CURRENT`, the event that hands its task a write that was not acknowledged at
            once, or None if the task has to write the next slot itself.
        pinned_slot: the latest slot whose blobs this leader has pinned on the memory's node.
        slot: the slot being written. 0 means that the promise is being rewritten to confirm leadership.
        read: the number of the latest read that arrived before the write in flight was sent.
        confirmed_read: the number of the latest read that arrived before the last acknowledged write was sent.
    """

    def __init__(self, memory: int, base: int, state: MemoryState) -> None:
        self.memory = memory
        self.state = state
        self.next = base + 1
        self.match_slot = base
        self.ring_complete_slot = 0
        self.entries: Sequence[Entry | None] = ()
        self.pending_write: Event[Completion[Outcome] | None]
        self.pinned_slot = 0
        self.slot = self.read = self.confirmed_read = 0


class Leader:
    """One term of a process as the leader. The caller must supply a term number that no other term ever uses.

    Args:
        full: signalled when the ring is nearly full, so that the replica starts to poll the memories for snapshots.
        moved: called synchronously when the leader applies a slot that moves the log to other memories.

    Attributes:
        highest_term_seen: the highest term number that this leader has seen.
        last: the last slot proposed or adopted. All earlier slots are decided.
        commit: the last slot that is decided and applied on this replica.
        tail: the last slot that the leader found in the log when the term began.
        required_slot: the slot that this replica must apply before it can lead, if it was too far behind. Otherwise 0.
        needs_snapshot: whether the ring is nearly full, so that the leader needs to learn of new snapshots.
        opening: until `open`, the only requests that the term proposes. Those of clients stay queued. Afterwards None.
        opened: completes with True when the term begins to serve clients, or with False if it ends before that.
    """

    def __init__(
        self, state: ReplicaState, requests: RequestQueue, number: int, full: Signal, moved: Callable[[], None]
    ) -> None:
        self.state = state
        self.requests = requests
        self.process = process = state.process
        self.ring = state.shape.ring
        self.carrier = state.snapshots.carrier
        self.number = self.highest_term_seen = number
        self.memories = state.sessions.memories
        self.majority = majority(len(self.memories.memories))
        self.base = self.last = self.commit = self.tail = self.memories.base
        self.required_slot = 0
        self.ended = False
        self.needs_snapshot = False
        self.prepared: Event[None] = process.event()
        self.opening: list[Request] | None = [] if state.sessions.executes_first else None
        self.opened: Event[bool] = process.event()
        # The first term needs no takeover, because process 0 initially holds the write permission on every memory.
        first = MemoryState.CATCHING_UP if number == FIRST_TERM_NUMBER else MemoryState.JOINING
        self.progresses = [MemoryProgress(memory, self.base, first) for memory in self.memories.memories]
        self.reads = PendingReads(process, self.majority)
        self._log: dict[int, bytes] = {}
        self._proposed: Batch | None = None  # the batch of slot `last`, if this term proposed it
        self._recovered_entries: dict[int, Sequence[Entry | None]] = {}
        self._current_memories: dict[int, MemoryProgress] = {}  # the memories that are `CURRENT`, by memory id
        self._space_check_slot = 0  # before this slot, the ring has ample free space and need not be checked
        self._last_free_slot = 0  # the last slot that may be written, as of the latest such check
        self._acked: set[int] = set()  # the memories that have acknowledged slot commit + 1
        self._empty_slots_due = 0  # see `begin_slot`
        self.commits_inline = False  # whether every memory acknowledged the last write within the call that sent it
        self._was_rejected = False  # whether `may_execute` has found the majority lost, and no memory was joined since
        self._ring_nearly_full = full
        self._on_moved = moved
        self._became_idle = process.signal()  # signalled when nothing is left to propose
        self._has_backlog = process.signal()
        self._start_depth = 0  # the causal depth, in delays, at which the slot in flight or the term began

    async def run(self) -> None:
        """Lead until the term ends, for example because another process has taken over."""
        with self.process.nursery() as self._nursery:
            if self.number == FIRST_TERM_NUMBER:  # process 0 starts with the permissions and an empty log
                self.state.clock.end_wait()
                self.prepared.set(None)
            self._nursery.start(self.publish_commit_index())
            self._nursery.start(self.snapshot_when_full())
            self._nursery.start(self.propose_backlog())
            for progress in self.progresses:
                self._nursery.start(self.replicate_to(progress))
                self._nursery.start(self.poll_for_higher_term(progress.memory))
            await self._nursery.first(1)
        # All tasks of this term are now fenced and cannot send another operation (L1: one writer per memory).
        self._log.clear()  # so that a follower does not keep the blobs of its last term

    async def wait_until_idle(self) -> None:
        """Wait until the term has taken over the log, and no slot is in flight."""
        while self.last > self.commit or not self.prepared.done:
            await self._became_idle.next()

    def open(self) -> None:
        """Begin to serve clients."""
        self.opening = None
        self.opened.set(True)
        self.propose()

    def step_down(self) -> None:
        """End the term: cancel its tasks and fail its pending reads."""
        self.ended = True
        self._nursery.cancel()
        self.reads.fail_all()

    async def replicate_to(self, progress: MemoryProgress) -> None:
        """Replicate the log to one memory: join it, write the slots that it lacks, and rejoin after a rejection."""
        while True:
            if progress.state is MemoryState.JOINING and not await self.join(progress):
                return self.step_down()
            progress.state = MemoryState.CATCHING_UP
            if self._was_rejected:  # the memory has been taken back
                self._was_rejected = False
                self.propose()
            while await self.write_next(progress):
                if self.ended:
                    return None
                self.propose()
            progress.state = MemoryState.REFUSED  # replication to the other memories continues
            await self.process.sleep(BACKOFF_AFTER_REJECTION_MS)
            if self.process.leader() != self.process.id:
                return self.step_down()
            progress.state = MemoryState.JOINING  # resuming without a new join could leave gaps on the memory (L5)

    async def poll_for_higher_term(self, memory: int) -> None:
        """Poll a memory for a higher term, and step down if there is one. An idle leader never sees a rejected write.

        It cannot rely on an announcement either: the newer leader may have moved the log to other memories, and crashed
        before announcing them.
        """
        process, watch = self.process, self.process.watch(memory)
        while True:
            await watch.changed()
            await process.sleep(TERM_POLL_DELAY_MS)
            await self.wait_until_idle()
            promises = await process.read_range(memory, LOG, 0, process.n)
            if any(promise is not None and promise > self.number for promise in promises):
                return self.step_down()

    async def join(self, progress: MemoryProgress) -> bool:
        """Take over one memory, and find the first slot to write there. Return False if this term must end.

        Safety depends on the order of steps a to d.
        """
        process, memory = self.process, progress.memory
        # a: Take the exclusive write permission, and wait until the previous writer has lost it (L1).
        await process.change_permission(memory, LOG, exclusive_writer(process.id, process.n))
        if not self.prepared.done:
            self._start_depth = process.current.depth - OPERATION_DELAYS
        # b: Write the promise, which is this term's number. A leader of a lower term that joins this memory later reads
        # it and steps down. If the write is rejected, that leader could keep leading, so this term must end.
        if await process.write(memory, LOG, process.id, self.number) is NAK:
            return False
        # c: Read the log only after b is acknowledged. An older term's writes precede a, so this read sees them (L3).
        found = await process.read_range(memory, LOG, 0, process.n + self.ring)
        progress.entries = found[process.n :]
        promises = [promise for promise in found[: process.n] if promise is not None]
        entries = [entry for entry in progress.entries if entry is not None]
        self.highest_term_seen = max(self.highest_term_seen, *promises, *(entry.number for entry in entries))
        # d: Step down if the memory has seen a higher term.
        if self.highest_term_seen > self.number:
            return False
        recovered = entries if self.prepared.done else await self.fetch_blobs(memory, entries)
        if not self.prepared.done:
            self._recovered_entries[memory] = recovered
            if len(self._recovered_entries) == self.majority and not self.adopt():
                return False
            await self.prepared
        # The memory's entries are decided up to its own highest commit index (L5). Rewrite all later slots.
        progress.next = max(self.base, min(self.commit, max((entry.commit for entry in entries), default=0))) + 1
        progress.match_slot, progress.ring_complete_slot = progress.next - 1, 0
        return True

    async def fetch_blobs(self, memory: int, entries: Sequence[Entry]) -> list[Entry]:
        """Return a memory's entries with the blobs that it still has, as far as `adopt` may need them (V3)."""
        fetched = []
        for entry in entries:
            if is_bundle(entry.batch) and not self.prepared.done:
                batch = await self.carrier.fetch(memory, entry.batch)
                if batch is None:  # if `adopt` needs this entry, the term ends, and the next must not follow at once
                    await self.process.sleep(BACKOFF_AFTER_REJECTION_MS)
                entry = Entry(entry.index, entry.number, entry.commit, batch or entry.batch)
            fetched.append(entry)
        return fetched

    def adopt(self) -> bool:
        """Recover the log from the entries read on a majority. Return False if this process cannot lead now.

        Recovery must not use what this replica has applied. It may have applied slots of a newer leader in the
        meantime, while the entries that it read earlier still show an undecided batch for them.
        """
        found = [entry for entries in self._recovered_entries.values() for entry in entries if entry is not None]
        self._recovered_entries.clear()  # their blobs would stay for the whole term
        last = max((entry.index for entry in found), default=self.base)
        if self.state.applied < last - self.ring:
            self.required_slot = last - self.ring
            return False
        if self.state.applied > last:  # this replica has applied a slot from a newer leader
            return False
        for entry in sorted(found, key=lambda entry: entry.number):
            if entry.index > last - self.ring:
                self._log[entry.index] = entry.batch  # for each slot, the highest term's batch wins (L3)
        if any(map(lacks_blobs, self._log.values())):  # only a newer leader can have released them
            return False
        # At most the last slot is undecided (L4). This term decides it by rewriting it with its own number.
        self.last = self.tail = last
        self.advance(max((entry.commit for entry in found), default=self.base))
        if self.ended:
            return False
        self.state.clock.end_wait()
        self.prepared.set(None)
        self.propose()
        return True

    async def write_next(self, progress: MemoryProgress) -> bool:
        """Perform the next write to a memory, waiting for one if none is due. Return False if it was rejected."""
        slot = progress.next
        if slot <= self.last:
            if slot <= self.last - self.ring:  # the memory is more than a ring behind, so rewrite the whole ring
                slot = progress.next = self.last - self.ring + 1
                # The ring has gaps until this slot is written, so earlier entries must carry no commit index.
                progress.ring_complete_slot = self.last
            there = progress.entries[slot % self.ring] if progress.entries else None
            if there is not None and there.index > slot:  # a snapshot covers this slot: keep the newer entry
                progress.next += 1
                return True
            if type(self._log[slot]) is Bundle and progress.pinned_slot != slot:
                await self.carrier.pin(progress.memory, LOG, slot, [self._log[slot]])  # V2
                progress.pinned_slot = slot
                return True  # the ring may have wrapped meanwhile
            write = self.write_missing(progress, slot)
        elif self.reads.waiting and progress.confirmed_read < self.reads.latest_number:
            progress.slot, progress.read = 0, self.reads.latest_number
            write = self.process.write(progress.memory, LOG, self.process.id, self.number)
        else:  # the memory is up to date, so `write_to_current` writes to it until a write is not acknowledged at once
            progress.state = MemoryState.CURRENT
            progress.pending_write = self.process.event()
            self._current_memories[progress.memory] = progress
            handed_off = await progress.pending_write
            if handed_off is None:
                return True
            write = handed_off
        if await write is not ACK:
            return False
        if progress.slot:
            progress.next = progress.slot + 1
            if progress.slot >= progress.ring_complete_slot:
                progress.match_slot = progress.slot
        self.record_acks({progress.memory: progress}, progress.slot, progress.read, write.depth)
        return True

    def write_missing(self, progress: MemoryProgress, slot: int) -> Completion[Outcome]:
        """Write the slots from ``slot`` on in a single operation, stopping at the ring's end or at the next bundle."""
        end = min(self.last, slot + self.ring - 1 - slot % self.ring)
        end = next((each for each in range(slot, end) if type(self._log[each + 1]) is Bundle), end)
        progress.slot, progress.read = end, self.reads.latest_number
        entries = [  # a commit index may only cover slots that are decided and already on this memory (L4, L5, L6)
            Entry(
                each,
                self.number,
                min(self.commit, each) if each >= progress.ring_complete_slot else 0,
                by_name(self._log[each]),
            )
            for each in range(slot, end + 1)
        ]
        return self.process.write_range(progress.memory, LOG, self.state.shape.register(slot, self.process.n), entries)

    def write_to_current(self, register: int, value: int | Entry, slot: int = 0) -> bool:
        """Write to all up-to-date memories in one call. Return whether a majority acknowledged immediately.

        The value is either the entry of a new slot or, with ``slot`` 0, the promise. Rewriting the promise confirms
        that this process still has the write permission. Memories that are behind are written by their own tasks.
        """
        writes = self.process.write_all(self._current_memories, LOG, register, value)
        self.commits_inline = not writes and self.process.has_local_memories
        if writes:
            self.hand_off_writes(writes, slot)
        by_majority = len(self._current_memories) >= self.majority
        if by_majority and self.commit >= (self.tail if slot else self.last) and not self.reads.waiting:
            if slot:
                self.advance(slot, OPERATION_DELAYS)
        elif self._current_memories:
            self.record_acks(
                self._current_memories, slot, self.reads.latest_number, self._start_depth + OPERATION_DELAYS
            )
        return by_majority

    def hand_off_writes(self, writes: Sequence[Completion[Outcome]], slot: int) -> None:
        """Hand each write that was not acknowledged immediately to its memory's task, which waits for the outcome."""
        pairs, self._current_memories = tuple(zip(self._current_memories.values(), writes, strict=True)), {}
        task = self.process.current
        for progress, write in pairs:
            if write.done and write.value is ACK:
                self._current_memories[progress.memory] = progress
                task.depth = max(task.depth, write.depth)  # count the write's delays as if it had been awaited
            else:
                progress.slot, progress.read = slot, self.reads.latest_number
                progress.match_slot = slot - 1 if slot else self.last
                progress.next = progress.match_slot + 1
                progress.state = MemoryState.CATCHING_UP
                progress.pending_write.set(write)

    def record_acks(self, memories: Mapping[int, MemoryProgress], slot: int, read: int, depth: int) -> None:
        """Record that these memories acknowledged a write, which proves that no other process had taken them over.

        Commit the slot and complete pending reads if they now have a majority.

        Args:
            slot: the slot that was written, or 0 for the promise.
            read: the number of the latest read that arrived before the write was sent.
            depth: the causal depth of the acknowledgement, in delays.
        """
        if slot == self.commit + 1:
            self._acked.update(memories)
            if len(self._acked) >= self.majority:
                self.advance(slot, depth - self._start_depth)
        if self.reads.waiting or not slot:
            for progress in memories.values():
                progress.confirmed_read = read
            if self.reads.waiting and self.commit >= self.tail:
                self.reads.complete_confirmed([progress.confirmed_read for progress in self.progresses], self.commit)

    def advance(self, commit: int, depth: int = 0) -> None:
        """Apply all slots up to ``commit`` and deliver their results. The caller must know that they are decided."""
        state = self.state
        if commit > self.last:
            state.sessions.fail_assertion(f"L4: slot {commit} is committed, but the log ends at slot {self.last}")
        while state.applied < commit:
            slot = state.applied + 1
            if slot == self.last and self._proposed is not None:
                answers = state.apply(slot, self._proposed, self._log[slot], depth)
                callbacks, self.requests.proposed = self.requests.proposed, []
                if state.sessions.unverified:
                    callbacks = [partial(_answer_when_visible, state, callback) for callback in callbacks]
                # A batch of an earlier term has no callbacks.
                for callback, answer in zip(callbacks, answers):  # noqa: B905
                    callback(answer)
            else:
                state.apply(slot, read_batch(self._log[slot]), self._log[slot], depth)
            if state.sessions.memories is not self.memories:
                self.commit = slot
                return self._on_moved()
        self.commit = commit  # set last, because a callback above may submit a request and so re-enter `propose`
        self._acked.clear()

    def propose(self) -> None:
        """Propose the queued requests. Only one slot is in flight, and requests that arrive meanwhile are batched."""
        while self.last == self.commit and self.prepared.done and not self.ended:
            if self.requests.backlog:
                self._has_backlog.happens()
            executed = self.state.uncommitted
            waiting = self.requests.waiting if self.opening is None else self.opening
            if not (waiting or self._empty_slots_due or executed):
                return self._became_idle.happens()
            if self.last >= self._space_check_slot:
                # A snapshot covers the slots before the ring, and no later leader adopts them (V4).
                release_entries(self.state, self.memories.memories, self.commit - self.ring + 1)
            if self.last >= self._space_check_slot and not self.has_free_slot():
                return self.state.clock.begin_wait()
            if not self.may_execute():
                return None
            if executed is not None:  # from an earlier term of this replica; proposing it saves undoing it
                self.begin_slot(executed.batch, executed.data)
            elif self._empty_slots_due:
                self._empty_slots_due -= 1
                self.begin_slot(*self.state.stamp(self.last + 1, ()))
            elif self.opening:
                requests, self.opening = tuple(self.opening), []
                self.begin_slot(*self.state.stamp(self.last + 1, requests))
            else:
                requests = self.requests.take_batch()
                batch, data = self.state.stamp(self.last + 1, requests)
                self.requests.put_back(requests[len(batch.requests) :])
                if type(data) is not Bundle:
                    release_unlogged(self.state, self.memories.memories, self.last + 1, requests[: len(batch.requests)])
                self.begin_slot(batch, data)

    async def propose_backlog(self) -> None:
        """Propose each command with large arguments once a majority has those. Other sessions are served meanwhile."""
        while True:
            while not self.requests.backlog:
                await self._has_backlog.next()
            first = self.requests.backlog[0]
            command = await distribute_arguments(self.state, self.memories.memories, self.last + 1, first)
            if not self.requests.admit(first, command):
                release_unlogged(self.state, self.memories.memories, self.last + 1, [command])
            self.propose()

    def may_execute(self) -> bool:
        """Return False if this process has evidently been deposed, so that it executes nothing that it must undo.

        If the memories are local, it costs little to confirm the write permission first.
        """
        if not self.state.sessions.executes_first:
            return True
        if self.state.applied != self.last:  # this replica has applied a slot from a newer leader
            self.step_down()
            return False
        if self.commits_inline and len(self._current_memories) >= self.majority:
            writes = self.process.write_all(self._current_memories, LOG, self.process.id, self.number)
            if writes:
                self.hand_off_writes(writes, 0)
                rejections = sum(write.done and write.value is NAK for write in writes)
                self.commits_inline, self._was_rejected = False, rejections > len(self.progresses) - self.majority
        return not self._was_rejected

    def try_propose_now(self, request: Request, answer: ResultCallback) -> bool:
        """Propose one request without queueing it. The caller must ensure that the queue is empty.

        Return False if this fast path does not apply, for example because a slot is in flight or the request is too
        large. The caller must then queue the request.
        """
        if self.last != self.commit or self.last >= self._space_check_slot or self.ended or not self.prepared.done:
            return False
        if self._empty_slots_due or self.state.uncommitted or not self.requests.fits_batch(request):
            return False
        if self.opening is not None or not self.may_execute():
            return False
        self.requests.proposed = [answer]
        self.begin_slot(*self.state.stamp(self.last + 1, (request,)))
        return True

    def begin_slot(self, batch: Batch, data: bytes) -> None:
        """Start writing ``batch`` to the next slot. ``data`` is the encoded batch."""
        slot = self.last = self.last + 1
        sessions = self.state.sessions
        if sessions.empties_queue:
            sessions.empties_queue = False
            self.requests.reject_commands(AskAgain())
        if self.ended:
            sessions.fail_assertion(f"L1: term {self.number} writes after its end")
        if slot in self._log:
            sessions.fail_assertion(f"L2: term {self.number} has a second batch for slot {slot}")
        if slot != self.commit + 1:
            sessions.fail_assertion(f"L4: slot {slot} is opened while slot {self.commit + 1} is undecided")
        if slot > self._last_free_slot:
            sessions.fail_assertion(f"L7: slot {slot} overwrites one that no snapshot covers")
        if self.base < sessions.memories.base < slot:
            sessions.fail_assertion(f"L8: slot {slot} is written to memories that the log has left")
        self._proposed = batch
        self._log[slot] = data
        self._start_depth = self.process.current.depth
        if len(data) > self.state.shape.entry_bytes:
            self._empty_slots_due = self.empty_slots_after(data)
        if type(data) is Bundle:
            self.hand_off_slot(slot)
        else:
            self.write_to_current(self.process.n + slot % self.ring, Entry(slot, self.number, self.commit, data), slot)
        self._log.pop(slot - self.ring, None)

    def empty_slots_after(self, data: bytes) -> int:
        """Return how many empty batches must follow a large one, so that the ring keeps a bounded size."""
        slot_bytes = self.state.shape.entry_bytes
        if type(data) is Bundle:
            slot_bytes = max(slot_bytes, min(MAX_RING_BLOB_BYTES, self.state.limit // RING_BLOB_DIVISOR) // self.ring)
        # After a whole ring, a follower that was up to date could not apply the batch, and would need a snapshot.
        return min(self.ring // 2, (len(data) - 1) // slot_bytes)

    def hand_off_slot(self, slot: int) -> None:
        """Leave a new slot to the task of each memory, which has to pin its blobs first."""
        current = self._current_memories
        self._current_memories = {}
        for progress in current.values():
            progress.match_slot = slot - 1
            progress.next = slot
            progress.state = MemoryState.CATCHING_UP
            progress.pending_write.set(None)

    def has_free_slot(self) -> bool:
        """Return whether the next slot may be written: a snapshot must cover the slot that it overwrites (L7)."""
        # These memories hold no slot up to `base`, so those slots need no snapshot.
        covered = max(self.base, self.state.snapshots.covered(self.memories.memories))
        self._last_free_slot = covered + self.ring
        self._space_check_slot = covered + self.ring - self.ring // 4
        self.needs_snapshot = self.last >= self._space_check_slot
        if self.needs_snapshot:
            self._ring_nearly_full.happens()
        if self.last < self._last_free_slot:
            return True
        if self.state.snapshot_error:  # no snapshot can be taken, so the ring stays full
            self.requests.reject_all(RequestRefused(self.state.snapshot_error))
        return False

    async def snapshot_when_full(self) -> None:
        """Take a snapshot when the ring is nearly full and no follower has taken one. There may be no live follower."""
        while True:
            await self._ring_nearly_full.next()
            if self.state.sessions.size > CHEAP_SNAPSHOT_BYTES or self.state.sessions.is_slow_to_copy():
                await self.wait_for_follower_snapshot()
            if self.needs_snapshot and self.state.snapshots.slot < self.commit:
                self.state.take_snapshot()

    async def wait_for_follower_snapshot(self) -> None:
        """Wait while a follower makes room in the ring, unless this replica can do so without copying the state."""
        state, snapshots = self.state, self.state.snapshots
        if snapshots.is_taker and state.is_large() and state.add_to_snapshot():
            return
        if state.sessions.leaves_snapshots_to_leader():  # E9
            await take_over_at_once(state)
            return
        await self.process.sleep(FOLLOWER_SNAPSHOT_WAIT_MS)
        while self.needs_snapshot and not state.add_to_snapshot():
            if not await wait_for_other_snapshot(state, is_leader=True):
                return

    def up_to_date_memories(self, slot: int) -> list[int]:
        """Return the memories that hold the whole log up to ``slot``; an empty list if that is not the commit index."""
        if self.commit != slot:
            return []
        up_to_date = (one for one in self.progresses if one.state is MemoryState.CURRENT or one.match_slot == slot)
        return [progress.memory for progress in up_to_date]

    def confirm_now(self) -> bool:
        """Return True if a majority confirms this term at once, and no slot or earlier read is in flight."""
        if self.commit != self.last or self.reads.waiting or self.opening is not None:
            return False
        return self.prepared.done and self.write_to_current(self.process.id, self.number)

    async def read(self) -> bool:
        """Wait until the local state is safe for a linearizable read. Return False if the term ended first.

        The state must reflect every result that any client has received. That includes the slot in flight, because a
        follower may learn that it is decided before the leader does.
        """
        self.reads.latest_number += 1
        if self.prepared.done and self.write_to_current(self.process.id, self.number) and self.commit == self.last:
            return True
        return await self.reads.enqueue(self.last)

    async def publish_commit_index(self) -> None:
        """Publish the commit index on each memory when the log is idle and no new entry carries it to followers."""
        process = self.process
        published: dict[int, tuple[int, Completion[Outcome]]] = {}
        while True:
            await self._became_idle.next()
            await process.sleep(IDLE_COMMIT_DELAY_MS if self.opening is None else 0)  # callers wait for a follower
            if self.last > self.commit:
                continue
            for progress in self.progresses:
                commit = self.commit if progress.state is MemoryState.CURRENT else min(self.commit, progress.match_slot)
                previous = published.get(progress.memory)
                if commit > 0 and (previous is None or (previous[1].done and commit > previous[0])):
                    write = process.write(
                        progress.memory, NOTES, NOTES_PER_PROCESS * process.id + PUBLISHED_COMMIT_OFFSET, commit
                    )
                    published[progress.memory] = commit, write


def _answer_when_visible(state: ReplicaState, callback: ResultCallback, answer: Any) -> None:
    state.when_visible(lambda is_visible: callback(answer if is_visible else AskAgain()))
