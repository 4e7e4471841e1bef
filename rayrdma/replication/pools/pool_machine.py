"""Many objects in one log: a *pool* is a state machine whose state is its *members*.

A member is made, called and ended by commands, and has its own class and its own mail. All share the pool's processes,
sessions and storage. A call of a member has the method ``add@origin``; a method without ``@`` is the pool's own.

Claims:
    P1  Each member answers as it would alone. A step over several members changes all of them, or none.
    P2  A call that is answered with `NotHere` was not carried out, and no later one of that member is carried out here.
    P3  Nothing that a member does, or lacks, keeps the others from being called, stored or restored.

Rules:
    N1  A leader rehearses what runs the user's code, and notes that outside of its process. So a call that never ends,
        or ends its process, does not enter the log. In its place the next leader proposes `MOVE`: see `rehearsal`.
    N2  `MOVE` is a member's last command here. Its processes of its own begin with the state that it had then. Sessions
        stay: who repeats a command hears from this log whether it was carried out, and only if not asks the other one.
    N3  What a replica can not carry out it keeps in the member's record and goes on, unless that may reach others.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from itertools import islice
from typing import Any

import msgspec

from rayrdma.model.errors import UsageError
from rayrdma.model.regions import ENCODE, Record
from rayrdma.replication.consensus.interface import CLASS_VERSION, REFUSE, Moment, OtherCode
from rayrdma.replication.consensus.outages import downtime_ns
from rayrdma.replication.pools.member_record import MemberRecord, PooledClass, read_class, read_record
from rayrdma.replication.pools.member_table import NotHere, Roster
from rayrdma.replication.pools.members import Load, Notes
from rayrdma.replication.serde.calls import NO_ARGUMENTS, raised, unpack
from rayrdma.replication.serde.values import dump, load

MAKE, STOP, EXPIRE, TOGETHER, WHERE = "make", "stop", "expire", "together", "where"
MOVE, MOVED, STUCK, TIDY, CLOSE = "move out", "moved", "stuck", "tidy", "close"
"""The pool's own commands; its methods of these names say what they do."""
FIND, LIST, EXPORT, CHORES = "find", "list", "export", "chores"
OWN_READS = FIND, LIST, EXPORT, CHORES, CLASS_VERSION
"""The pool's own reads."""

MOST = 100_000
"""Members of one pool. With more, its snapshots would have callers wait."""
AT_ONCE = 1_000
"""So many members expire by one command."""
SESSIONS = 1_024
"""For so many callers a member that has moved counts the calls that came too late."""


class PoolFull(UsageError):
    """A pool has as many members as there can be.

    Attributes:
        seconds: after which one of them may be gone.
    """

    def __init__(self, seconds: float) -> None:
        super().__init__(
            f"this pool has {MOST:,} objects, which are the most; stop some, give them a ttl, or give new ones other "
            "shares"
        )
        self.seconds = seconds


class MemberFacts(Record, frozen=True):
    """What callers know of a member: the fields are those of `MemberRecord` and `PooledClass`."""

    name: str
    origin: str
    kind: str
    namespace: str | None
    state_bytes: int
    ttl: float
    size: int
    version: str
    methods: dict[str, bool]


class Departure(Record, frozen=True):
    """A member that has processes of its own by now.

    Attributes:
        why: it was moved.
        home: says to callers where it is.
    """

    name: str
    why: str
    home: bytes


class Chores(Record, frozen=True):
    """What there is to do for a pool, by whoever keeps it.

    Attributes:
        members: how many there are.
        expired: the origins of those whose time is over.
        asked: the origins of those that need a command: it moves a suspect, and counts a neighbour's read as a call.
        leaving: the origins of those that wait for processes of their own.
        moved: the names of those that have them, by their origins.
        seconds: no ttl is over within this many seconds.
    """

    members: int
    expired: list[str]
    asked: list[str]
    leaving: list[str]
    moved: dict[str, str]
    seconds: float


