"""What lies on each memory of a log: its regions, and the records in their registers.

log          a promise a process, then the slots of the ring. One exclusive writer, the last one that asked for it.
notes        three a process, which it alone writes: what it published, and the headers of its two snapshots.
snapshot p   the chunks of the two snapshots of process p, which it alone writes.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, ClassVar

import msgspec

from rayrdma.model.errors import UsageError
from rayrdma.model.permissions import everyone, exclusive_write_to_caller, exclusive_writer
from rayrdma.model.regions import ANY_SIZE, Record, Region, Value

LOG, NOTES = "log", "notes"
NAME_BYTES = 128
"""What a chunk takes whose file is named, where chunks may be large."""
PUBLISHED, FIRST_HALF, NOTES_EACH = 0, 1, 3
"""The notes of a process: the first is what it published; then come the headers of its snapshots."""
FIRST_LEADER = 0
"""The process that may write every log from the start."""


class Open(Record, frozen=True):
    """A client wants a session. The nonce is the client's own, so that asking twice opens one."""

    nonce: Value


class Command(Record, frozen=True):
    """A client's call of a method.

    Attributes:
        session: by its name, which the log gave it.
        number: counts the commands of the session from 1.
        done_below: the client has the answers of all commands with lower numbers.
    """

    session: int
    number: int
    done_below: int
    method: str
    arguments: bytes


# Its tag, as those below, is the name that replay files of released versions have for it.
class CommandPart(Record, frozen=True, tag="Part"):
    """One of several slots' worth of a command that is longer than one. The last one carries it out.

    Attributes:
        session, number, done_below: as those of the command.
        index: of this part, from 0.
        parts: how many there are.
        data: of the method and the arguments, encoded.
    """

    OVERHEAD: ClassVar[int] = 64  # bytes that are not the data

    session: int
    number: int
    done_below: int
    index: int
    parts: int
    data: bytes


class MemorySet(Record, frozen=True):
    """Some memories, with a log of their own: it has the slots after ``base``, up to the one that names the next set.

    Attributes:
        base: the slot that made this set the present one; 0 for the first one. No two sets have the same.
    """

    base: int
    memories: tuple[int, ...]


class Configure(Record, frozen=True):
    """From the next slot on the log is on other memories, which nobody has used before.

    Attributes:
        replaces: the base of the present set. If it is another one by now, nothing happens.
    """

    replaces: int
    memories: tuple[int, ...]


class Upgraded(Record, frozen=True):
    """Stands behind a command that upgrades the state machine: the digest of what that made of the leader's state.

    It is tried before it is proposed, so no replica comes to a version that the leader could not run.
    """

    state: int


class Expire(Record, frozen=True):
    """Ends a stand-alone actor whose ttl is over: no command is executed afterwards.

    Attributes:
        after: the last slot that the leader knew. If any request was decided since, nothing happens.
    """

    after: int


Request = Open | Command | CommandPart | Configure | Upgraded | Expire


class Batch(Record, frozen=True):
    """What one slot decides.

    Attributes:
        time: when it was proposed, in nanoseconds, and never before the last slot; the state machine knows no other.
        digest: of the leader's state just before this slot, which all others must have, too; 0: not this time.
        outage_ns: how much of the time since the last slot the actor could not serve calls. None: the batch was logged
            in format 3.
    """

    time: int
    digest: int
    requests: tuple[Request, ...]
    outage_ns: int | None = None


class Entry(Record, frozen=True, gc=True, weakref=True):
    """A slot, as it lies on one memory.

    Attributes:
        index: of the slot; it lies in the register ``index`` modulo the size of the ring.
        number: of the leader's term.
        commit: up to here, what lies *on this memory* is decided. It may lag; 0 says nothing.
        batch: encoded: who takes over reads all slots, and needs but one or two of the batches.
    """

    OVERHEAD: ClassVar[int] = 96  # bytes of a register that are not requests

    index: int
    number: int
    commit: int
    batch: bytes


class SnapshotHeader(Record, frozen=True, tag="Header"):
    """Of a complete snapshot: the last slot in it, and how many chunks it has."""

    slot: int
    chunks: int


class Chunk(Record, frozen=True, gc=True, weakref=True):
    """A part of a snapshot: of the state after ``slot``, with which it begins, or of the batches up to ``slot``.

    So a newer snapshot is told from this one: the half may be written again while it is read.
    """

    OVERHEAD: ClassVar[int] = 24  # bytes of a register that are not the part

    slot: int
    part: bytes


class LogShape(Record, frozen=True):
    """How large a log is.

    Attributes:
        ring: slots that are kept; S.
        entry_bytes: the most that a slot takes.
        batch_bytes: the most that it takes if several requests are decided together; 0: as much.
        chunks: of a snapshot, at most.
        chunk_bytes: of each.
        digest_every: so many slots the states of all replicas are compared.
        sessions: at a time; with one more, the one expires that did nothing for the most slots.
        state_bytes: the most that the state may take. What would make it larger is refused.
        large_bytes: of a state that one follower copies, not each, and of which none keeps a copy to find mistakes by.
    """

    ring: int = 1024
    entry_bytes: int = 1024
    chunks: int = 64
    chunk_bytes: int = 4096
    digest_every: int = 1024
    sessions: int = 1024
    state_bytes: int = ANY_SIZE
    batch_bytes: int = 0
    large_bytes: int = 1 << 20

    def __post_init__(self) -> None:
        least = {
            "ring": 1, "entry_bytes": 2 * Entry.OVERHEAD, "chunks": 1, "chunk_bytes": 2 * Chunk.OVERHEAD,
            "digest_every": 1, "sessions": 1, "state_bytes": 1,
        }  # fmt: skip
        for name, number in least.items():
            if getattr(self, name) < number:
                raise UsageError(f"a log can not have {name}={getattr(self, name)}; give at least {number}")

    @property
    def snapshot_bytes(self) -> int:
        """The most that a snapshot takes."""
        return self.chunks * (self.chunk_bytes - Chunk.OVERHEAD)

    @property
    def limit(self) -> int:
        """The most that the state may take. A snapshot has room for answers, too, and for commands in parts."""
        return min(self.state_bytes, self.snapshot_bytes // 2)

    @property
    def command_bytes(self) -> int:
        """The most that a command takes. What there is of it while it is decided is part of the state."""
        return self.snapshot_bytes // 4

    def register(self, slot: int, n: int) -> int:
        """Where a slot lies in `LOG`, behind the promises of ``n`` processes."""
        return n + slot % self.ring

    def regions(self, n: int) -> list[Region]:
        """The regions of every memory, for ``n`` processes."""
        log = Region(
            LOG,
            registers=n + self.ring,
            of=int | Entry,
            permission=exclusive_writer(FIRST_LEADER, n),
            legal_change=exclusive_write_to_caller,
            register_bytes=self.entry_bytes,
            short_bytes=self.batch_bytes,
        )
        notes: Any = int | SnapshotHeader
        return [
            log,
            Region(NOTES, registers=NOTES_EACH * n, of=notes, permission=everyone(n), register_bytes=32),
            *(
                Region(
                    snapshot_of(process),
                    registers=2 * self.chunks,
                    of=Chunk,
                    permission=exclusive_writer(process, n),
                    register_bytes=self.chunk_bytes,
                    short_bytes=NAME_BYTES if self.batch_bytes else 0,
                )
                for process in range(n)
            ),
        ]


read_batch: Callable[[bytes], Batch] = msgspec.msgpack.Decoder(Batch).decode


def snapshot_of(process: int) -> str:
    """The region with the snapshots of a process."""
    return f"snapshot {process}"
