"""The invariants of the replicated log, which stand in its module: L1 to L8 of the memories, L9 to L11 of who uses it.

What is decided is worked out from the effects at the memories alone, whatever the processes believe.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Any

from rayrdma.model.operations import CHANGE_PERMISSION, READ_RANGE, WRITE, WRITE_RANGE
from rayrdma.model.outcomes import NAK
from rayrdma.model.quorums import majority
from rayrdma.model.regions import ENCODE
from rayrdma.model.trace import Crashed, Decided, Noted, Sent, TookEffect
from rayrdma.replication.consensus.entries import (
    FIRST_HALF,
    LOG,
    NOTES,
    NOTES_EACH,
    Command,
    Configure,
    Entry,
    SnapshotHeader,
    read_batch,
    snapshot_of,
)
from rayrdma.replication.consensus.serving import READ_AGAIN
from rayrdma.replication.harness.reconfiguration import Named
from rayrdma.replication.harness.replicated_log import ASKED, DIVERGED, EXECUTED, READ, REFUSED, TOLD

from .history import History
from .linearizability import check_linearizability
from .observation import Check, Observation, Violation, once
from .specifications import COMPARE_AND_SWAP, CompareAndSwapRegister
from .specifications import WRITE as WRITES

ADOPTED = "what a deposed leader wrote at a minority is adopted and decided"
AGAIN = "the ring is used again"
GAP = "a memory is joined with a gap beyond the ring"
INSTALLED = "a snapshot is installed"
BEHIND = "who is behind by more than the ring is elected"
TWICE = "a command that came twice is carried out once"
EARLY = "a later command comes first"
GOALS = (ADOPTED, AGAIN, GAP, INSTALLED, BEHIND, TWICE, EARLY)
"""Goals that a suite of runs has to meet at least once, as those of `goals`."""
MOVED = "the log moves to other memories"
UNNAMED = "a leader dies before the new memories are named"
FOUND = "who was left behind finds the new memories"
ASKED_AGAIN = "a read is made again on the next set"
MOVING_GOALS = (MOVED, UNNAMED, FOUND, ASKED_AGAIN)
"""Further goals for a log that moves between several sets of memories."""


class Log:
    """What lies on one memory.

    Attributes:
        number: of the set of memories that this one is in.
        entries: by register.
        says: up to here all is decided, by what was ever written there.
        snapshots: the last slot of each complete one, by its process and its half.
        chunks: the slot that each chunk of them is of, by its process and its register.
        last: the highest slot that was ever written there.
    """

    def __init__(self, number: int) -> None:
        self.number = number
        self.promises: dict[int, int] = {}
        self.entries: dict[int, Entry] = {}
        self.snapshots: dict[tuple[int, int], int] = {}
        self.chunks: dict[tuple[int, int], int] = {}
        self.says = self.last = 0

    @property
    def covers(self) -> int:
        """The last slot in the newest complete snapshot."""
        return max(self.snapshots.values(), default=0)


class LogReplay:
    """All memories of a run, effect by effect, up to what is wrong first.

    Attributes:
        wrong: the first violation.
        goals: those that were met.
    """

    def __init__(self, observation: Observation) -> None:
        self.n = observation.n
        registers = {region.name: region.registers for region in observation.regions}
        self.ring = registers[LOG] - observation.n
        self.chunks = registers[snapshot_of(0)] // 2
        size = observation.memories // observation.protocol.sets
        self.majority = majority(size)
        self.logs = [Log(memory // size) for memory in range(observation.memories)]
        self.bases = {0: 0}  # of each set the slot before its first one
        self.named = 0  # the base of the newest set that the directory names
        self.leader = 0  # who wrote the last entry
        self.written: dict[tuple[int, int], dict[int, bytes]] = {}  # by set, slot and number
        self.acked: dict[tuple[int, int, int], set[int]] = {}  # the memories that have such a record
        self.decided: dict[int, tuple[int, bytes]] = {}  # the number and the batch, by slot
        self.decided_by: dict[int, int] = {}  # the set, by slot
        self.prefix = 0  # all up to here is decided
        self.applied = [0] * observation.n
        self.numbers: dict[int, int] = {}  # of the last command of each session, as of the last slot that was applied
        self.goals: set[str] = set()
        self.wrong = next(self.violations(observation), None)

    def violations(self, observation: Observation) -> Iterator[Violation]:
        for event in observation.trace or ():
            if type(event) is TookEffect:
                if event.operation is CHANGE_PERMISSION and self.applied[event.process] < self.prefix - self.ring:
                    self.goals.add(BEHIND)
                log = self.logs[event.memory]
                if event.operation is READ_RANGE and self.applied[event.process] < self.bases.get(log.number, 0):
                    self.goals.add(FOUND)  # it reads a snapshot there
                if event.response is NAK or event.operation not in (WRITE, WRITE_RANGE):
                    continue
                if event.region == NOTES:
                    if isinstance(event.argument, SnapshotHeader):
                        yield from self._header(event, log)
                    else:
                        yield from self._says(event.memory, log, event.argument)
                elif event.region == LOG and event.operation is WRITE_RANGE:
                    for register, entry in enumerate(event.argument, event.register):
                        yield from self._entry(event, log, register, entry)
                elif event.region == LOG and event.register < self.n:
                    if event.argument < log.promises.get(event.register, 0):
                        yield Violation("L1", f"the promise of p{event.process} on m{event.memory} fell")
                    log.promises[event.register] = event.argument
                elif event.region == LOG:
                    yield from self._entry(event, log, event.register, event.argument)
                else:
                    yield from self._chunk(event, log)
            elif type(event) is Decided:
                decided = self.decided.get(event.slot)
                if decided is None or decided[1] != ENCODE(event.value):
                    yield Violation("L9", f"p{event.process} applied {event.value!r} as slot {event.slot}, not decided")
                self._applied(event)
            elif type(event) is Sent and type(event.message) is Named:
                yield from self._named(event)
            elif type(event) is Crashed and event.what == "process":
                if event.number == self.leader and self.named < max(self.bases.values()):
                    self.goals.add(UNNAMED)
            elif type(event) is Noted and event.what == READ_AGAIN:
                self.goals.add(ASKED_AGAIN)
            elif type(event) is Noted and event.what == DIVERGED:
                yield Violation(
                    "L9", f"before slot {event.value} p{event.process} has another state than the leader had"
                )

    def _header(self, event: TookEffect, log: Log) -> Iterator[Violation]:
        """What a snapshot consists of has to be there before anybody is told of it."""
        slot, half = event.argument.slot, event.register % NOTES_EACH - FIRST_HALF
        registers = range(half * self.chunks, half * self.chunks + event.argument.chunks)
        if max(log.chunks.get((event.process, register), math.inf) for register in registers) != slot:
            yield Violation("L7", f"p{event.process} named a snapshot of slot {slot} that m{event.memory} lacks")
        log.snapshots[event.process, half] = slot

    def _chunk(self, event: TookEffect, log: Log) -> Iterator[Violation]:
        for register, chunk in enumerate(event.argument, event.register):
            log.chunks[event.process, register] = chunk.slot
        half, first = divmod(event.register, self.chunks)
        if first > 0:  # it is added to what is there
            return
        before = log.snapshots.pop((event.process, half), 0)
        if before > log.covers:
            yield Violation("L7", f"p{event.process} wrote over its newest snapshot on m{event.memory}")
        if before >= event.argument[0].slot:  # who reads the old one would take chunks of both for one
            yield Violation("L7", f"p{event.process} wrote an older state over a snapshot on m{event.memory}")

    def _named(self, event: Sent) -> Iterator[Violation]:
        """Whoever is told of a set has to find there whatever the older ones had: these may be gone."""
        memories = event.message.memories
        logs = [self.logs[memory] for memory in memories.memories]
        covered = sum(log.covers >= memories.base for log in logs)
        if self.bases.get(logs[0].number) != memories.base:
            yield Violation("L8", f"p{event.process} named a set of memories after slot {memories.base}, but it is not")
        if covered < self.majority:
            yield Violation(
                "L8", f"p{event.process} named the memories after slot {memories.base}, which lack that slot"
            )
        if event.process == self.n - 1:  # the directory itself
            if memories.base < self.named:
                yield Violation("L8", f"the directory named older memories than those after slot {self.named}")
            self.named = memories.base

    def _applied(self, event: Decided) -> None:
        if event.slot > self.applied[event.process] + 1:
            self.goals.add(INSTALLED)
        if event.slot > max(self.applied):
            for request in event.value.requests:
                if type(request) is Command:
                    last = self.numbers.get(request.session, 0)
                    if request.number == last + 1:
                        self.numbers[request.session] = request.number
                    else:
                        self.goals.add(TWICE if request.number <= last else EARLY)
        self.applied[event.process] = event.slot

    def _entry(self, event: TookEffect, log: Log, register: int, entry: Entry) -> Iterator[Violation]:
        slot, number, batch = entry.index, entry.number, entry.batch
        where = f"slot {slot} with number {number} on m{event.memory}"
        before = log.entries.get(register)
        if before is not None and (before.index, before.number) > (slot, number):
            yield Violation("L1", f"{where} replaced slot {before.index} with number {before.number}")
        base = self.bases.get(log.number)
        versions = self.written.setdefault((log.number, slot), {})
        if versions.setdefault(number, batch) != batch:
            yield Violation("L2", f"{where} is another batch than before")
        if base is None or slot <= base or self.decided_by.get(slot, log.number) != log.number:
            yield Violation("L8", f"{where} was written, but it belongs to another set of memories")
            return
        if slot in self.decided and number > self.decided[slot][0] and batch != self.decided[slot][1]:
            yield Violation("L3", f"{where} is not what was decided with {self.decided[slot][0]}")
        ours = (other for other in self.logs if other.number == log.number)
        if slot - self.ring > base and sum(other.covers >= slot - self.ring for other in ours) < self.majority:
            yield Violation("L7", f"{where} was written while slot {slot - self.ring} was not covered")
        if slot > self.ring:
            self.goals.add(AGAIN)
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
        yield from self._says(event.memory, log, entry.commit)

    def _configure(self, slot: int) -> None:
        """Note where the next set of memories begins, if this slot names one."""
        for request in read_batch(self.decided[slot][1]).requests:
            if isinstance(request, Configure) and request.replaces == max(self.bases.values()):
                self.bases[self.logs[request.memories[0]].number] = slot
                self.goals.add(MOVED)

    def _says(self, memory: int, log: Log, commit: int) -> Iterator[Violation]:
        if commit > self.prefix:
            yield Violation("L4", f"m{memory} says that slot {commit} is decided, but only {self.prefix} are")
            return
        log.says = max(log.says, commit)
        for slot in range(max(self.bases[log.number], log.says - self.ring) + 1, log.says + 1):
            entry = log.entries.get(self.n + slot % self.ring)
            if entry is None or entry.index < slot:
                yield Violation("L5", f"m{memory} says that slot {log.says} is decided, but it lacks slot {slot}")
            elif entry.index == slot and entry.batch != self.decided[slot][1]:
                yield Violation(
                    "L6", f"m{memory} says that slot {log.says} is decided, but slot {slot} is another batch"
                )


@once
def replay_log(observation: Observation) -> LogReplay:
    """What came of replaying the run's memories."""
    return LogReplay(observation)


