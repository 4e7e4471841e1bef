"""Checks of the replicated log: L1 to L8 concern the memories, and L9 to L11 the replicas and clients.

Which slots are decided is derived only from the writes that took effect on the memories, not from what the processes
believe. A *number* is a proposal number, or ballot. The log's entries are stored in a ring of registers. A log that is
reconfigured moves from one *set* of memories to the next, and a *directory* process publishes the current set.

Each process has a snapshot region with two *halves*, and alternates between them so that its newest snapshot stays
intact. A snapshot is written in *chunks*, and is complete once its header is written.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Any

from rayrdma.framework.core.consensus.entries import (
    LOG,
    NOTES,
    NOTES_PER_PROCESS,
    SNAPSHOT_HEADERS_OFFSET,
    Command,
    Configure,
    Entry,
    SnapshotHeader,
    read_batch,
    snapshot_region,
)
from rayrdma.framework.core.consensus.serving import READ_AGAIN
from rayrdma.laboratory.log_harness.reconfiguration import Named
from rayrdma.laboratory.log_harness.replicated_log import DIVERGED, EXECUTED, READ, REFUSED, REQUEST_NOTE, RESULT_NOTE
from rayrdma.model.operations import CHANGE_PERMISSION, READ_RANGE, WRITE, WRITE_RANGE
from rayrdma.model.outcomes import NAK
from rayrdma.model.quorums import majority
from rayrdma.model.regions import ENCODE
from rayrdma.model.trace import Crashed, Decided, Noted, Sent, TookEffect

from .history import History
from .linearizability import check_linearizability
from .observation import Check, Observation, Violation, cached_per_observation
from .specifications import COMPARE_AND_SWAP, CompareAndSwapRegister
from .specifications import WRITE as WRITES

ADOPTED = "what a deposed leader wrote at a minority is adopted and decided"
RING_REUSED = "the ring is used again"
GAP = "a memory is joined with a gap beyond the ring"
INSTALLED = "a snapshot is installed"
BEHIND = "who is behind by more than the ring is elected"
DUPLICATE_COMMAND = "a command that came twice is carried out once"
REORDERED_COMMAND = "a later command comes first"
GOALS = (ADOPTED, RING_REUSED, GAP, INSTALLED, BEHIND, DUPLICATE_COMMAND, REORDERED_COMMAND)
"""Coverage goals: situations that must occur at least once in a suite of runs (see the module `goals`)."""
MOVED = "the log moves to other memories"
DIED_BEFORE_ANNOUNCING = "a leader dies before the new memories are named"
NEW_SET_FOUND = "who was left behind finds the new memories"
READ_RETRIED = "a read is made again on the next set"
MOVING_GOALS = (MOVED, DIED_BEFORE_ANNOUNCING, NEW_SET_FOUND, READ_RETRIED)
"""Additional coverage goals for a log that moves between several sets of memories."""


class ReplayedMemory:
    """The replayed contents of one memory.

    Attributes:
        number: the index of the set of memories that this memory belongs to.
        entries: the log entry in each register.
        commit_index: the highest commit index ever written to this memory.
        snapshots: the last slot of each complete snapshot, by (process, half of that process's snapshot region).
        chunks: the slot of the snapshot that each chunk belongs to, by (process, register).
        last: the highest slot ever written to this memory.
    """

    def __init__(self, number: int) -> None:
        self.number = number
        self.promises: dict[int, int] = {}
        self.entries: dict[int, Entry] = {}
        self.snapshots: dict[tuple[int, int], int] = {}
        self.chunks: dict[tuple[int, int], int] = {}
        self.commit_index = self.last = 0

    @property
    def snapshot_slot(self) -> int:
        """The last slot included in the newest complete snapshot, or 0 if there is no snapshot."""
        return max(self.snapshots.values(), default=0)


class LogReplay:
    """A replay of a run's memory writes that stops at the first violation.

    Attributes:
        first_violation: the first violation, or None if there is none.
        goals: the coverage goals that the run met.
    """

    def __init__(self, observation: Observation) -> None:
        self.n = observation.n
        registers = {region.name: region.registers for region in observation.regions}
        self.ring = registers[LOG] - observation.n
        self.chunks = registers[snapshot_region(0)] // 2
        size = observation.memories // observation.protocol.sets
        self.majority = majority(size)
        self.logs = [ReplayedMemory(memory // size) for memory in range(observation.memories)]
        self.bases = {0: 0}  # set -> the slot just before that set's first slot
        self.published_base = 0  # the base slot of the newest set that the directory has published
        self.leader = 0  # the process that wrote the last entry
        self.written: dict[tuple[int, int], dict[int, bytes]] = {}  # (set, slot) -> ballot -> batch
        # (set, slot, ballot) -> the memories that acknowledged that entry.
        self.acked: dict[tuple[int, int, int], set[int]] = {}
        self.decided: dict[int, tuple[int, bytes]] = {}  # slot -> (ballot, batch)
        self.decided_by: dict[int, int] = {}  # slot -> the set that decided it
        self.prefix = 0  # all slots up to this one are decided
        self.applied = [0] * observation.n
        self.numbers: dict[int, int] = {}  # session -> the sequence number of its last applied command
        self.goals: set[str] = set()
        self.first_violation = next(self.violations(observation), None)

    def violations(self, observation: Observation) -> Iterator[Violation]:
        for event in observation.trace or ():
            if type(event) is TookEffect:
                if event.operation is CHANGE_PERMISSION and self.applied[event.process] < self.prefix - self.ring:
                    self.goals.add(BEHIND)
                log = self.logs[event.memory]
                if event.operation is READ_RANGE and self.applied[event.process] < self.bases.get(log.number, 0):
                    self.goals.add(NEW_SET_FOUND)  # a lagging process is reading a snapshot from a newer set
                if event.response is NAK or event.operation not in (WRITE, WRITE_RANGE):
                    continue
                if event.region == NOTES:
                    if isinstance(event.argument, SnapshotHeader):
                        yield from self._check_snapshot_header(event, log)
                    else:
                        yield from self._check_commit_index(event.memory, log, event.argument)
                elif event.region == LOG and event.operation is WRITE_RANGE:
                    for register, entry in enumerate(event.argument, event.register):
                        yield from self._check_entry(event, log, register, entry)
                elif event.region == LOG and event.register < self.n:
                    if event.argument < log.promises.get(event.register, 0):
                        yield Violation("L1", f"the promise of p{event.process} on m{event.memory} decreased")
                    log.promises[event.register] = event.argument
                elif event.region == LOG:
                    yield from self._check_entry(event, log, event.register, event.argument)
                else:
                    yield from self._check_snapshot_chunks(event, log)
            elif type(event) is Decided:
                decided = self.decided.get(event.slot)
                if decided is None or decided[1] != ENCODE(event.value):
                    yield Violation("L9", f"p{event.process} applied {event.value!r} as slot {event.slot}, not decided")
                self._record_applied(event)
            elif type(event) is Sent and type(event.message) is Named:
                yield from self._check_announced_set(event)
            elif type(event) is Crashed and event.what == "process":
                if event.number == self.leader and self.published_base < max(self.bases.values()):
                    self.goals.add(DIED_BEFORE_ANNOUNCING)
            elif type(event) is Noted and event.what == READ_AGAIN:
                self.goals.add(READ_RETRIED)
            elif type(event) is Noted and event.what == DIVERGED:
                yield Violation("L9", f"before slot {event.value} p{event.process} diverged from the leader's state")

    def _check_snapshot_header(self, event: TookEffect, log: ReplayedMemory) -> Iterator[Violation]:
        """Record a snapshot header, and check L7: the snapshot's chunks are written before its header."""
        slot, half = event.argument.slot, event.register % NOTES_PER_PROCESS - SNAPSHOT_HEADERS_OFFSET
        registers = range(half * self.chunks, half * self.chunks + event.argument.chunks)
        if max(log.chunks.get((event.process, register), math.inf) for register in registers) != slot:
            yield Violation("L7", f"p{event.process} named a snapshot of slot {slot} that m{event.memory} lacks")
        log.snapshots[event.process, half] = slot

    def _check_snapshot_chunks(self, event: TookEffect, log: ReplayedMemory) -> Iterator[Violation]:
        for register, chunk in enumerate(event.argument, event.register):
            log.chunks[event.process, register] = chunk.slot
        half, first = divmod(event.register, self.chunks)
        if first > 0:  # later chunks extend the snapshot in this half instead of replacing it
            return
        before = log.snapshots.pop((event.process, half), 0)
        if before > log.snapshot_slot:
            yield Violation("L7", f"p{event.process} wrote over its newest snapshot on m{event.memory}")
        # The new snapshot must be newer than the one it replaces, or a reader could mistake chunks of both for one
        # snapshot.
        if before >= event.argument[0].slot:
            yield Violation("L7", f"p{event.process} wrote an older state over a snapshot on m{event.memory}")

    def _check_announced_set(self, event: Sent) -> Iterator[Violation]:
        """Check L8: a set is announced only once a majority of it holds a snapshot of all earlier slots.

        The older sets may no longer exist when a process follows the announcement.
        """
        memories = event.message.memories
        logs = [self.logs[memory] for memory in memories.memories]
        covered = sum(log.snapshot_slot >= memories.base for log in logs)
        if self.bases.get(logs[0].number) != memories.base:
            yield Violation("L8", f"p{event.process} named a set of memories with the wrong base slot {memories.base}")
        if covered < self.majority:
            yield Violation(
                "L8", f"p{event.process} named the memories after slot {memories.base}, which lack that slot"
            )
        if event.process == self.n - 1:  # the last process is the directory
            if memories.base < self.published_base:
                yield Violation("L8", f"the directory named older memories than those after slot {self.published_base}")
            self.published_base = memories.base

    def _record_applied(self, event: Decided) -> None:
        if event.slot > self.applied[event.process] + 1:
            self.goals.add(INSTALLED)
        if event.slot > max(self.applied):
            for request in event.value.requests:
                if type(request) is Command:
                    last = self.numbers.get(request.session, 0)
                    if request.number == last + 1:
                        self.numbers[request.session] = request.number
                    else:
                        self.goals.add(DUPLICATE_COMMAND if request.number <= last else REORDERED_COMMAND)
        self.applied[event.process] = event.slot

    def _check_entry(self, event: TookEffect, log: ReplayedMemory, register: int, entry: Entry) -> Iterator[Violation]:
        slot, number, batch = entry.index, entry.number, entry.batch
        where = f"slot {slot} with number {number} on m{event.memory}"
        before = log.entries.get(register)
        if before is not None and (before.index, before.number) > (slot, number):
            yield Violation("L1", f"{where} replaced slot {before.index} with number {before.number}")
        base = self.bases.get(log.number)
        versions = self.written.setdefault((log.number, slot), {})
        if versions.setdefault(number, batch) != batch:
            yield Violation("L2", f"{where} was written with two different batches")
        if base is None or slot <= base or self.decided_by.get(slot, log.number) != log.number:
            yield Violation("L8", f"{where} was written, but it belongs to another set of memories")
            return
        if slot in self.decided and number > self.decided[slot][0] and batch != self.decided[slot][1]:
            yield Violation("L3", f"{where} is not what was decided with {self.decided[slot][0]}")
        ours = (other for other in self.logs if other.number == log.number)
        if slot - self.ring > base and sum(other.snapshot_slot >= slot - self.ring for other in ours) < self.majority:
            yield Violation("L7", f"{where} was written while slot {slot - self.ring} was not covered")
        if slot > self.ring:
            self.goals.add(RING_REUSED)
        if slot > max(log.last, base) + 1:
            self.goals.add(GAP)
        log.last = max(log.last, slot)
        log.entries[register] = entry
        self.leader = event.process
        acked = self.acked.setdefault((log.number, slot, number), set())
        acked.add(event.memory)
        if len(acked) >= self.majority and slot not in self.decided:
            self.decided[slot] = number, batch
            self.decided_by[slot] = log.number
            if versions[min(versions)] == batch and min(versions) < number:
                self.goals.add(ADOPTED)
            while self.prefix + 1 in self.decided:
                self.prefix += 1
                self._configure(self.prefix)
            if any(version != batch for above, version in versions.items() if above > number):
                yield Violation(
                    "L3", f"slot {slot} was decided with {number}, but has another batch with a higher number"
                )
        yield from self._check_commit_index(event.memory, log, entry.commit)

    def _configure(self, slot: int) -> None:
        """Record the base slot of the next set of memories, if this slot contains a reconfiguration."""
        for request in read_batch(self.decided[slot][1]).requests:
            if isinstance(request, Configure) and request.replaces == max(self.bases.values()):
                self.bases[self.logs[request.memories[0]].number] = slot
                self.goals.add(MOVED)

    def _check_commit_index(self, memory: int, log: ReplayedMemory, commit: int) -> Iterator[Violation]:
        if commit > self.prefix:
            yield Violation("L4", f"m{memory} says that slot {commit} is decided, but only {self.prefix} are")
            return
        log.commit_index = max(log.commit_index, commit)
        for slot in range(max(self.bases[log.number], log.commit_index - self.ring) + 1, log.commit_index + 1):
            entry = log.entries.get(self.n + slot % self.ring)
            if entry is None or entry.index < slot:
                yield Violation(
                    "L5", f"m{memory} says that slot {log.commit_index} is decided, but it lacks slot {slot}"
                )
            elif entry.index == slot and entry.batch != self.decided[slot][1]:
                yield Violation(
                    "L6", f"m{memory} says that slot {log.commit_index} is decided, but slot {slot} is another batch"
                )


@cached_per_observation
def replay_log(observation: Observation) -> LogReplay:
    """Replay the run's memory writes, and return the first violation and the goals met."""
    return LogReplay(observation)


def memories(observation: Observation) -> Violation | None:
    """Check L1 to L9: the memories hold a consistent log, and replicas apply only what was decided."""
    return replay_log(observation).first_violation


def executed_once(observation: Observation) -> Violation | None:
    """Check L10: each command is executed at only one position in the log."""
    places: dict[Any, int] = {}
    for event in _noted(observation):
        if event.what == EXECUTED:
            command, place = event.value
            if places.setdefault(command, place) != place:
                return Violation("L10", f"{command} was executed twice")
    return None


def linearizable(observation: Observation) -> Violation | None:
    """Check L11: the responses that clients received are linearizable."""
    verdict = check_linearizability(history(observation))
    return verdict.counterexamples[0].as_violation("L11") if verdict.counterexamples else None


def history(observation: Observation) -> History:
    """Return the history of the clients' operations on the replicated register."""
    responses = {
        (event.process, event.value[0]): event.value[1] for event in _noted(observation) if event.what == RESULT_NOTE
    }
    refused = {(event.process, event.value) for event in _noted(observation) if event.what == REFUSED}
    history = History(CompareAndSwapRegister())
    for event in _noted(observation):
        if event.what not in (REQUEST_NOTE, RESULT_NOTE):
            continue
        number, what = event.value
        # Omit a refused write, so that any read of its value is reported as a violation.
        if (event.process, number) in refused:
            continue
        client = f"p{event.process}/{number}"
        if event.what == RESULT_NOTE:
            history.ok(client, what, at=event)
        elif what == READ:
            history.invoke(client, 0, READ, at=event)
        # An acknowledged write returns the old value, so it is checked as a compare-and-swap from that value.
        elif (event.process, number) in responses:
            history.invoke(client, 0, COMPARE_AND_SWAP, (responses[event.process, number], what), at=event)
        else:
            history.invoke(client, 0, WRITES, what, at=event)
    return history


CLIENTS: tuple[Check, ...] = (executed_once, linearizable)
"""The checks that need no trace, and therefore also apply to live runs."""
REPLICATED_LOG: tuple[Check, ...] = (memories, *CLIENTS)


@cached_per_observation
def _noted(observation: Observation) -> list[Noted]:
    """Return all notes that processes recorded, in time order."""
    events = observation.log if observation.trace is None else observation.trace
    return [event for event in events if type(event) is Noted]
