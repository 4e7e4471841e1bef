"""A *pool*: one state machine, and so one log, whose state is many actors, its *members*.

Commands create, call and stop members. Each member has its own class and outbox, and all share the pool's processes,
sessions and storage. A call to a member has a method name such as ``add@id``, where ``id`` is the member's
actor id. A method name without ``@`` addresses the pool itself. A member that is too large, too slow or harmful is
*moved* out, and becomes a stand-alone actor. The *pool controller* performs moves and removes expired members.

Claims:
    P1  Each member returns the results that it would return alone. A transaction changes all its members, or none.
    P2  A call that fails with `NotHere` was not executed, nor is any later call of its session to that member.
    P3  No member's behaviour or missing dependency prevents the others from being called, stored or restored.

Rules:
    P4  The leader executes every call before it proposes it, so a call that hangs or kills its process never enters the
        log. Before it runs user code, it leaves a marker outside its process that names the member. If the next leader
        finds that marker, it proposes `START_MOVE` or a refusal instead of the call: see `executor.pooled`.
    P5  `START_MOVE` is a member's last command in the pool. The stand-alone actor takes calls only from that state on.
        Sessions stay in the pool: a client that retries a command learns from the pool's log whether it was executed,
        and sends it to the stand-alone actor only if it was not.
    P6  If a replica cannot execute a command, it defers the command in the member's record and continues, unless the
        command may reach other members.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import suppress
from itertools import islice
from typing import Any

import msgspec

from rayrdma.framework.core.consensus.interface import CLASS_VERSION, REFUSE, TRANSACTION, CodeUnavailable, Moment
from rayrdma.framework.core.consensus.invariants import InvariantBroken
from rayrdma.framework.core.consensus.outages import downtime_ns
from rayrdma.framework.core.pools.markers import ExecutionMarkers
from rayrdma.framework.core.pools.member_calls import MemberCalls
from rayrdma.framework.core.pools.member_record import MemberRecord, PooledClass, read_class, read_record
from rayrdma.framework.core.pools.member_table import NotHere
from rayrdma.framework.core.pools.members import ClassLoader
from rayrdma.framework.core.serde.calls import NO_ARGUMENTS, pack_exception, unpack
from rayrdma.framework.core.serde.finalizers import finalizers_of
from rayrdma.framework.core.serde.values import dump, load
from rayrdma.model.errors import UsageError
from rayrdma.model.regions import ENCODE, Record
from rayrdma.transports.blobs.records import encode_record, record_decoder

CREATE_MEMBER, STOP_MEMBER, EXPIRE_MEMBER, LOCATE_MEMBER = "make", "stop", "expire", "where"
START_MOVE, FINISH_MOVE, REPORT_MOVE_ERROR, REMOVE_EXPIRED, CLOSE_POOL = "move out", "moved", "stuck", "tidy", "close"
"""The method names of the pool's own commands, which `Pool` maps to its handlers. Stored logs contain them."""
FIND_MEMBER, LIST_MEMBERS, EXPORT_MEMBER, GET_MAINTENANCE = "find", "list", "export", "chores"
POOL_READS = FIND_MEMBER, LIST_MEMBERS, EXPORT_MEMBER, GET_MAINTENANCE, CLASS_VERSION
"""The method names of the pool's own reads."""

MAX_POOL_MEMBERS = 100_000
"""The maximum number of members in one pool. With more, taking a snapshot would stall calls."""
MAX_EXPIRED_PER_COMMAND = 1_000
"""The maximum number of expired members that one command removes."""
MAX_TICKET_SESSIONS = 1_024
"""The maximum number of sessions for which a moved member numbers rejected calls, so that they are forwarded in order.
"""


class PoolFull(UsageError):
    """A pool has reached its maximum number of members.

    Attributes:
        seconds: the time until the next member's ttl may expire, which would make room for a new member.
    """

    def __init__(self, seconds: float) -> None:
        super().__init__(
            f"this pool has reached its limit of {MAX_POOL_MEMBERS:,} actors; create new ones with another pool=, "
            "or stop unused ones, for example by giving them a ttl"
        )
        self.seconds = seconds


class MemberFacts(Record, frozen=True):
    """The metadata that clients get about a member. The fields come from its `MemberRecord` and `PooledClass`."""

    name: str
    origin: str
    kind: str
    namespace: str | None
    state_bytes: int
    ttl: float
    size: int
    version: str
    methods: dict[str, bool]
    returns: tuple[tuple[str, int], ...] = ()


class Departure(Record, frozen=True):
    """A former member that has been moved out of the pool and is now a stand-alone actor.

    Attributes:
        why: the reason for the move.
        home: the pickled reference to the stand-alone actor, with which clients find it.
    """

    name: str
    why: str
    home: bytes


