"""Client sessions, which ensure that each command is executed at most once, and each client's commands in order.

Sessions change only through the log, so they are identical on all replicas, and they are part of every snapshot.
A client must retry a command with the same session id and sequence number, at any replica, until it gets a result.

`Sessions` itself applies a batch after it is decided. Replicated actors use `core.executor` instead, a
subclass with which the leader executes a batch before it proposes it.
"""

from __future__ import annotations

import math
import zlib
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from hashlib import blake2s
from typing import Any

import msgspec
from msgspec.structs import astuple

from rayrdma.framework.core.consensus.command_parts import join_parts
from rayrdma.framework.core.consensus.entries import (
    UNCONDITIONAL,
    Audit,
    Batch,
    Command,
    CommandPart,
    Configure,
    Expire,
    MemorySet,
    Open,
    Request,
    Upgraded,
)
from rayrdma.framework.core.consensus.interface import (
    READ_MOMENT,
    REFUSE,
    UPGRADE,
    BackgroundCall,
    Moment,
    StateMachine,
)
from rayrdma.framework.core.consensus.invariants import InvariantBroken
from rayrdma.framework.core.consensus.outages import Outages, with_outage
from rayrdma.framework.earlier.formats import KEY_SUFFIX
from rayrdma.model.regions import ENCODE, UNLIMITED_BYTES, Pieces, Record, Value
from rayrdma.transports.blobs.blob import NewBlob
from rayrdma.transports.blobs.bundle import Bundle
from rayrdma.transports.blobs.records import encode_record, record_decoder
from rayrdma.version import FORMAT

POSITIONS_PER_SLOT = 1 << 20
"""An upper bound on the requests in a batch, so that ``slot * POSITIONS_PER_SLOT + position`` identifies a request."""

OWN_SESSION = -1
"""The session id of the commands that a leader proposes by itself. They are never retried, and have no responses."""


MIN_RESULT_RETENTION_INTERVALS = 4
"""For how many eviction intervals a result is retained, even if the result cache is over capacity.

With less, a client that looks up its result while other clients keep the log busy could find it already evicted.
"""


class AskAgain(Exception):
    """A reply that carries no result: the client must retry.

    The replica is not the leader or has lost its leadership, or it cannot execute the command yet. A part of a command
    other than the last one also yields this reply.

    Attributes:
        early: whether the command arrived before its predecessor in the session, and so was not executed.
    """

    def __init__(self, early: bool = False) -> None:
        super().__init__(early)
        self.early = early


class UnknownSession(Record, frozen=True):
    """The reply to a command whose session has expired or never existed. The command is not executed now.

    An earlier attempt may have been executed, so the client must not resend the command under another session.
    """


class NeverExecuted(UnknownSession, frozen=True):
    """The reply to a command whose session is known to have expired before any attempt was executed.

    The client may resend the command under another session.
    """


class Forgotten(Record, frozen=True):
    """The reply to a command that was executed, but whose result is no longer cached.

    Either the client acknowledged the result, or the result was evicted to free space.
    """


# The tag is the name under which the replay files of released versions store this record.
class RequestRefused(Record, frozen=True, tag="Refused"):
    """The reply to a request that was not executed and never will be."""

    why: str


class Opened(Record, frozen=True):
    """The reply to `Open`, with the id of the session."""

    session: int


class Session(msgspec.Struct, array_like=True):
    """The replicated state of one client's session.

    Attributes:
        nonce: the nonce of the `Open` request that created the session.
        last: the sequence number of the last executed command.
        used: the slot of the session's most recent request.
        answers: the cached results that the client may still request, by sequence number.
        parts: the parts of the next command that have been decided so far, if it spans several slots.
    """

    nonce: Value
    last: int
    used: int
    answers: dict[int, bytes]
    parts: list[bytes] = []


class SessionsSnapshot(msgspec.Struct, array_like=True):
    """The snapshot format that `Sessions.snapshot` encodes. Snapshots of `FORMAT` 3 end after ``time``."""

    memories: MemorySet
    sessions: dict[int, Session]
    machine: bytes
    time: int
    outages: Outages = ()
    expired: bool = False
    extra: bytes = b""


