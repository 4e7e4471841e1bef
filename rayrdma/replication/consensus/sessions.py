"""Client sessions, which ensure that each command is executed at most once, and each client's commands in order.

Sessions change only when a slot is applied, so they are identical on all replicas, and they are part of every snapshot.
A client must retry a command with the same session id and sequence number, at any replica, until it gets a result.

This module also decides which calls get a *dry run*: the leader executes the call on a copy of the state before
proposing it, for example to see whether the state would outgrow its limit. If the dry run fails, the leader proposes a
*refusal* instead: a `REFUSE` command that only returns the error to the caller.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Any

import msgspec
from msgspec.structs import astuple

from rayrdma.model.errors import UsageError
from rayrdma.model.regions import Pieces, Record, Value
from rayrdma.replication.consensus.entries import (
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
from rayrdma.replication.consensus.interface import (
    HUGE_SNAPSHOT_BYTES,
    READ_MOMENT,
    REFUSE,
    UPGRADE,
    Call,
    Moment,
    StateMachine,
)
from rayrdma.replication.consensus.outages import Outages, with_outage
from rayrdma.replication.serde.calls import INTEGER_SCAN_BYTES, NO_ARGUMENTS, largest_number, search_large_integer

POSITIONS_PER_SLOT = 1 << 20
"""An upper bound on the requests in a batch, so that ``slot * POSITIONS_PER_SLOT + position`` identifies a request."""

COSTLY_DRY_RUN_BYTES = 1 << 20
"""The state size in bytes from which a dry run, which copies the state, is too slow to be a routine precaution."""

UNKNOWN_GROWTH_BYTES = 1 << 64
"""The growth in bytes that is assumed for a call if no similar call has had a dry run. It exceeds every real limit."""

SNAPSHOT_ARRAY_HEADER = b"\x96"
"""The MessagePack header of an array with six elements, one for each field of `SessionsSnapshot`."""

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
    """The snapshot format that `Sessions.pieces` encodes. Snapshots of storage format 3 end after ``time``."""

    memories: MemorySet
    sessions: dict[int, Session]
    machine: memoryview
    time: int
    outages: Outages = ()
    expired: bool = False


class GrowthEstimate:
    """A leader's estimate, from dry runs, of how much a method's calls grow the state beyond their arguments' size.

    Attributes:
        bytes_per_call: the growth per call in bytes, as measured by the latest dry run.
        total_bytes: the estimated growth in bytes from all executed calls.
        number: the largest integer argument that needs no further dry run. A larger one might be a size to allocate.
    """

    __slots__ = ("bytes_per_call", "number", "total_bytes")

    def __init__(self) -> None:
        self.bytes_per_call = self.total_bytes = self.number = 0


class Sessions:
    """A state machine together with its session table, which deduplicates and orders the commands.

    Args:
        most: the maximum number of sessions. Opening one more expires the least recently used session.
        room: the capacity of the result cache in bytes. Results of the least recently used sessions are evicted first.
        tidy: the number of slots between evictions from the result cache.

    Attributes:
        memories: the set of memories that will hold the next slot.
        time: the log time of the last applied slot, in nanoseconds.
        outages: the most recent outages, up to ``time``.
        expired: whether an `Expire` request has taken effect, after which no command is executed.
        current_moment: returns the `Moment` that a command would have now. A pool's maintenance reads use it to check
            ttls.
        size: the estimated size of the state machine in bytes: its last measured size plus the estimated growth since.
        calls: a list that records each executed call for diagnosing divergence, or None to record nothing.
        vetted_methods: the growth of each method that has passed a dry run while this replica was the leader. Further
            calls skip the dry run unless their arguments contain larger numbers or the state is near its limit.
        on_executed: called with the method, arguments and result of each command, right after it was executed.
    """

    def __init__(self, machine: StateMachine, most: int, memories: MemorySet, room: int, tidy: int) -> None:
        self.machine = machine
        self.memories = memories
        self.time = 0
        self.outages: Outages = ()
        self.expired = False
        self.current_moment: Callable[[], Moment] = lambda: Moment(self.time, 0, self.outages)
        self.size = 0
        self.calls: list[Call] | None = None
        self.vetted_methods: dict[str, GrowthEstimate] = {}
        self.on_executed: Callable[[str, bytes, bytes], None] | None = None
        self._growths: dict[str, GrowthEstimate] = {}
        self._read_counts: dict[str, int] = {}  # the number of calls of each read-only method
        self._max_sessions = most
        self._result_cache_bytes = room
        self._eviction_interval_slots = tidy
        self._open: dict[int, Session] = {}

    def apply(self, slot: int, batch: Batch) -> list[Any]:
        """Apply the batch of a decided slot, and return the results of its requests in order."""
        if slot % self._eviction_interval_slots == 0:
            self._evict_results(slot)
        self.time = time = batch.time
        if batch.outage_ns:
            self.outages = self.outages_at(time, batch.outage_ns)
        outages, legacy = self.outages, batch.outage_ns is None
        answers: list[Any] = []
        place = slot * POSITIONS_PER_SLOT
        for request in batch.requests:
            if type(request) is Command:
                self.size += len(request.arguments)
                if (growth := self._growths.get(request.method)) is not None:
                    self.size += growth.bytes_per_call
                    growth.total_bytes += growth.bytes_per_call
                answers.append(self._apply_command(request, slot, Moment(time, place, outages, legacy)))
            elif type(request) is CommandPart:
                answers.append(self._apply_part(request, slot, Moment(time, place, outages, legacy)))
            elif type(request) is Open:
                answers.append(Opened(self._open_session(request.nonce, slot, place)))
            elif type(request) is Configure:
                if request.replaces == self.memories.base:
                    self.memories = MemorySet(slot, request.memories)
                answers.append(self.memories)
            elif type(request) is Expire:
                self.expired |= place == (request.after + 1) * POSITIONS_PER_SLOT
                answers.append(self.expired)
            place += 1
        return answers

    def outages_at(self, time: int, outage_ns: int) -> Outages:
        """Return the outages that the commands of the next batch see, given its `Batch.time` and `Batch.outage_ns`."""
        return with_outage(self.outages, time - outage_ns, time) if outage_ns else self.outages

    def read(self, method: str, arguments: bytes) -> bytes:
        """Execute a read and return its result. Occasional dry runs check that the method really changes nothing.

        A method may change the state only sometimes, so the check is repeated whenever the method's call count has
        doubled. If the state has 64 KiB or more, only the first call is checked. If it has `COSTLY_DRY_RUN_BYTES` or
        more, no call is.
        """
        calls = self._read_counts[method] = self._read_counts.get(method, 0) + 1
        tries = calls & (calls - 1) == 0 and self.size < (
            COSTLY_DRY_RUN_BYTES if calls == 1 else COSTLY_DRY_RUN_BYTES >> 4
        )
        if tries and (refusal := self.machine.try_read(method, arguments)):
            self._read_counts[method] = 0
            return self.machine.call(REFUSE, refusal, READ_MOMENT)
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
        return _decode_call(b"".join((*session.parts[: request.index], request.data)))

    def _apply_command(self, request: Command, slot: int, moment: Moment) -> Any:
        """Return the reply to a command, executing the command only if it is the next one in its session."""
        session = self._open.get(request.session)
        if session is None:
            return UnknownSession()
        session.used = slot
        number, answers = request.number, session.answers
        if number == session.last + 1:
            if self.expired:  # the client retries until it finds that the actor has been deleted
                return AskAgain()
            if self.calls is not None:
                self.calls.append((request.method, request.arguments, moment))
            result = self.machine.call(request.method, request.arguments, moment)
            if self.on_executed is not None:
                self.on_executed(request.method, request.arguments, result)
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
            method, arguments = _decode_call(b"".join(session.parts))
        return self._apply_command(Command(part.session, part.number, part.done_below, method, arguments), slot, moment)

    def estimate_growth(self, method: str, arguments: bytes) -> int:
        """Return the estimated bytes that a call adds to the state.

        Return `UNKNOWN_GROWTH_BYTES` if no similar call has had a dry run.
        """
        known = self.vetted_methods.get(method)
        if known is None or largest_number(arguments) > known.number:
            return UNKNOWN_GROWTH_BYTES
        return len(arguments) + known.bytes_per_call

    def begin_term(self) -> None:
        """Prepare for this replica to become the leader. This hook does nothing unless a subclass overrides it."""

    @property
    def comparable(self) -> bool:
        """Whether a leader may compute a `digest` now. Subclasses may restrict this."""
        return True

    def reads_anywhere(self, method: str) -> bool:
        """Return whether followers may serve reads of this method. Subclasses may restrict a method to the leader."""
        return True

    def touched(self) -> Callable[[str], bool]:
        """Return a function that takes a read-only method's name, and returns whether its result may have changed.

        Changes count from the previous call of `touched`. This implementation tracks nothing, so its function returns
        True for every method name.
        """
        return bool

    def prepare_proposal(
        self, slot: int, time: int, requests: Sequence[Request], most: int, more: int, outage_ns: int = 0
    ) -> tuple[Request, ...]:
        """Return the requests that the leader should propose for its next slot. Refusals replace failing calls.

        The arguments of every call are checked (`check_arguments`). A request that is alone in its batch may also get a
        dry run (`dry_run_request`).

        Args:
            most: the state's size limit in bytes.
            more: a safety margin in bytes. A call that may bring the state this close to its limit gets a dry run.
        """
        if len(requests) == 1:
            return self.dry_run_request(slot, time, self.check_arguments(requests[0]), most, more, outage_ns)
        return tuple(map(self.check_arguments, requests))

    def check_arguments(self, request: Request) -> Request:
        """Return the request, or a `REFUSE` command in its place if the leader cannot unpickle its arguments.

        The log thus records which calls were executed, regardless of which packages a node has installed later.
        """
        if type(request) is Command:
            refusal = self.machine.try_arguments(request.method, request.arguments)
        elif type(request) is CommandPart and (call := self.call_to_execute(request)) is not None:
            refusal = self.machine.try_arguments(*call)
        else:
            return request
        return Command(request.session, request.number, request.done_below, REFUSE, refusal) if refusal else request

    def dry_run_request(
        self, slot: int, time: int, request: Request, most: int, more: int, outage_ns: int = 0
    ) -> tuple[Request, ...]:
        """Return the requests to propose for a request that has a slot to itself, after a dry run if one is needed.

        An upgrade always gets a dry run, and is followed by the digest of the resulting state. Another call gets one if
        its `estimate_growth` is unknown, or if that growth plus a margin could take the state beyond its limit. If the
        dry run fails, a `REFUSE` command replaces the request, and the state does not change.

        Args:
            most: the state's size limit in bytes.
            more: the margin in bytes.
        """
        if type(request) is Command and (known := self.vetted_methods.get(request.method)) is not None:
            arguments = request.arguments
            small = (
                search_large_integer(arguments, 0, INTEGER_SCAN_BYTES) is None
                or largest_number(arguments) <= known.number
            )
            if small and self.size + len(arguments) + known.bytes_per_call + more <= most:
                return (request,)  # the common case: a known method, and far from the size limit
        if not isinstance(request, Command | CommandPart) or (call := self.call_to_execute(request)) is None:
            return (request,)
        if self.expired:
            return (request,)
        method, arguments = call
        moment = Moment(time, slot * POSITIONS_PER_SLOT, self.outages_at(time, outage_ns), False)
        if method == UPGRADE:
            self.vetted_methods.clear()
            outcome = self.machine.try_upgrade(arguments, moment)
            if isinstance(outcome, int):
                return request, Upgraded(outcome)
        else:
            outcome = self._dry_run_call(method, arguments, moment, most, more)
            if not outcome:
                return (request,)
        return (Command(request.session, request.number, request.done_below, REFUSE, outcome),)

    def _dry_run_call(self, method: str, arguments: bytes, moment: Moment, most: int, more: int) -> bytes:
        """Dry-run a call if necessary, and update `vetted_methods`.

        Return a refusal, or empty bytes if the call is accepted.
        """
        growth, large = self._growths.setdefault(method, GrowthEstimate()), self.size >= COSTLY_DRY_RUN_BYTES
        known = (
            4 * growth.bytes_per_call <= self.size
            if large
            else self.estimate_growth(method, arguments) < UNKNOWN_GROWTH_BYTES
        )
        number = largest_number(arguments)
        more += len(arguments) + growth.bytes_per_call + (number if number > growth.number else 0)
        if not known or not self._can_grow_by(more, most):
            outcome = self.machine.try_call((method, arguments, moment), most)
            if isinstance(outcome, bytes):
                return outcome
            growth.bytes_per_call = max(min(outcome, 1), outcome - len(arguments) + len(NO_ARGUMENTS))
        growth.number = max(growth.number, 2 * number)
        if 4 * growth.bytes_per_call <= (self.size if large else growth.total_bytes):
            self.vetted_methods[method] = growth
        else:  # the growth is large relative to the state and may double it with each call, so keep checking
            self.vetted_methods.pop(method, None)
        return b""

    def _can_grow_by(self, more: int, most: int) -> bool:
        """Return whether ``more`` additional bytes keep the state within the limit of ``most`` bytes.

        If the estimated size is too large for that, measure the state first.
        """
        if self.size + more > most:
            with suppress(UsageError):  # if the state cannot be serialized, the dry run reports that
                self.measure()
        return self.size + more <= most

    def _open_session(self, nonce: Value, slot: int, place: int) -> int:
        """Return the id of the session with this nonce, opening a new session if there is none.

        The id is the request's position in the log. If the client chose the id, a delayed `Open` could revive an
        expired session, and old commands would be executed again.
        """
        for name, session in self._open.items():
            if session.nonce == nonce:
                return name
        self._open[place] = Session(nonce, 0, slot, {})
        if len(self._open) > self._max_sessions:
            del self._open[min(self._open, key=lambda name: (self._open[name].used, name))]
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
        for name in sorted(held, key=lambda name: (self._open[name].used, name)):
            if excess > 0:
                excess -= held[name]
                evicted.add(name)
        return evicted

    def digest(self) -> int:
        """Return a nonzero hash that is equal on replicas with equal states, and almost never equal otherwise.

        Cached results are excluded, because equal values can be serialized to different bytes.
        """
        sessions = [(name, session.nonce, session.last, session.used) for name, session in self._open.items()]
        return zlib.crc32(_encode((self.memories, sessions, self.machine.digest()))) + 1

    def snapshot(self) -> bytes:
        """Return everything that `apply` depends on, serialized.

        Results beyond the cache's capacity are omitted, because they could crowd the state out of the snapshot.
        """
        return b"".join(self.pieces())

    def pieces(self) -> Sequence[bytes]:
        """Return a `snapshot` as consecutive pieces, which avoids copying a large state into one buffer."""
        machine = self.measure()
        evicted = self._eviction_candidates()
        sessions = {
            name: msgspec.structs.replace(session, answers={}) if name in evicted else session
            for name, session in self._open.items()
        }
        rest = _encode(self.time) + _encode(self.outages) + _encode(self.expired)
        return SNAPSHOT_ARRAY_HEADER, _encode(self.memories), _encode(sessions), *machine.encoded, rest

    def measure(self) -> Pieces:
        """Return a snapshot of the state machine, and set `size` to its exact size."""
        state = Pieces(self.machine.pieces())
        self.size = state.size
        return state

    def restore(self, data: bytes) -> None:
        """Replace the sessions and the state machine's state with those in a snapshot."""
        self.memories, self._open, machine, self.time, self.outages, self.expired = astuple(_decode(data))
        self.machine.restore(machine if len(machine) > HUGE_SNAPSHOT_BYTES else bytes(machine))  # a view saves a copy
        self.size = len(machine)


def extract_machine_snapshot(snapshot: bytes) -> bytes:
    """Return the state machine's own snapshot from within a snapshot of `Sessions`."""
    return bytes(_decode(snapshot).machine)


def split_command(command: Command, size: int) -> Iterator[CommandPart]:
    """Split a command into parts with at most ``size`` bytes of data each."""
    data = _encode((command.method, command.arguments))
    parts = -(-len(data) // size)
    for index in range(parts):
        part = data[index * size : (index + 1) * size]
        yield CommandPart(command.session, command.number, command.done_below, index, parts, part)


_decode_call = msgspec.msgpack.Decoder(tuple[str, bytes]).decode
_encode: Callable[[Any], bytes] = msgspec.msgpack.Encoder().encode
_decode: Callable[[bytes], SessionsSnapshot] = msgspec.msgpack.Decoder(SessionsSnapshot).decode
