"""What the changed lines of mutants use beside the names of their modules."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from rayrdma.model.memory import Memory
from rayrdma.model.outcomes import ACK, NAK
from rayrdma.model.permissions import everyone, static
from rayrdma.model.quorums import majority
from rayrdma.model.regions import Region
from rayrdma.model.tasks import First, Nursery
from rayrdma.protocols.dissemination import decide_and_tell
from rayrdma.protocols.protected_memory_paxos import FIRST_LEADER, FIRST_PROPOSAL, SLOTS, Slot
from rayrdma.replication.consensus.entries import LOG, NOTES_EACH, Configure, Entry, SnapshotHeader
from rayrdma.replication.consensus.entries import read_batch as read_batch
from rayrdma.replication.harness.replicated_log import ReplicatedLog


class Unfenced(Nursery):
    """A nursery whose tasks go on after the block was left."""

    def _fence(self) -> None:
        pass


async def attempt_or_shortcut(protocol: Any, value: Any, number: Any, when: Any) -> None:
    """An attempt of Protected Memory Paxos; but, for process 0, its step h alone where ``when`` says so."""
    process = protocol.process
    protocol.later = getattr(protocol, "later", 0) + 1
    if process.id != FIRST_LEADER or not when(protocol.later):
        await protocol.attempt(value)
        return
    accepted = number(protocol)
    protocol.accepted_proposal, protocol.accepted_value = accepted, value
    slot = Slot(accepted, accepted, value)
    if await process.write_each(SLOTS, process.id, slot, need=protocol.majority) is ACK:
        decide_and_tell(process, value)


def restart(protocol: Any) -> int:
    """A process forgets all that it did and begins with the least number."""
    protocol.highest_seen, protocol.accepted_proposal, protocol.accepted_value = FIRST_PROPOSAL, 0, None
    return FIRST_PROPOSAL


def open_regions(n: int) -> list[Region]:
    """Slots that everybody may always write."""
    return [Region(SLOTS, registers=n, of=Slot, permission=everyone(n), legal_change=static)]


class Grouped(Nursery, ABC):
    """A nursery that counts groups of its tasks. At first come those of the memories, as many as of the processes."""

    @abstractmethod
    def groups(self) -> tuple[int, Iterable[First]]:
        """How many groups there must be, of which ones."""

    def first(self, need: int, lacking: Callable[[], str] | None = None) -> First:
        self.awaited = First(self.process, *self.groups(), lacking)
        return self.awaited

    def of(self, need: int, *members: Any) -> First:
        return First(self.process, need, members)


class EitherKind(Grouped):
    """Two of three memories will do, or two of three processes."""

    def groups(self) -> tuple[int, Iterable[First]]:
        return 1, (self.of(2, *self.children[:3]), self.of(2, *self.children[3:]))


class BothKinds(Grouped):
    """A majority of the memories, and one of the processes."""

    def groups(self) -> tuple[int, Iterable[First]]:
        m = len(self.children) // 2
        majorities = ((len(part) // 2 + 1, part) for part in (self.children[:m], self.children[m:]))
        return 2, [self.of(need, *part) for need, part in majorities]


class Couples(Grouped):
    """A process and the memory of its number are one agent."""

    def groups(self) -> tuple[int, Iterable[First]]:
        return 2, [self.of(1, *couple) for couple in zip(self.children[:3], self.children[3:], strict=True)]


def cut(found: Iterable[Entry], last: int) -> int:
    """The last slot before one that has an older number than it."""
    numbers: dict[int, int] = {}
    for entry in found:
        numbers[entry.index] = max(entry.number, numbers.get(entry.index, 0))
    return next((slot for slot in sorted(numbers) if numbers[slot] > numbers.get(slot + 1, 0) and slot < last), last)


def of_all_replicas(notes: Sequence[Any]) -> int:
    """How far the snapshots of all replicas reach."""
    replicas = range(0, len(notes) - NOTES_EACH * ReplicatedLog.clients, NOTES_EACH)
    return min(
        max((note.slot for note in notes[first : first + NOTES_EACH] if isinstance(note, SnapshotHeader)), default=0)
        for first in replicas
    )


async def impatient(process: Any, memory: int, write: Any) -> Any:
    """The outcome of a write; after a while that is a nak, and the next operation on that memory is sent."""

    async def outcome() -> Any:
        return await write

    async def patience() -> Any:
        await process.sleep(30)
        process._outstanding[memory] = None
        return NAK

    return await process.race(outcome(), patience())


async def lose_memory(process: Any) -> None:
    """A memory restarts empty under its old name."""
    await process.sleep(process.rng.randrange(10, 200))
    kernel = process._kernel
    kernel.memories[process.rng.randrange(len(kernel.memories))] = Memory(kernel.layout)


async def start_again(protocol: Any) -> None:
    """Another process begins under the number of this one, which goes on."""
    process, older = protocol.process, protocol.replica
    await process.sleep(process.rng.randrange(10, 200))
    protocol.register = type(protocol.register)(process)
    state = older.state
    protocol.replica = type(older)(
        process,
        protocol.register,
        protocol.shape,
        protocol.present,
        clock=state.clock.elapsed,
        diverged=state._diverged,
        tell=protocol.tell,
    )
    await protocol.replica.run()


def fail(tell: Any, answer: Any) -> None:
    """Say so where nobody knows. (The class is made anew with the text that it is in.)"""
    tell("failed" if type(answer).__name__ == "AskAgain" and not answer.early else answer)


def configures(batch: Any) -> bool:
    """Whether a batch moves the log."""
    return any(isinstance(request, Configure) for request in batch.requests)


def those_before(memories: Any) -> list[int]:
    """The memories of the set before this one."""
    return [memory - len(memories.memories) for memory in memories.memories]


async def move_late(leader: Any) -> None:
    """Go on in the old set for a while."""
    await leader.process.sleep(leader.process.rng.randrange(5, 60))
    leader._moved()


async def take_old_set(replica: Any) -> None:
    """Look at a majority of the memories that the log has left."""
    process, memories = replica.process, those_before(replica.state.sessions.memories)
    with process.nursery() as nursery:
        for memory in memories:
            nursery.start(ask(process, memory))
        await nursery.first(majority(len(memories)))


async def ask(process: Any, memory: int) -> None:
    """See whether a memory answers."""
    await process.read(memory, LOG, process.id)


async def let_go_soon(process: Any, memories: Any) -> None:
    """Let memories go that nobody has answered for."""
    await process.sleep(process.rng.randrange(5, 60))
    for memory in memories:
        process.release(memory)
