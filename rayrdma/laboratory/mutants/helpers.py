"""Deliberately faulty functions and classes that the mutants' .diff files use in their replacement lines.

Every name in this module is added to the globals of a mutated module.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any

from rayrdma.framework.core.consensus.entries import LOG, NOTES_PER_PROCESS, Configure, Entry, SnapshotHeader
from rayrdma.framework.core.consensus.entries import read_batch as read_batch
from rayrdma.framework.core.consensus.sessions import AskAgain
from rayrdma.laboratory.log_harness.replicated_log import ReplicatedLog
from rayrdma.model.memory import Memory
from rayrdma.model.outcomes import ACK, NAK
from rayrdma.model.permissions import everyone, static
from rayrdma.model.quorums import majority
from rayrdma.model.regions import Region
from rayrdma.model.tasks import First, Nursery
from rayrdma.protocols.dissemination import decide_and_tell
from rayrdma.protocols.protected_memory_paxos import FIRST_LEADER, FIRST_PROPOSAL, SLOTS, Slot

if TYPE_CHECKING:  # these names must not reach the globals of mutated modules
    from rayrdma.framework.core.consensus.entries import Batch, MemorySet
    from rayrdma.framework.core.consensus.leader import Leader
    from rayrdma.framework.core.consensus.log import Replica
    from rayrdma.model.process import Process
    from rayrdma.model.regions import Value
    from rayrdma.protocols.protected_memory_paxos import ProtectedMemoryPaxos


class Unfenced(Nursery):
    """A nursery that fails to stop its tasks when its block is left."""

    def _fence(self) -> None:
        pass


async def attempt_or_shortcut(
    protocol: ProtectedMemoryPaxos,
    value: Value,
    number: Callable[[ProtectedMemoryPaxos], int],
    when: Callable[[int], bool],
) -> None:
    """Run one attempt of Protected Memory Paxos, letting process 0 skip preparation when it should not.

    If ``when(attempt count)`` is true, process 0 only writes its proposal (step h), with the proposal number
    ``number(protocol)``.
    """
    process = protocol.process
    attempts = vars(protocol)["later"] = vars(protocol).get("later", 0) + 1
    if process.id != FIRST_LEADER or not when(attempts):
        await protocol.attempt(value)
        return
    accepted = number(protocol)
    protocol.accepted_proposal, protocol.accepted_value = accepted, value
    slot = Slot(accepted, accepted, value)
    if await process.write_each(SLOTS, process.id, slot, need=protocol.majority) is ACK:
        decide_and_tell(process, value)


def restart(protocol: ProtectedMemoryPaxos) -> int:
    """Reset a proposer's state as if it had restarted, and return the lowest proposal number."""
    protocol.highest_seen, protocol.accepted_proposal, protocol.accepted_value = FIRST_PROPOSAL, 0, None
    return FIRST_PROPOSAL


def open_regions(n: int) -> list[Region]:
    """Return a slots region that every process may always write, so that permissions protect nothing."""
    return [Region(SLOTS, registers=n, of=Slot, permission=everyone(n), legal_change=static)]


class Grouped(Nursery, ABC):
    """A nursery that waits for groups of its tasks instead of a plain majority, to give Aligned Paxos wrong quorums.

    The first half of its tasks contact the memories, and the second half the processes.
    """

    @abstractmethod
    def groups(self) -> tuple[int, Iterable[First]]:
        """Return how many groups must complete, and the groups."""

    def first(self, need: int, lacking: Callable[[], str] | None = None) -> First:
        self.awaited = First(self.process, *self.groups(), lacking)
        return self.awaited

    def of(self, need: int, *members: Any) -> First:
        return First(self.process, need, members)


class EitherKind(Grouped):
    """A wrong quorum: two of the three memories, or two of the three processes."""

    def groups(self) -> tuple[int, Iterable[First]]:
        return 1, (self.of(2, *self.children[:3]), self.of(2, *self.children[3:]))