def memories(observation: Observation) -> Violation | None:
    """L1 to L7 and L9: what lies on the memories, and what replicas make of it."""
    return replay_log(observation).wrong


def executed_once(observation: Observation) -> Violation | None:
    """L10: each command changes the state at one place of the log, and there only."""
    places: dict[Any, int] = {}
    for event in _noted(observation):
        if event.what == EXECUTED:
            command, place = event.value
            if places.setdefault(command, place) != place:
                return Violation("L10", f"{command} was carried out twice")
    return None


def linearizable(observation: Observation) -> Violation | None:
    """L11: what clients were told."""
    verdict = check_linearizability(history(observation))
    return Violation("L11", str(verdict.counterexamples[0])) if verdict.counterexamples else None


def history(observation: Observation) -> History:
    """What clients asked of the register, and when, and what they were told."""
    told = {(event.process, event.value[0]): event.value[1] for event in _noted(observation) if event.what == TOLD}
    refused = {(event.process, event.value) for event in _noted(observation) if event.what == REFUSED}
    history = History(CompareAndSwapRegister())
    for event in _noted(observation):
        if event.what not in (ASKED, TOLD):
            continue
        number, what = event.value
        if (event.process, number) in refused:  # so nobody may ever read it
            continue
        client = f"p{event.process}/{number}"
        if event.what == TOLD:
            history.ok(client, what)
        elif what == READ:
            history.invoke(client, 0, READ)
        elif (event.process, number) in told:  # who is told the old value knows what it replaced
            history.invoke(client, 0, COMPARE_AND_SWAP, (told[event.process, number], what))
        else:
            history.invoke(client, 0, WRITES, what)
    return history


CLIENTS: tuple[Check, ...] = (executed_once, linearizable)
"""Checks that need no trace, so that a live run can be held against them, too."""
REPLICATED_LOG: tuple[Check, ...] = (memories, *CLIENTS)


@once
def _noted(observation: Observation) -> list[Noted]:
    """All that processes noted, in the order of time."""
    events = observation.log if observation.trace is None else observation.trace
    return [event for event in events if type(event) is Noted]