class Chores(Record, frozen=True):
    """The maintenance work that a pool reports to its pool controller.

    Attributes:
        members: the number of members.
        expired: the names of the members whose ttl has expired, by actor id.
        asked: the ids of the members that need a `LOCATE_MEMBER` command. For a member that is suspected of harming the
            pool, the leader turns it into a move. For one that another member has read, it renews the ttl.
        leaving: the ids of the members that are waiting to become stand-alone actors.
        moved: the names of the former members that are stand-alone actors now, by actor id.
        seconds: a lower bound on the time until the next ttl expires.
        outgrown: the ids of the members that are too large, but take calls until the controller starts their move.
    """

    members: int
    expired: dict[str, str]
    asked: list[str]
    leaving: list[str]
    moved: dict[str, str]
    seconds: float
    outgrown: tuple[str, ...] = ()


class Pool(MemberCalls):
    """The state machine of a pool: its member table, and the commands that create, move and remove members.

    Attributes:
        moved: the former members that are stand-alone actors now, by actor id.
        caller: the session that sent the current command.
        commands: the handlers of the pool's own commands, by method name.
    """

    version = b""
    moved: dict[str, Departure]

    def __init__(
        self,
        load: ClassLoader,
        signalled: Callable[[], bool] = lambda: True,
        notes: ExecutionMarkers | None = None,
        clock: Callable[[], int] = lambda: 0,
    ) -> None:
        super().__init__(load, signalled, notes or ExecutionMarkers(), clock)
        self.caller = 0
        self._keys_without_finalizers: set[str] = set()
        self._no_expiry_before_ns = 0.0  # no member expires before this log time, in nanoseconds
        self.commands: dict[str, Callable[..., Any]] = {
            CREATE_MEMBER: self._create,
            STOP_MEMBER: self._stop,
            EXPIRE_MEMBER: self._expire,
            TRANSACTION: lambda moment, calls: self.run_marked_transaction(calls, moment),
            LOCATE_MEMBER: self._locate,
            START_MOVE: self._start_move,
            FINISH_MOVE: self._finish_move,
            REPORT_MOVE_ERROR: self._report_move_error,
            REMOVE_EXPIRED: self._remove_expired,
            CLOSE_POOL: self._close,
            REFUSE: lambda moment, answer: unpack(answer),
        }  # fmt: skip
        self._reads: dict[str, Callable[..., Any]] = {
            FIND_MEMBER: self._find, LIST_MEMBERS: self._list, EXPORT_MEMBER: self._export, CLASS_VERSION: bytes
        }  # fmt: skip
        self.restore(EMPTY_POOL_SNAPSHOT)

    def call(self, method: str, arguments: bytes, moment: Moment) -> bytes:
        """Execute a command of the pool or of a member, and return its packed result or exception."""
        called, addressed, actor_id = method.rpartition("@")
        if not addressed:
            return self._dispatch(self.commands, method, arguments, moment)
        record = self.records.get(actor_id)
        if record is None or record.leaves:
            return pack_exception(self.reject_call(actor_id))
        return self.call_member(record, called, arguments, moment)

    def read(self, method: str, arguments: bytes, dry_run: bool) -> bytes:
        """Execute a read of the pool or of a member, and return its packed result or exception.

        Args:
            dry_run: whether to check first, on a copy, that a member's method does not change its state.
        """
        called, addressed, actor_id = method.rpartition("@")
        if addressed:
            return self.read_member(actor_id, called, arguments, dry_run)
        return self._dispatch(self._reads, method, arguments)

    def _dispatch(self, methods: dict[str, Callable[..., Any]], method: str, arguments: bytes, *first: Any) -> bytes:
        try:
            return dump(methods[method](*first, *load(arguments)[0]), "the result")
        except (CodeUnavailable, InvariantBroken):
            raise
        except BaseException as error:
            if isinstance(error, SystemExit | KeyboardInterrupt) and self.is_interruptible():
                raise
            return pack_exception(error)

    def _create(self, moment: Moment, data: bytes, pooled: bytes) -> bytes | None:
        """Create a member unless its name is taken, and return the encoded `MemberFacts` of the member with that name.

        A client may leave out ``pooled``, the encoded class. If the pool does not have the class yet, return None, and
        the client must retry with the class.
        """
        record = read_record(data)
        if self._closed:
            raise NotHere
        if record.name not in self._ids_by_name:
            if len(self.records) >= MAX_POOL_MEMBERS:
                raise PoolFull((self._next_expiry_ns(moment) - moment.time_ns) / 1e9)
            if not pooled and record.key not in self.classes:
                return None
            record.used = moment.time_ns
            self.add(record, self.classes.get(record.key) or read_class(pooled))
            self._no_expiry_before_ns = min(self._no_expiry_before_ns, record.used + (record.ttl or math.inf) * 1e9)
        return ENCODE(self.facts(self.records[self._ids_by_name[record.name]]))

    def _stop(self, moment: Moment, actor_id: str, is_graceful: bool = False) -> None:
        """Remove a member, after running its finalizers if the stop is graceful.

        Raise `NotHere` if it is unknown, or is being moved and the move has not failed. The client must then stop it at
        its new location.
        """
        record = self.records.get(actor_id)
        if record is None or (record.leaves and not record.trouble):
            raise NotHere
        if is_graceful:
            self._finalize(record)
        self.remove(actor_id)
        self.tickets.pop(actor_id, None)

    def _may_have_finalizers(self, record: MemberRecord) -> bool:
        is_known = self.classes[record.key].ready_made or record.key in self._keys_without_finalizers
        return not is_known and record.origin not in self.markers.suspects

    def _finalize(self, record: MemberRecord) -> None:
        """As the leader, run the finalizers of a member that this command removes. A replay needs nothing of that."""
        launcher = self.execution.launcher
        if launcher is None or not (self.execution.is_first and self._may_have_finalizers(record)):
            return
        timeout_s = self.deadline(record)
        with suppress(Exception):  # a member that cannot be loaded must still be removable
            member = self.load_member(record.origin)
            if member is not None and not finalizers_of(member.use_modules()):
                self._keys_without_finalizers.add(record.key)
            elif member is not None:
                with self.pickling(member, 2 * timeout_s):  # later leaders skip one that keeps killing them
                    launcher.run_finalizers(member.value, timeout_s)

    def _expire(self, moment: Moment, actor_id: str) -> None:
        """Remove a member and raise `NotHere`. The leader proposes this in place of a call after the ttl expired."""
        if actor_id in self.records and not self.records[actor_id].leaves:
            self._finalize(self.records[actor_id])
            self.remove(actor_id)
        raise self.reject_call(actor_id)

    def _locate(self, moment: Moment, actor_id: str) -> bool | str | bytes:
        """Return where a member is, and renew its ttl.

        Returns:
            True if it is in the pool, and False if it no longer exists. While it is being moved, a string: the move's
            last error, or empty. After the move, bytes: the pickled reference to the stand-alone actor.
        """
        if (record := self.records.get(actor_id)) is None:
            return actor_id in self.moved and self.moved[actor_id].home
        record.used = moment.time_ns
        self.recently_used.discard(actor_id)
        return record.trouble if actor_id in self.tickets else True

    def _start_move(self, moment: Moment, actor_id: str, why: str) -> None:
        """Stop a member from taking calls in the pool (P5), and raise `NotHere`.

        The leader proposes this command in place of a client's call, so the exception is that call's result.
        """
        if (record := self.records.get(actor_id)) is not None and not record.leaves:
            self.freeze(record, why)
            self.tickets.setdefault(actor_id, {})
        raise self.reject_call(actor_id)

    def reject_call(self, actor_id: str) -> NotHere:
        """Return the error for a command to a member that is leaving or gone, with the session's next ticket."""
        if (tickets := self.tickets.get(actor_id)) is None:
            return NotHere()
        tickets[self.caller] = tickets.pop(self.caller, 0) + 1
        if len(tickets) > MAX_TICKET_SESSIONS:
            del tickets[next(iter(tickets))]
        return NotHere(tickets[self.caller])

    def _finish_move(self, moment: Moment, actor_id: str, home: bytes) -> bool:
        """Record that a member is now a stand-alone actor. Return False if the member was stopped meanwhile.

        Args:
            home: the pickled reference to the stand-alone actor.
        """
        if (record := self.records.get(actor_id)) is not None:
            self.moved[actor_id] = Departure(record.name, record.leaves, home)
            self.remove(actor_id)
        return actor_id in self.moved

    def _report_move_error(self, moment: Moment, actor_id: str, error: str) -> None:
        """Record the error that has kept a member from being moved out so far, for its callers to see."""
        # A member that is not frozen yet has no waiting callers, and the error must not reach those of a later attempt.
        if actor_id in self.records and actor_id in self.tickets:
            self.records[actor_id].trouble = error

    def _remove_expired(self, moment: Moment, expired: list[str], ended: list[str]) -> int:
        """Remove expired members, unless they have been called since, and return how many were removed.

        Args:
            expired: the ids of the members whose ttl had expired when the pool controller checked.
            ended: the ids of moved members whose stand-alone actors have stopped. The pool forgets them.
        """
        before = len(self.records)
        for record in filter(None, map(self.records.get, expired)):
            if not record.leaves and record.ttl * 1e9 <= moment.service_ns(record.used):
                self._finalize(record)
                self.remove(record.origin)
        for actor_id in ended:
            if self.moved.pop(actor_id, None) is not None:
                del self.tickets[actor_id]
        return before - len(self.records)

    def _close(self, moment: Moment) -> bool:
        """Close the pool to new members if it is empty, so that it can shut down. Return whether it is closed."""
        self._closed = not (self.records or self.moved)
        return self._closed

    def facts(self, record: MemberRecord) -> MemberFacts:
        """Return the metadata that clients get about a member."""
        pooled = self.classes[record.key]
        known = record.name, record.origin, record.kind, record.namespace, record.state_bytes, record.ttl
        return MemberFacts(*known, record.size, pooled.version, pooled.methods, pooled.returns)

    def _find(self, name: str, short: str) -> bytes | bool:
        """Look up a member by its full name, or by ``short``, the name without a namespace, if all namespaces see it.

        Return its encoded `MemberFacts`. If there is no such member, return whether one of that name was moved out.
        """
        record = self.find_by_name(name) or self.find_by_name(short)
        if record is not None and (record.name == name or record.namespace is None):
            return ENCODE(self.facts(record))
        return any(departure.name in (name, short) for departure in self.moved.values())

    def _list(self, limit: int) -> bytes:
        """Return the encoded `MemberFacts` of up to ``limit`` members."""
        return ENCODE([*map(self.facts, islice(self.records.values(), limit))])

    def _export(self, actor_id: str, with_state: bool = True) -> bytes | None:
        """Return a member's up-to-date record and its class, encoded for a move; None if there is no such member."""
        if (record := self.records.get(actor_id)) is None:
            return None
        if not with_state:
            record = msgspec.structs.replace(record, state=b"", mail=b"", since=b"", deferred=(), outcomes=b"")
        elif (member := self.loaded.get(actor_id)) is not None:
            self.pack(member)
        return ENCODE((record, self.classes[record.key]))

    def pending_maintenance(self, moment: Moment) -> bytes:
        """Execute the read `GET_MAINTENANCE`: return the packed maintenance work due at the leader's log time."""
        return self._dispatch({GET_MAINTENANCE: self._find_maintenance}, GET_MAINTENANCE, NO_ARGUMENTS, moment)

    def _find_maintenance(self, moment: Moment) -> bytes:
        self.markers.refresh_suspects()
        time, expired = moment.time_ns, {}
        if time >= self._no_expiry_before_ns:
            self._no_expiry_before_ns = self._next_expiry_ns(moment)
            due = (record for record in self.records.values() if 0 < record.ttl * 1e9 <= time - record.used)
            finalized = 0
            for record in islice((each for each in due if self.is_expired(each, moment)), MAX_EXPIRED_PER_COMMAND):
                finalized += self._may_have_finalizers(record)
                if finalized > 1:  # the other members' calls run between two finalizers
                    break
                expired[record.origin] = record.name
        self.recently_used &= self.records.keys()
        needs_command = [
            actor_id for actor_id in (*self.markers.suspects, *self.recently_used) if actor_id in self.records
        ]
        leaving = [actor_id for actor_id in self.tickets if actor_id in self.records]
        moved = {actor_id: departure.name for actor_id, departure in self.moved.items()}
        needs_command, seconds = sorted({*needs_command} - {*leaving}), (self._no_expiry_before_ns - time) / 1e9
        outgrown = tuple(sorted(self.outgrown - {*leaving}))
        return ENCODE(Chores(len(self.records), expired, needs_command, leaving, moved, seconds, outgrown))

    def _next_expiry_ns(self, moment: Moment) -> float:
        """Return the log time at which the next ttl expires, barring further outages; infinity if none will."""
        first = math.inf
        for record in self.records.values():
            if record.ttl and not record.deferred and (end := record.used + record.ttl * 1e9) < first:
                first = min(first, end + downtime_ns(moment.outages, record.used))
        return first

    def snapshot(self) -> bytes:
        """Return the state of the pool and all its members, serialized."""
        for member in self.loaded.values():
            if member.unsaved_bytes:
                self.pack(member)
        state = [*self.records.values()], self.classes, self.moved, self.tickets, "", self._closed
        return encode_record(state, self.execution.new_blob)

    def restore(self, data: bytes) -> None:
        """Replace the pool's state with a snapshot's. No member's code runs, because members are loaded lazily."""
        records, classes, self.moved, self.tickets, _, self._closed = _decode(data)
        self.replace_members(records, classes)
        self._no_expiry_before_ns = 0.0


EMPTY_POOL_SNAPSHOT = ENCODE(([], {}, {}, {}, "", False))
"""The snapshot of a new, empty pool."""
_decode: Callable[[bytes], Any] = record_decoder(
    tuple[list[MemberRecord], dict[str, PooledClass], dict[str, Departure], dict[str, dict[int, int]], str, bool]
)