class BothKinds(Grouped):
    """A quorum that needs both a majority of the memories and a majority of the processes."""

    def groups(self) -> tuple[int, Iterable[First]]:
        m = len(self.children) // 2
        majorities = ((len(part) // 2 + 1, part) for part in (self.children[:m], self.children[m:]))
        return 2, [self.of(need, *part) for need, part in majorities]


class Couples(Grouped):
    """A quorum of two agents, where a process and the memory with the same id count as one agent."""

    def groups(self) -> tuple[int, Iterable[First]]:
        return 2, [self.of(1, *couple) for couple in zip(self.children[:3], self.children[3:], strict=True)]


def cut(found: Iterable[Entry], last: int) -> int:
    """Return the slot after which Raft would truncate: the first whose successor has a lower ballot, or ``last``."""
    numbers: dict[int, int] = {}
    for entry in found:
        numbers[entry.index] = max(entry.number, numbers.get(entry.index, 0))
    return next((slot for slot in sorted(numbers) if numbers[slot] > numbers.get(slot + 1, 0) and slot < last), last)


def of_all_replicas(notes: Sequence[object]) -> int:
    """Return the last slot that is covered by a snapshot of every replica."""
    replicas = range(0, len(notes) - NOTES_PER_PROCESS * ReplicatedLog.clients, NOTES_PER_PROCESS)
    return min(
        max(
            (note.slot for note in notes[first : first + NOTES_PER_PROCESS] if isinstance(note, SnapshotHeader)),
            default=0,
        )
        for first in replicas
    )


async def impatient(process: Process, memory: int, write: Awaitable[Any]) -> Any:
    """Return a write's outcome, or NAK after a timeout.

    After a timeout, the next operation on that memory is issued although the write may still take effect.
    """

    async def outcome() -> Any:
        return await write

    async def time_out() -> Any:
        await process.sleep(30)
        process._outstanding[memory] = None
        return NAK

    return await process.race(outcome(), time_out())


async def lose_memory(process: Any) -> None:
    """After a random delay, replace a random memory with an empty one that has the same id."""
    await process.sleep(process.rng.randrange(10, 200))
    kernel = process._kernel  # untyped, because this package may not import the simulator
    kernel.memories[process.rng.randrange(len(kernel.memories))] = Memory(kernel.layout)


async def start_again(protocol: ReplicatedLog) -> None:
    """After a random delay, start a second replica with this process's id while the first keeps running."""
    process, older = protocol.process, protocol.replica
    await process.sleep(process.rng.randrange(10, 200))
    protocol.register = type(protocol.register)(process)
    state = older.state
    protocol.replica = type(older)(
        process,
        protocol.register,
        protocol.shape,
        protocol.initial_memories,
        clock=state.clock.elapsed,
        diverged=state._diverged,
        tell=protocol.announce_memories,
    )
    await protocol.replica.run()


def fail(tell: Callable[[object], None], retry_type: type[AskAgain], answer: object) -> None:
    """Report a command whose outcome is unknown as failed, and pass any other response on to ``tell``.

    Args:
        retry_type: the mutant's own `AskAgain` class, which is a copy of the real one.
    """
    tell(b"failed" if isinstance(answer, retry_type) and not answer.early else answer)


def configures(batch: Batch) -> bool:
    """Return whether a batch contains a request to move the log to other memories."""
    return any(isinstance(request, Configure) for request in batch.requests)


def those_before(memories: MemorySet) -> list[int]:
    """Return the ids of the memories in the set that precedes this one."""
    return [memory - len(memories.memories) for memory in memories.memories]


async def move_late(leader: Leader) -> None:
    """Keep leading on the old set of memories for a random time before switching to the new set."""
    await leader.process.sleep(leader.process.rng.randrange(5, 60))
    leader._on_moved()


async def take_old_set(replica: Replica) -> None:
    """Wait for a majority of the log's previous set of memories to respond."""
    process, memories = replica.process, those_before(replica.state.sessions.memories)
    with process.nursery() as nursery:
        for memory in memories:
            nursery.start(ask(process, memory))
        await nursery.first(majority(len(memories)))


async def ask(process: Process, memory: int) -> None:
    """Wait for a memory to respond to a read."""
    await process.read(memory, LOG, process.id)


async def let_go_soon(process: Process, memories: Iterable[int]) -> None:
    """Release memories after a random delay, whether or not they are still needed."""
    await process.sleep(process.rng.randrange(5, 60))
    for memory in memories:
        process.release(memory)