class Sessions:
    """A state machine together with its session table, which deduplicates and orders the commands.

    Args:
        max_sessions: the maximum number of sessions. Opening one more expires the least recently used session.
        cache_bytes: the capacity of the result cache. Results of the least recently used sessions are evicted first.
        eviction_slots: the number of slots between evictions from the result cache.

    Attributes:
        memories: the set of memories that will hold the next slot.
        time: the log time of the last applied slot, in nanoseconds.
        outages: the most recent outages, up to ``time``.
        expired: whether an `Expire` request has taken effect, after which no command is executed.
        current_moment: returns the `Moment` that a command would have now. A pool's maintenance reads use it to check
            ttls.
        current_time_ns: returns only the current log time, which is cheaper.
        current_limits: returns the state's configured size limit, and the one that this node imposes now, in bytes.
        size: the estimated size of the state machine in bytes: its last measured size plus the estimated growth since.
        clock_ns: the log time that commands have reached by sleeping or by reading the clock.
        unverified: the applied slots whose results must wait for a follower's agreement, with the actors that they
            changed.
    """

    ends_batch = False
    """Whether the request that a leader has just executed must be the last of its batch."""
    empties_queue = False
    """Whether the senders of the commands that are queued behind that batch must retry them, to meet `is_held`."""
    executes_first = False
    """Whether `prepare` executes a batch. If it does, batches carry outcomes instead of periodic digests."""
    copies_in_background = False
    """Whether `in_background` may succeed."""
    initial_state = b""
    """The state machine's snapshot from before the first slot; empty if the replicas do not keep it."""
    key = b""
    """The secret from which `batch_key` derives. It never leaves this process."""
    format = FORMAT
    """The format of the batch that is being applied. All replicas have the same one, so only a restore changes it."""
    new_blob: NewBlob | None = None
    """Turns the large parts of batches and snapshots into blobs."""
    has_own_commands = False
    """Whether `next_own_command` may return one."""
    is_held: Callable[[Any], bool] | None = None
    """Returns whether the leader must make the sender of a request retry it later. None if that is never so."""

    def __init__(
        self, machine: StateMachine, max_sessions: int, memories: MemorySet, cache_bytes: int, eviction_slots: int
    ) -> None:
        self.machine = machine
        self.memories = memories
        self.time = 0
        self.outages: Outages = ()
        self.expired = False
        self.current_moment: Callable[[], Moment] = lambda: Moment(self.time, 0, self.outages, format=FORMAT)
        self.current_time_ns: Callable[[], int] = lambda: self.time
        self.current_limits: Callable[[], tuple[int, int]] = lambda: (UNLIMITED_BYTES, UNLIMITED_BYTES)
        self.size = self._measured_size = self._measurements = 0
        self.clock_ns = 0
        self.unverified: dict[int, Sequence[str]] = {}
        self._max_sessions = max_sessions
        self._result_cache_bytes = cache_bytes
        self._eviction_interval_slots = eviction_slots
        self._open: dict[int, Session] = {}

    def batch_key(self, slot: int) -> bytes:
        """Return the `Batch.key` of this replica's batch in a slot. It reveals nothing about that of another slot."""
        # BLAKE2 allows no length extension, so a secret prefix is as safe as its keyed mode, which hashes twice.
        return self.key and blake2s(b"%b batch %d" % (self.key, slot)).digest() + KEY_SUFFIX

    def apply(self, slot: int, batch: Batch) -> list[Any]:
        """Apply the batch of a decided slot, and return the results of its requests in order."""
        if slot % self._eviction_interval_slots == 0:
            self._evict_results(slot)
        self.time = time = batch.time
        if batch.outage_ns:
            self.outages = self.outages_at(time, batch.outage_ns)
        outages, key = self.outages, batch.key
        answers: list[Any] = []
        place = slot * POSITIONS_PER_SLOT
        for request in batch.requests:
            if type(request) is Command:
                self.size += len(request.arguments)
                moment = Moment(time, place, outages, key=key, clock_ns=self.clock_ns, format=self.format)
                answers.append(self._apply_command(request, slot, moment))
            elif type(request) is CommandPart:
                moment = Moment(time, place, outages, key=key, clock_ns=self.clock_ns, format=self.format)
                answers.append(self._apply_part(request, slot, moment))
            elif type(request) is Open:
                answers.append(Opened(self._open_session(request.nonce, slot, place)))
            elif type(request) is Configure:
                if request.replaces == self.memories.base:
                    self.memories = MemorySet(slot, request.memories)
                answers.append(self.memories)
            elif type(request) is Expire:
                self.expired |= request.after == UNCONDITIONAL or place == (request.after + 1) * POSITIONS_PER_SLOT
                answers.append(self.expired)
            elif type(request) is Audit:
                answers.append(self.audit(request, slot))
            if self.ends_batch:
                break
            place += 1
        return answers

    def outages_at(self, time: int, outage_ns: int) -> Outages:
        """Return the outages that the commands of the next batch see, given its `Batch.time` and `Batch.outage_ns`."""
        return with_outage(self.outages, time - outage_ns, time) if outage_ns else self.outages

    def read(self, method: str, arguments: bytes) -> bytes:
        """Execute a read and return its result."""
        return self.machine.call(method, arguments, READ_MOMENT)

    def cached_result(self, command: Command) -> bytes | None:
        """Return the cached result of a command, or None if it has not been executed or its result was dropped."""
        session = self._open.get(command.session)
        return None if session is None else session.answers.get(command.number)

    def call_to_execute(self, request: Request) -> tuple[str, bytes] | None:
        """Return the method and arguments that a request would execute if applied now, or None if it would not."""
        if not isinstance(request, Command | CommandPart):
            return None
        session = self._open.get(request.session)
        if session is None or request.number != session.last + 1:
            return None
        if isinstance(request, Command):
            return request.method, request.arguments
        if request.index < request.parts - 1 or len(session.parts) < request.index:
            return None
        return join_parts((*session.parts[: request.index], request.data))

    def _apply_command(self, request: Command, slot: int, moment: Moment) -> Any:
        """Return the reply to a command, executing the command only if it is the next one in its session."""
        session = self._open.get(request.session)
        if session is None:
            return self._apply_without_session(request, moment)
        session.used = slot
        number, answers = request.number, session.answers
        if number == session.last + 1:
            if self.expired:  # the client retries until it finds that the actor has been deleted
                return AskAgain()
            result = self.execute(request.method, request.arguments, moment)
            if session.last != number - 1:
                self.fail_assertion(f"L10: command {number} of a session was executed after command {session.last}")
            session.last = number
            if session.parts:  # drop them even if a refusal or another command took their sequence number
                session.parts = []
            if request.done_below == number:  # the client has no other command in flight
                session.answers = {number: result}
                return result
            answers[number] = result
        elif number > session.last:
            return AskAgain(early=True)  # neither executed nor recorded, so the client must resend it
        reply = answers.get(number, Forgotten())
        while answers and (first := next(iter(answers))) < request.done_below:
            del answers[first]
        return reply

    def _apply_without_session(self, request: Command, moment: Moment) -> Any:
        """Return the reply to a command whose session is not open."""
        return UnknownSession()

    def _apply_part(self, part: CommandPart, slot: int, moment: Moment) -> Any:
        """Store one part of a command. Return the command's reply once all parts are present, and `AskAgain` before."""
        session, method, arguments = self._open.get(part.session), "", b""
        if session is not None and part.number == session.last + 1:
            session.used = slot
            if part.index == len(session.parts):  # otherwise a duplicate from a change of leader, or out of order
                session.parts.append(part.data)
                self.size += len(part.data)
            if len(session.parts) < part.parts:
                return AskAgain()
            method, arguments = join_parts(session.parts)
            self.size = max(self.size, self._measured_size + len(arguments))  # a measurement omits the earlier parts
        return self._apply_command(Command(part.session, part.number, part.done_below, method, arguments), slot, moment)

    # Hooks for subclasses

    def fail_assertion(self, violation: str) -> None:
        """Stop this replica, because an invariant of its log or its sessions does not hold."""
        raise InvariantBroken(violation)

    def execute(self, method: str, arguments: bytes, moment: Moment) -> bytes:
        """Execute a command that is the next one in its session, and return its packed result."""
        return self.machine.call(method, arguments, moment)

    def audit(self, request: Audit, slot: int) -> bytes:
        """Apply an `Audit`."""
        return b""

    def leaves_snapshots_to_leader(self) -> bool:
        """Return whether a follower's snapshot would replace the log with a replay that nothing else could check."""
        return False

    def audits_before_serving(self) -> Sequence[Audit] | None:
        """Return what a new leader, which has applied the whole log, should propose now. None means: serve clients."""
        return None

    def due_audits(self) -> Sequence[Audit] | None:
        """Return the audits that a leader should propose now, or None if none can become due without a command."""
        return None

    def next_own_command(self) -> tuple[Command | None, float]:
        """Return a command of `OWN_SESSION` that the leader should propose now, or else the log time to check again."""
        return None, math.inf

    def receive_report(self, arguments: bytes) -> Sequence[Audit]:
        """Handle a follower's report on the slots that it has verified. Return the audits that the report calls for."""
        return ()

    def on_wait(self, method: str, arguments: bytes, is_connected: Callable[[], bool]) -> None:
        """Record that a client has begun to wait for the result of a read to change."""

    def on_session_expired(self, session_id: int, last: int) -> None:
        """Record that a session has expired after executing the command with this sequence number."""

    def on_commit(self, slot: int) -> None:
        """Record that a batch that `prepare` executed has been decided."""

    def on_installed(self, slot: int) -> None:
        """Record that this replica has installed a snapshot that ends with this slot."""

    def finalize(self) -> str:
        """Run the finalizers of the actor, which has expired, unless they have run. Return their failures."""
        return ""

    def begin_term(self) -> None:
        """Prepare for this replica to become the leader."""

    @property
    def has_diverged(self) -> bool:
        """Whether this replica is known not to have reproduced a command."""
        return False

    @property
    def may_have_diverged(self) -> bool:
        """Whether it `has_diverged`, or has yet to compare its state with a digest that it has applied."""
        return False

    @property
    def has_unconfirmed_replay(self) -> bool:
        """Whether a follower's read could show the effect of replayed calls that no digest has covered yet."""
        return False

    def substitute(self, command: Command) -> Command | None:
        """Return a short command to log in place of a large one that would not be executed, or else None.

        Other commands may be applied first, so the substitute must be correct in every later state.
        """
        return None

    def working(self, task: str) -> AbstractContextManager[None]:
        """Return a context for work that may take long, so that the other replicas do not suspect this one."""
        return nullcontext()

    def in_background(self, function: Callable[[], bytes]) -> BackgroundCall | None:
        """Start a function that serializes the current state while calls continue, or return None."""
        return None

    def is_slow_to_copy(self) -> bool:
        """Return whether a snapshot is enough work for the background, whatever its size. The result may lag."""
        return False

    def is_quick_to_copy(self, max_bytes: int) -> bool:
        """Return whether a snapshot is measured to be less work now than this size of built-in values."""
        return False

    def prefers_background_copy(self, min_bytes: int) -> bool:
        """Return whether `in_background` is available, and the state really has this size or `is_slow_to_copy`."""
        return False

    def extra_state(self) -> bytes:
        """Return what a subclass adds to a snapshot."""
        return b""

    def restore_extra_state(self, data: bytes) -> None:
        """Load what `extra_state` returned. Older snapshots supply empty bytes."""

    def reads_anywhere(self, method: str) -> bool:
        """Return whether followers may serve reads of this method. Subclasses may restrict a method to the leader."""
        return True

    def touched(self) -> Callable[[str], bool]:
        """Return a function that takes a read-only method's name, and returns whether its result may have changed.

        Changes count from the previous call of `touched`. This implementation tracks nothing, so its function returns
        True for every method name.
        """
        return bool

    def needs_own_slot(self, request: Request) -> bool:
        """Return whether a request cannot share a batch, because `prepare` must not execute it before it is decided."""
        return type(request) is Command and request.method == UPGRADE

    def is_alone(self, request: Request) -> bool:
        """Return whether the leader should propose a request in a batch of its own."""
        return self.needs_own_slot(request)

    def prepare(self, slot: int, batch: Batch, limit: int) -> tuple[Batch, list[Any] | None]:
        """Return the batch that the leader should propose, and its results if this call has already executed it.

        An upgrade gets a dry run, and is followed by the digest of the resulting state. If the dry run fails, a
        `REFUSE` command replaces it.

        Args:
            limit: the state's size limit in bytes.
        """
        if len(batch.requests) != 1 or not isinstance(request := batch.requests[0], Command | CommandPart):
            return batch, None
        if self.expired or (call := self.call_to_execute(request)) is None or call[0] != UPGRADE:
            return batch, None
        outages = self.outages_at(batch.time, batch.outage_ns or 0)
        seed = slot * POSITIONS_PER_SLOT
        moment = Moment(batch.time, seed, outages, key=batch.key, clock_ns=self.clock_ns, format=FORMAT)
        outcome = self.machine.try_upgrade(call[1], moment)
        requests = (request, Upgraded(outcome)) if isinstance(outcome, int) else (replaced(request, REFUSE, outcome),)
        return msgspec.structs.replace(batch, requests=requests), None

    def _open_session(self, nonce: Value, slot: int, place: int) -> int:
        """Return the id of the session with this nonce, opening a new session if there is none.

        The id is the request's position in the log. If the client chose the id, a delayed `Open` could revive an
        expired session, and old commands would be executed again.
        """
        for name, session in self._open.items():
            if session.nonce == nonce:
                return name
        if place in self._open:
            self.fail_assertion(f"L10: the session id {place} is issued twice")
        self._open[place] = Session(nonce, 0, slot, {})
        if len(self._open) > self._max_sessions:
            oldest = min(self._open, key=lambda name: (self._open[name].used, name))
            self.on_session_expired(oldest, self._open.pop(oldest).last)
        return place

    def _evict_results(self, slot: int) -> None:
        """Evict results that exceed the cache's capacity, except recent ones that clients may still request."""
        for name in self._eviction_candidates():
            if self._open[name].used <= slot - MIN_RESULT_RETENTION_INTERVALS * self._eviction_interval_slots:
                self._open[name].answers = {}

    def _eviction_candidates(self) -> set[int]:
        """Return the ids of the least recently used sessions whose results do not fit into the cache."""
        held = {name: sum(map(len, session.answers.values())) for name, session in self._open.items()}
        excess, evicted = sum(held.values()) - self._result_cache_bytes, set()
        for name in sorted(held, key=lambda name: (self._open[name].used, name)) if excess > 0 else ():
            if excess > 0:
                excess -= held[name]
                evicted.add(name)
        return evicted

    def digest(self) -> int:
        """Return a nonzero hash that is equal on replicas with equal states, and almost never equal otherwise.

        Cached results are excluded, because equal values can be serialized to different bytes.
        """
        sessions = [(name, session.nonce, session.last, session.used) for name, session in self._open.items()]
        return zlib.crc32(ENCODE((self.memories, sessions, self.machine.digest()))) + 1

    def snapshot(self) -> bytes:
        """Return everything that `apply` depends on, serialized."""
        return self._snapshot_around(self.measure())

    def initial_snapshot(self) -> bytes:
        """Return a snapshot from before the first slot. It omits `initial_state`, which every replica has."""
        return self._snapshot_around(b"")

    def _snapshot_around(self, machine: bytes) -> bytes:
        # Without blobs, the results beyond the cache's capacity could crowd the state out of the snapshot.
        evicted = self._eviction_candidates() if self.new_blob is None else ()
        sessions = {
            name: msgspec.structs.replace(session, answers={}) if name in evicted else session
            for name, session in self._open.items()
        }
        # The laboratory's replay files depend on the size of a snapshot, so a small state keeps its long header.
        state = machine if type(machine) is Bundle else msgspec.Raw(b"".join(Pieces([machine]).encoded))
        fields = self.memories, sessions, state, self.time, self.outages, self.expired, self.extra_state()
        return encode_record(fields, self.new_blob)

    def measure(self) -> bytes:
        """Return a snapshot of the state machine, and set `size` to its exact size."""
        state = self.machine.snapshot()
        self.record_size(len(state))
        return state

    def record_size(self, size: int) -> None:
        """Set `size` from a measurement, which supersedes those that are still running in the background."""
        self.size, self._measured_size, self._measurements = size, size, self._measurements + 1

    def size_mark(self) -> tuple[int, int]:
        """Return what `record_earlier_size` needs to know about the start of a background measurement."""
        return self._measurements, self.size

    def record_earlier_size(self, mark: tuple[int, int], size: int) -> None:
        """Record the size that the state had at a `size_mark`, unless it has been measured since."""
        measurements, estimate = mark
        if measurements == self._measurements:
            growth_bytes = max(0, self.size - estimate)
            self.record_size(size)
            self.size += growth_bytes

    @property
    def last_measured_size(self) -> int:
        """The size at the last measurement. Unlike `size`, it does not grow with calls that only overwrite values."""
        return self._measured_size

    def restore(self, data: bytes) -> None:
        """Replace the sessions and the state machine's state with those in a snapshot."""
        self.memories, self._open, machine, self.time, self.outages, self.expired, extra = astuple(_decode(data))
        machine = machine or self.initial_state
        self.machine.restore(machine)
        self.record_size(len(machine))
        self.restore_extra_state(extra)


def extract_machine_snapshot(snapshot: bytes) -> bytes:
    """Return the state machine's own snapshot from within a snapshot of `Sessions`."""
    return _decode(snapshot).machine


def replaced(request: Command | CommandPart, method: str, arguments: bytes) -> Command:
    """Return a command that takes a request's place in its session."""
    return Command(request.session, request.number, request.done_below, method, arguments)


_decode: Callable[[bytes], SessionsSnapshot] = record_decoder(SessionsSnapshot)