class Pool(Roster):
    """The state machine.

    Attributes:
        moved: members that have left, by their origins.
        caller: the session of the present command.
    """

    version = b""
    moved: dict[str, Departure]

    def __init__(
        self,
        load: Load,
        signalled: Callable[[], bool] = lambda: True,
        notes: Notes | None = None,
        clock: Callable[[], int] = lambda: 0,
    ) -> None:
        super().__init__(load, signalled, notes or Notes(), clock)
        self.caller = 0
        self._expires = 0.0  # no member does before this time
        self._commands: dict[str, Callable[..., Any]] = {
            MAKE: self._make, STOP: self._stop, EXPIRE: self._expire, TOGETHER: self._together, WHERE: self._where,
            MOVE: self._move, MOVED: self._moved, STUCK: self._stuck, TIDY: self._tidy, CLOSE: self._close,
            REFUSE: lambda moment, answer: unpack(answer),
        }  # fmt: skip
        self._reads: dict[str, Callable[..., Any]] = {
            FIND: self._find, LIST: self._list, EXPORT: self._export, CLASS_VERSION: bytes
        }  # fmt: skip
        self.restore(EMPTY)

    def call(self, method: str, arguments: bytes, moment: Moment) -> bytes:
        """Carry out a command."""
        called, addressed, origin = method.rpartition("@")
        if not addressed:
            return self._answer(self._commands, method, arguments, moment)
        record = self.records.get(origin)
        if record is None or record.leaves:
            return raised(self._not_here(origin))
        return self.call_member(record, called, arguments, moment)

    def read(self, method: str, arguments: bytes, tried: bool) -> bytes:
        """The answer to a call that changes nothing; if it is to be ``tried``, a copy has to show that."""
        called, addressed, origin = method.rpartition("@")
        if addressed:
            return self.read_member(origin, called, arguments, tried)
        return self._answer(self._reads, method, arguments)

    def _answer(self, methods: dict[str, Callable[..., Any]], method: str, arguments: bytes, *first: Any) -> bytes:
        try:
            return dump(methods[method](*first, *load(arguments)[0]), "the answer")
        except OtherCode:
            raise
        except BaseException as error:
            if isinstance(error, SystemExit | KeyboardInterrupt) and self.signalled():
                raise
            return raised(error)

    def _make(self, moment: Moment, data: bytes, pooled: bytes) -> bytes | None:
        """The `MemberFacts` of this name, of a new member if there is none. None: the class has to be given."""
        record = read_record(data)
        if self._closed:
            raise NotHere
        if record.name not in self._origins:
            if len(self.records) >= MOST:
                raise PoolFull((self._next_end(moment) - moment.time_ns) / 1e9)
            if not pooled and record.key not in self.classes:
                return None
            record.used = moment.time_ns
            self.add(record, self.classes.get(record.key) or read_class(pooled))
            self._expires = min(self._expires, record.used + (record.ttl or math.inf) * 1e9)
        return ENCODE(self.facts(self.records[self._origins[record.name]]))

    def _stop(self, moment: Moment, origin: str) -> None:
        """End a member. One that is being moved has to be stopped where it comes to."""
        record = self.records.get(origin)
        if record is None or (record.leaves and not record.trouble):
            raise NotHere
        self.remove(origin)
        self._tickets.pop(origin, None)

    def _expire(self, moment: Moment, origin: str) -> None:
        """End a member in place of a call that has come after its ttl."""
        if origin in self.records and not self.records[origin].leaves:
            self.remove(origin)
        raise self._not_here(origin)

    def _together(self, moment: Moment, calls: Sequence[tuple[str, str, str, bytes]]) -> list[bytes]:
        """A step over several members."""
        return self.together(calls, moment)

    def _where(self, moment: Moment, origin: str) -> bool | str | bytes:
        """True: a member is here, and this counts as its call. False: it is gone. A text: it is being moved, and that
        is why it has not worked so far, if anything. Bytes: its new home."""
        if (record := self.records.get(origin)) is None:
            return origin in self.moved and self.moved[origin].home
        record.used = moment.time_ns
        self.read_lately.discard(origin)
        return record.trouble if record.leaves else True

    def _move(self, moment: Moment, origin: str, why: str) -> None:
        """N2: a member takes no more calls here. This stands in the place of the first of them."""
        if (record := self.records.get(origin)) is not None and not record.leaves:
            self.freeze(record, why)
            self._tickets[origin] = {}
        raise self._not_here(origin)

    def _not_here(self, origin: str) -> NotHere:
        if (tickets := self._tickets.get(origin)) is None:
            return NotHere()
        tickets[self.caller] = tickets.pop(self.caller, 0) + 1
        if len(tickets) > SESSIONS:
            del tickets[next(iter(tickets))]
        return NotHere(tickets[self.caller])

    def _moved(self, moment: Moment, origin: str, home: bytes) -> bool:
        """A member has its own processes. False: it was stopped meanwhile."""
        if (record := self.records.get(origin)) is not None:
            self.moved[origin] = Departure(record.name, record.leaves, home)
            self.remove(origin)
        return origin in self.moved

    def _stuck(self, moment: Moment, origin: str, trouble: str) -> None:
        """Say why a member has no processes of its own yet."""
        if origin in self.records:
            self.records[origin].trouble = trouble

    def _tidy(self, moment: Moment, expired: list[str], ended: list[str]) -> int:
        """End these members, unless they were called meanwhile, and return how many that were.

        Args:
            ended: members that had moved, and have ended there.
        """
        before = len(self.records)
        for record in filter(None, map(self.records.get, expired)):
            if not record.leaves and record.ttl * 1e9 <= moment.service_ns(record.used):
                self.remove(record.origin)
        for origin in ended:
            if self.moved.pop(origin, None) is not None:
                del self._tickets[origin]
        return before - len(self.records)

    def _close(self, moment: Moment) -> bool:
        """Take no more members if there are none, so that the processes can end. Return whether that is so."""
        self._closed = not (self.records or self.moved)
        return self._closed

    def facts(self, record: MemberRecord) -> MemberFacts:
        """What callers know of a member."""
        pooled = self.classes[record.key]
        known = record.name, record.origin, record.kind, record.namespace, record.state_bytes, record.ttl
        return MemberFacts(*known, record.size, pooled.version, pooled.methods)

    def _find(self, name: str, short: str) -> bytes | bool:
        """The `MemberFacts` of a name, or of its ``short`` form if all namespaces have it; else whether it moved."""
        record = self.named(name) or self.named(short)
        if record is not None and (record.name == name or record.namespace is None):
            return ENCODE(self.facts(record))
        return any(departure.name in (name, short) for departure in self.moved.values())

    def _list(self, most: int) -> bytes:
        """The `MemberFacts` of so many members."""
        return ENCODE([*map(self.facts, islice(self.records.values(), most))])

    def _export(self, origin: str) -> bytes | None:
        """A member's record and its class."""
        if (record := self.records.get(origin)) is None:
            return None
        if (member := self.awake.get(origin)) is not None:
            self.pack(member)
        return ENCODE((record, self.classes[record.key]))

    def chores(self, moment: Moment) -> bytes:
        """Return the result of the read `CHORES` at the leader's present moment."""
        return self._answer({CHORES: self._chores}, CHORES, NO_ARGUMENTS, moment)

    def _chores(self, moment: Moment) -> bytes:
        self.notes.look()
        time, expired = moment.time_ns, []
        if time >= self._expires:
            self._expires = self._next_end(moment)
            due = (record for record in self.records.values() if 0 < record.ttl * 1e9 <= time - record.used)
            expired = [*islice((record.origin for record in due if self.is_over(record, moment)), AT_ONCE)]
        self.read_lately &= self.records.keys()
        asked = [origin for origin in (*self.notes.suspects, *self.read_lately) if origin in self.records]
        leaving = [origin for origin in self._tickets if origin in self.records]
        moved = {origin: departure.name for origin, departure in self.moved.items()}
        asked, seconds = sorted({*asked} - {*leaving}), (self._expires - time) / 1e9
        return ENCODE(Chores(len(self.records), expired, asked, leaving, moved, seconds))

    def _next_end(self, moment: Moment) -> float:
        """Return the log time at which the next ttl is over, unless there is another outage."""
        first = math.inf
        for record in self.records.values():
            if record.ttl and not record.deferred and (end := record.used + record.ttl * 1e9) < first:
                first = min(first, end + downtime_ns(moment.outages, record.used))
        return first

    def digest(self) -> int:
        """Of the member that was changed last: to go through all would have callers wait. Raises UsageError."""
        try:
            member = self.wake(self.last) if self.last not in self.notes.suspects else None
            return len(self.records) ^ (0 if member is None else member.digest())
        except OtherCode as error:
            raise UsageError(str(error)) from None

    def snapshot(self) -> bytes:
        """The whole state."""
        for member in self.awake.values():
            if member.weight:
                self.pack(member)
        return ENCODE(([*self.records.values()], self.classes, self.moved, self._tickets, self.last, self._closed))

    def pieces(self) -> Sequence[bytes]:
        """The same as one piece."""
        return (self.snapshot(),)

    def restore(self, data: bytes) -> None:
        """Go on from a snapshot. This runs no code of any member."""
        records, classes, self.moved, self._tickets, last, self._closed = _decode(data)
        self.begin_with(records, classes, last)
        self._expires = 0.0


read_list: Callable[[bytes], list[MemberFacts]] = msgspec.msgpack.Decoder(list[MemberFacts]).decode
EMPTY = ENCODE(([], {}, {}, {}, "", False))
"""The snapshot of a new pool."""
_decode = msgspec.msgpack.Decoder(
    tuple[list[MemberRecord], dict[str, PooledClass], dict[str, Departure], dict[str, dict[int, int]], str, bool]
).decode
