"""The layout of a replicated log on each memory: its regions, and the records in their registers.

A memory is a passive store of registers that holds one copy of the log. Each memory has these regions:

log          One promise register per process (its latest term number), followed by a ring of slots. The region has
             one exclusive writer: the process that most recently requested the write permission.
notes        Three registers per process, written only by that process: the commit index that it has published, and
             the headers of its two snapshots.
snapshot p   The chunks of the two snapshots of process p, each in its own half of the region. Only p writes here.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, ClassVar

import msgspec

from rayrdma.model.errors import UsageError
from rayrdma.model.permissions import everyone, exclusive_write_to_caller, exclusive_writer
from rayrdma.model.regions import UNLIMITED_BYTES, Record, Region, Value
from rayrdma.transports.blobs.records import record_decoder

LOG, NOTES = "log", "notes"
CHUNK_FILE_NAME_BYTES = 128
"""The bytes that a chunk's register holds inline. A larger chunk is kept in a file, and the register holds its name."""
PUBLISHED_COMMIT_OFFSET, SNAPSHOT_HEADERS_OFFSET, NOTES_PER_PROCESS = 0, 1, 3
"""The layout of a process's registers in `NOTES`: the offset of its published commit index, the offset of the first of
its two snapshot headers, and the number of registers per process.
"""
FIRST_LEADER = 0
"""The process that initially holds the write permission of the `LOG` region on every memory."""


class Open(Record, frozen=True):
    """A request to open a session. The client chooses the nonce, so that a retry does not open a second session."""

    nonce: Value


class Command(Record, frozen=True):
    """A client's method call that goes through the log.

    Attributes:
        session: the session id, which the log assigned in response to `Open`.
        number: the command's sequence number within the session, starting at 1.
        done_below: the client has received the results of all commands with lower numbers, so replicas may drop them.
    """

    session: int
    number: int
    done_below: int
    method: str
    arguments: bytes


# Explicit tags in this module are the names under which the replay files of released versions store these records.
class CommandPart(Record, frozen=True, tag="Part"):
    """One part of a command that is too large for a single slot. The command is executed with its last part.

    Attributes:
        session: the id of the command's session.
        number: the command's sequence number within the session.
        done_below: the client has received the results of all commands with lower numbers.
        index: the position of this part, starting at 0.
        parts: the total number of parts.
        data: this part's slice of the encoded method name and arguments.
    """

    OVERHEAD_BYTES: ClassVar[int] = 64  # bytes reserved for the fields other than `data`

    session: int
    number: int
    done_below: int
    index: int
    parts: int
    data: bytes


class MemorySet(Record, frozen=True):
    """A set of memories that holds one stretch of the log.

    The set decides the slots after ``base``, up to and including the slot whose `Configure` names the next set.

    Attributes:
        base: the slot whose `Configure` switched the log to this set, or 0 for the first set. It identifies the set.
    """

    base: int
    memories: tuple[int, ...]


class Configure(Record, frozen=True):
    """A request to move the log to other memories, starting with the next slot. The memories must be unused.

    Attributes:
        replaces: the `MemorySet.base` of the set to replace. If that set is no longer current, the request is ignored.
    """

    replaces: int
    memories: tuple[int, ...]


class Upgraded(Record, frozen=True):
    """The digest of the leader's state after an upgrade. In a batch, this record follows the upgrade command.

    The leader dry-runs an upgrade before proposing it, so no replica switches to a version that the leader cannot run.
    """

    state: int


UNCONDITIONAL = -1
"""The `Expire.after` of an actor that is being stopped."""


class Expire(Record, frozen=True):
    """A request to expire an actor that has been idle for its whole ttl. No command is executed afterwards.

    Attributes:
        after: the last slot that the leader had applied. If any request was decided since then, this one is ignored.
    """

    after: int


class Finding(Record, frozen=True):
    """A method that replicas cannot replay faithfully.

    Attributes:
        method: the method's name, such as ``Ledger.add``. If the method at fault is unknown, the names of all suspects.
        reason: the evidence, as a verb phrase such as ``opens a file``.
        is_per_call: whether the leader sees that in each call that does it, so that the other calls can be replayed.
    """

    method: str
    reason: str
    is_per_call: bool = False


DIGEST, STATE, PROOF, SNAPSHOT, DIGEST_RESULT, COMPARE, DISPUTE = range(7)
"""What an `Audit` is for: a routine digest; the state itself; in old logs, a digest for a follower that may have
diverged, and a snapshot for one that has; the digest that an earlier audit has started in the background; a digest on
which a new leader awaits a follower's verdict; the record that this verdict was negative.
"""


class Audit(Record, frozen=True):
    """A leader's own request to log the digest of an actor's state, or the state itself, in the request's `Outcome`.

    Attributes:
        actor_id: the id of a pooled actor; empty for a stand-alone actor.
        wants: `DIGEST` or one of the constants beside it.
        findings: the methods that made a replica diverge.
    """

    actor_id: str
    wants: int = DIGEST
    findings: tuple[Finding, ...] = ()


Request = Open | Command | CommandPart | Configure | Upgraded | Expire | Audit


class StepInput(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One call of a blocking step: its name, a hash of its arguments, and its packed result or error."""

    step: str
    checksum: int
    answer: bytes


StepInputs = dict[str, list[StepInput]]
"""A command's inputs, in order, for each of its calls. A rollback replays the messages of a command one by one."""


class Sample(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What a leader knew about a method after one of its calls, so that the next leader need not learn it again.

    Attributes:
        calls, bytes_per_call: as in `MethodInfo`.
        size: the `Sessions.size` that the call's check has measured; 0 if it had none.
        needs_trial: whether the leader has left the call's trial to the followers.
    """

    calls: int
    bytes_per_call: int
    size: int
    needs_trial: bool


class Outcome(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, gc=False):
    """What a command did when the leader executed it. Followers and restores compare their replay with it.

    A small result is logged itself, not its checksum, because equal values may be pickled to different bytes.

    Attributes:
        result: the packed result. Without ``new_state``, it is empty if the command raised or the result is large.
        error: the class name of the exception that the command raised. For a command that delivers messages, the
            comma-separated class names of the exceptions that the messages raised.
        state: the digest of the state after the command; 0 if none was computed.
        format: the `DIGEST_FORMAT` of the digests. Digests of different formats are not comparable.
        sent: a digest of the messages that the actor has sent so far; None in outcomes that do not record them.
        checksum: the CRC-32 of a result that is too large to log, or that holds the ticket of a suspended call.
        clock_ns: the log time that the command's clock reached by sleeping or being read; 0 if it was not used.
        actors: the ids of the pooled actors that a transaction changed; empty for any other command.
        new_state: the serialized state after the command, which replicas install instead of executing the command.
        findings: the methods that this command has shown to be unfit for replay.
        clock_jumps: the command's `Moment.clock_jumps`.
        snapshot_follows: whether release 0.2.0 has put the leader's state into a snapshot instead of ``new_state``.
        digest_follows: whether a later audit carries the digest of the state as it is now.
        lost_results: None, unless `accept_state` has chosen a state that a faithful replay need not reach. Then the
            session and number of each command whose result the leader lacks, so that no replica may return its own.
        value_digest: the digest of a pickled result that is too large to log. It decides if ``checksum`` differs.
            It is 0 for other results, and None in the outcomes of release 0.2.0.
        other_results: an outcome for each of the command's `Execution.other_results`.
        had_large_trial: whether the command had a trial on a large state, which a later leader need not repeat.
        inputs: the command's `Moment.inputs`; None if it has none, or has ``new_state``.
        sample: None, unless the call was checked, or was its method's first, second, fourth and so on.
        audited_size: with the result of a background digest, the actor's size in bytes when that began, if known.
    """

    result: bytes = b""
    error: str = ""
    state: int = 0
    format: int = 0
    sent: int | None = None
    checksum: int = 0
    clock_ns: int = 0
    actors: tuple[str, ...] = ()
    new_state: bytes = b""
    findings: tuple[Finding, ...] = ()
    clock_jumps: tuple[tuple[int, int], ...] = ()
    snapshot_follows: bool = False
    digest_follows: bool = False
    lost_results: tuple[tuple[int, int], ...] | None = None
    value_digest: int | None = None
    other_results: tuple[Outcome, ...] = ()
    had_large_trial: bool = False
    inputs: StepInputs | None = None
    sample: Sample | None = None
    audited_size: int = 0


class Batch(Record, frozen=True, omit_defaults=True):
    """The value that one slot decides: a list of requests and their log timestamp.

    Attributes:
        time: the log time at which the batch was proposed, in nanoseconds. It is never earlier than the previous
            slot's, and it is the state machine's only clock.
        digest: a hash of the leader's state just before this slot, which followers compare with their own. 0 means that
            this slot has no comparison.
        outage_ns: how much of the time since the previous slot the actor could not serve calls. None means that the
            batch was logged in `FORMAT` 3, which lacks this field.
        key: the secret from which the commands' random numbers derive; see `Moment`.
        outcomes: an entry for each command that was executed and for each `Audit`, in order; None if there is nothing
            to verify. Empty if the leader did not execute the batch before it proposed it.
    """

    time: int
    digest: int
    requests: tuple[Request, ...]
    outage_ns: int | None = None
    key: bytes = b""
    outcomes: tuple[Outcome | None, ...] = ()


class Entry(Record, frozen=True, gc=True, weakref=True):
    """One slot of the log, as stored on one memory.

    Attributes:
        index: the slot's index. The entry is stored at position ``index`` modulo the size of the ring.
        number: the term number of the leader that wrote the entry.
        commit: the commit index *of this memory*: its entries up to this slot are decided. It may lag behind the
            leader's commit index, and 0 claims nothing.
        batch: the encoded `Batch`. It stays encoded because a new leader reads every entry but needs only one or two of
            the batches.
    """

    OVERHEAD_BYTES: ClassVar[int] = 96  # bytes of a register reserved for everything except the requests

    index: int
    number: int
    commit: int
    batch: bytes


class SnapshotHeader(Record, frozen=True, tag="Header"):
    """The header of a complete snapshot: the last slot that it includes, and its number of chunks."""

    slot: int
    chunks: int


class Chunk(Record, frozen=True, gc=True, weakref=True):
    """One register's worth of a snapshot.

    A snapshot's first chunks hold the state as it was after their ``slot``. Any later chunks hold the batches that
    followed, up to their own ``slot``. If the writer overwrites a snapshot while it is being read, the reader finds a
    chunk whose ``slot`` is higher than the header's.
    """

    OVERHEAD_BYTES: ClassVar[int] = 24  # bytes of a register reserved for everything except `part`

    slot: int
    part: bytes


class InheritedChunk(Record, frozen=True, gc=True, weakref=True, tag="I"):  # the tag must fit in a chunk's overhead
    """A `Chunk` from another process's snapshot, with its slot raised by ``age`` to exceed those that it overwrites."""

    slot: int
    age: int
    part: bytes


class LogShape(Record, frozen=True):
    """The sizes and limits of a log.

    Attributes:
        ring: the number of slots that a memory retains. The log's invariants call it S.
        entry_bytes: the maximum size of a slot's requests, on average over the ring, and apart from blobs.
        batch_bytes: the maximum size of several requests in one slot. 0 means ``entry_bytes``, and that slots have no
            space for outcomes.
        chunks: the maximum number of chunks in a snapshot.
        chunk_bytes: the maximum size of a snapshot chunk.
        digest_every: the number of slots between two `Batch.digest` comparisons.
        sessions: the maximum number of open sessions. Opening one more expires the least recently used session.
        state_bytes: the maximum size of the state. A command that would exceed it is refused.
        large_bytes: the size from which a state counts as large. Only one follower snapshots a large state.
    """

    ring: int = 1024
    entry_bytes: int = 1024
    chunks: int = 64
    chunk_bytes: int = 4096
    digest_every: int = 1024
    sessions: int = 1024
    state_bytes: int = UNLIMITED_BYTES
    batch_bytes: int = 0
    large_bytes: int = 1 << 20

    def __post_init__(self) -> None:
        minimums = {
            "ring": 1, "entry_bytes": 2 * Entry.OVERHEAD_BYTES, "chunks": 1, "chunk_bytes": 2 * Chunk.OVERHEAD_BYTES,
            "digest_every": 1, "sessions": 1, "state_bytes": 1,
        }  # fmt: skip
        for name, minimum in minimums.items():
            if getattr(self, name) < minimum:
                raise UsageError(f"a log cannot have {name}={getattr(self, name)}; give at least {minimum}")

    @property
    def snapshot_bytes(self) -> int:
        """The maximum size of a snapshot."""
        return self.chunks * (self.chunk_bytes - Chunk.OVERHEAD_BYTES)

    @property
    def limit(self) -> int:
        """The maximum size of the state, in bytes. Half of a snapshot is reserved for results and partial commands."""
        half = self.snapshot_bytes // 2
        return self.state_bytes if self.state_bytes < half else half

    @property
    def request_bytes(self) -> int:
        """The maximum size of a request that has a slot to itself, in bytes."""
        return UNLIMITED_BYTES if self.batch_bytes else self.entry_bytes - Entry.OVERHEAD_BYTES

    @property
    def command_bytes(self) -> int:
        """The maximum size of a command, in bytes. A snapshot must have space for a partly decided command's parts."""
        return self.snapshot_bytes // 4

    def register(self, slot: int, n: int) -> int:
        """Return the register of `LOG` that holds a slot. The ring follows the promises of the ``n`` processes."""
        return n + slot % self.ring

    def regions(self, n: int) -> list[Region]:
        """Return the regions that every memory needs for a log with ``n`` processes."""
        log = Region(
            LOG,
            registers=n + self.ring,
            of=int | Entry,
            permission=exclusive_writer(FIRST_LEADER, n),
            legal_change=exclusive_write_to_caller,
            register_bytes=UNLIMITED_BYTES if self.batch_bytes else self.entry_bytes,
            short_bytes=self.batch_bytes,
        )
        notes: Any = int | SnapshotHeader
        chunk: Any = Chunk | InheritedChunk
        return [
            log,
            Region(NOTES, registers=NOTES_PER_PROCESS * n, of=notes, permission=everyone(n), register_bytes=32),
            *(
                Region(
                    snapshot_region(process),
                    registers=2 * self.chunks,
                    of=chunk,
                    permission=exclusive_writer(process, n),
                    register_bytes=self.chunk_bytes,
                    short_bytes=CHUNK_FILE_NAME_BYTES if self.batch_bytes else 0,
                )
                for process in range(n)
            ),
        ]


read_batch: Callable[[bytes], Batch] = record_decoder(Batch)


def snapshot_region(process: int) -> str:
    """Return the name of the region that holds a process's snapshots."""
    return f"snapshot {process}"
