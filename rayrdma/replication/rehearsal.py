"""What the leader of a pool finds out before it proposes a command (N1).

It has a twin of each member that runs code of the user's, and calls that first. A twin is never part of the state, so
whatever goes wrong there is over with it: the leader proposes a refusal or a move in the command's place. If the
process ends there, its `Notes` tell the next leader. Replicas carry out what the log says, and ask no twin.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Any

import msgspec

from rayrdma.model.errors import UsageError

from .class_state import expect_same, of_class
from .copies import load
from .entries import Command, CommandPart, MemorySet, Request
from .machine import REFUSE, UPGRADE, Moment, OtherCode, StateMachine, StateTooLarge
from .mail import MAIL, Mail
from .members import CALL_BYTES, KEPT_BYTES, Member, MemberRecord, Members, PooledClass, read_class, read_record
from .packing import error_in, largest_number, may_import, pack, raised
from .pool import EXPIRE, MAKE, MOVE, OWN_READS, TOGETHER, WHERE, Pool
from .roster import IMPORT, QUICK
from .sessions import POSITIONS, Sessions

LARGE = 4 << 20
"""Bytes of a member from which on it is moved: to pickle it would have its neighbours wait."""
OUTGROWN = f"it has grown to more than {LARGE >> 20} MB"
ROOM = 256 << 20
"""Bytes that a pool must have room for if a large member is to get processes of its own."""
SLOW, PATIENCE = 100_000_000, 3
"""A member is moved whose calls take more than so many nanoseconds, so many times in a row."""
MEASURES = 50
"""A leader spends one part in so many of its time on pickling twins, to see their size and that they can be."""
SHORT = 100_000
"""Nanoseconds in which a call makes nothing large."""
COMPARED = 1 << 16
"""Bytes of a member up to which replicas compare it."""
TWINS = 1 << 14
"""The most twins that are kept."""
POOL_LACKS = "lacking_in_pool"
"""An attribute of the error that says that the pool's processes lack a module. Others may have it."""

Instead = tuple[str, bytes]
"""A method of the pool and its arguments, which are proposed in place of a call."""


class Twin(Member):
    """A copy of a member.

    Attributes:
        slot: that it was last called for.
        cost: the nanoseconds that it took to measure it; 0: it grows by more than its arguments.
        slow: how many calls in a row were.
    """

    slot, slow, cost = 0, 0, SHORT

    def may_have_grown(self, took: int, arguments: bytes) -> bool:
        """Whether a call of so many nanoseconds may have made it much larger."""
        return (
            took >= self.cost or self.weight > KEPT_BYTES + self.record.size or largest_number(arguments) > KEPT_BYTES
        )


class Twins(Members):
    """Those of one leader."""

    def __init__(self, pool: Pool) -> None:
        super().__init__(pool.load, pool.signalled)
        self._pool = pool
        self._calls: Counter[tuple[str, str]] = Counter()  # of each method of each class
        self._changed: dict[str, Twin] = {}  # by the present command
        self._slot = self._measures = 0  # no twin is measured before this time, unless it may have grown
        self._runs: tuple[str, str, float, bytes] | None = None

    def _note(self, origin: str, method: str, arguments: bytes) -> None:
        self._runs = origin, method, IMPORT if method == UPGRADE else QUICK, arguments
        self._pool.notes.note(*self._runs)

    def wake(self, origin: str) -> Twin | None:
        pool, twin = self._pool, self.awake.get(origin)
        if (record := pool.records.get(origin)) is None or record.leaves:
            return None
        # Earlier slots are applied by now. If a twin has had other commands than its member, it is another one.
        if not isinstance(twin, Twin) or (twin.slot != self._slot and twin.record.changes != record.changes):
            pool.notes.note(origin, "the import of its class", IMPORT)
            member = pool.wake(origin)
            assert member is not None
            pool.pack(member)
            twin = self.awake[origin] = self._copy(record, member.pooled)
            if self._runs is not None:  # a method has called this neighbour, and goes on
                pool.notes.note(*self._runs)
        twin.slot = self._slot
        return twin

    def _copy(self, record: MemberRecord, pooled: PooledClass) -> Twin:
        self._pool.notes.note(record.origin, "the loading of its state", QUICK)
        return Twin(self, msgspec.structs.replace(record), pooled, Mail(record.mail))

    def changed(self, member: Member, time: int) -> None:
        super().changed(member, time)
        assert isinstance(member, Twin)
        self._changed[member.record.origin] = member

    def rehearse(self, method: str, arguments: bytes, moment: Moment, full: StateTooLarge | None) -> Instead | None:
        """What to propose in place of a call; None: the call itself.

        Args:
            full: why nothing may grow, if that is so.
        """
        called, addressed, origin = method.rpartition("@")
        self._slot, self._changed, self._runs = moment.seed // POSITIONS, {}, None
        if len(self.awake) > TWINS:
            del self.awake[next(iter(self.awake))]
        try:
            if addressed:
                instead = self._call(origin, called, arguments, moment, full)
            elif method == TOGETHER:
                instead = self._together(load(arguments)[0][0], moment, full)
            else:
                instead = self._make(full, *load(arguments)[0]) if method == MAKE else None
        except OtherCode as error:
            instead = _lacking(ImportError(f"the call was not carried out, for {error}"))
        except UsageError as error:
            instead = _refusal(error)
        finally:
            self._pool.notes.clear()
        if instead is not None:
            for changed in self._changed:
                self.awake.pop(changed, None)
        return instead

    def _make(self, full: StateTooLarge | None, data: bytes, given: bytes) -> Instead | None:
        """See that a new member can be loaded here."""
        record, notes = read_record(data), self._pool.notes
        pooled = read_class(given) if given else self._pool.classes.get(record.key)
        if full is not None and self._pool.named(record.name) is None:
            raise full
        if record.origin in notes.suspects:
            raise OtherCode(notes.suspects[record.origin])
        if pooled is not None and record.watched:
            notes.note(record.origin, "the import of its class", IMPORT)
            try:
                self.load(pooled.code, False)
            except Exception as error:
                raise OtherCode(f"its class can not be loaded in the pool: {error}") from error
            self._copy(record, pooled)
        return None

    def _call(
        self, origin: str, method: str, arguments: bytes, moment: Moment, full: StateTooLarge | None
    ) -> Instead | None:
        if (twin := self.wake(origin)) is None:
            return None
        record, clock = twin.record, self._pool.clock
        self._note(origin, method, arguments)
        kind = twin.use_modules()
        if refusal := twin.try_arguments(method, arguments):
            return _lacking(load(load(load(refusal)[0][0]).error))
        record.watched = True
        calls = self._calls[record.key, method] = self._calls[record.key, method] + 1
        shared = of_class(kind) if calls & (calls - 1) == 0 else None  # each time that a method has twice as many
        before = record.size
        if close := bool(full or record.since) or 2 * (before + twin.weight + len(arguments)) > record.state_bytes:
            with suppress(UsageError):
                twin.pack()
            before = record.size
        began = clock()
        answer = twin.call(method, arguments, moment)
        took = clock() - began
        self.changed(twin, moment.time_ns)
        twin.weight += CALL_BYTES + len(arguments)
        twin.slow = twin.slow + 1 if took > SLOW and method != UPGRADE else 0
        if twin.slow >= PATIENCE:
            return MOVE, pack((origin, f"{_called(method)} takes {took / 1e9:.2f} s"))
        if (error := error_in(answer)) and (method == UPGRADE or error.startswith("MemoryError")):
            return REFUSE, pack((answer,))  # it may not fail on all replicas
        if close or shared is not None or began > self._measures or twin.may_have_grown(took, arguments):
            try:
                expect_same(shared or [])
                self._measure(twin)
            except UsageError as error:
                self._calls[record.key, method] = 0
                raise UsageError(f"{kind.__name__}.{_called(method)} was not carried out, for {error}") from None
            if method != MAIL:  # an object that is full gets rid of its messages so
                self._expect_room(twin, before, full)
        for other in self._changed.values():
            if other is not twin:
                self._expect_neighbour(other, full)
        return None

    def _measure(self, twin: Twin) -> None:
        """Pickle a twin and load it again, as a snapshot and a replica that begins with that would."""
        began, before = self._pool.clock(), twin.record.size + twin.weight
        twin.pack()
        if twin.record.size < LARGE:
            twin.go_back()
        twin.cost = 0 if twin.record.size > before + KEPT_BYTES else max(SHORT, self._pool.clock() - began)
        self._measures = began + MEASURES * (self._pool.clock() - began)

    def _expect_room(self, twin: Twin, before: int, full: StateTooLarge | None) -> None:
        record = twin.record
        if record.size > max(before, record.state_bytes):
            raise StateTooLarge(record.size, record.state_bytes)
        if full is not None and record.size > before:
            raise full

    def _expect_neighbour(self, twin: Twin, full: StateTooLarge | None) -> None:
        """The same for a member that a step has reached."""
        origin = twin.record.origin
        self._pool.notes.note(origin, "the loading of its state", QUICK)
        twin.go_back()
        self._expect_room(twin, self._pool.records[origin].size, full)

    def _together(
        self, calls: list[tuple[str, str, str, bytes]], moment: Moment, full: StateTooLarge | None
    ) -> Instead | None:
        try:
            self.together(self._noted(calls), moment)
        except OtherCode:
            raise
        except BaseException as error:
            return _refusal(error)
        for twin in self._changed.values():
            self._expect_neighbour(twin, full)
        return None

    def _noted(self, calls: Iterable[tuple[str, str, str, bytes]]) -> Iterator[tuple[str, str, str, bytes]]:
        for call in calls:
            self.wake(call[1])
            self._note(*call[1:])
            yield call

    def outgrown(self) -> str:
        """The origin of a twin that the last command has made too large for a pool."""
        return next((origin for origin, twin in self._changed.items() if twin.record.size > LARGE), "")


def _called(method: str) -> str:
    return method.removeprefix(MAIL)


def _refusal(error: BaseException) -> Instead:
    return REFUSE, pack((raised(error),))


def _lacking(error: Exception) -> Instead:
    setattr(error, POOL_LACKS, True)
    return _refusal(error)


class PoolSessions(Sessions):
    """The sessions of a pool. Its leader rehearses calls where that of a single object tries them on a copy."""

    def __init__(self, pool: Pool, most: int, memories: MemorySet, room: int, tidy: int) -> None:
        super().__init__(pool, most, memories, room, tidy)  # type: ignore[arg-type]
        self._pool, self._twins = pool, Twins(pool)

    def begin_term(self) -> None:
        self._pool.notes.look()  # N1: the last leader may have ended in a rehearsal
        self._twins = Twins(self._pool)

    def _command(self, request: Command, slot: int, moment: Moment) -> Any:
        pool = self._pool
        pool.caller = request.session
        answer = Sessions._command(self, request, slot, moment)
        self.size = pool.size
        return answer

    def read(self, method: str, arguments: bytes) -> bytes:
        called, _, origin = method.rpartition("@")
        record = self._pool.records.get(origin)
        if record is None or not record.watched:
            return self._pool.read(method, arguments, False)
        calls = self._reads[record.key + called] = self._reads.get(record.key + called, 0) + 1
        tried = calls & (calls - 1) == 0 and record.size < COMPARED
        answer = self._pool.read(method, arguments, tried)
        if tried and b"leave out its @rayrdma.read" in answer:
            self._reads[record.key + called] = 0
        return answer

    def reads_anywhere(self, method: str) -> bool:
        # A read that never ends must not hold up more than one replica.
        record = self._pool.records.get(method.rpartition("@")[2])
        return method not in OWN_READS and (record is None or not record.watched)

    def touched(self) -> Callable[[str], bool]:
        touched, self._pool.touched = self._pool.touched, set()

        def may_differ(method: str) -> bool:
            origin = method.rpartition("@")[2]
            if touched is None or origin in touched:
                return True
            record = self._pool.records.get(origin)
            return record is not None and record.social  # it may read its neighbours

        return may_differ

    def growth(self, method: str, arguments: bytes) -> int:
        return len(arguments)

    @property
    def comparable(self) -> bool:
        last = self._pool.records.get(self._pool.last)
        return last is not None and last.size < COMPARED

    def proposal(self, slot: int, time: int, requests: Sequence[Request], most: int, more: int) -> tuple[Request, ...]:
        pool = self._pool
        if len(requests) == 1 and type(request := requests[0]) is Command:
            record = pool.records.get(request.method.rpartition("@")[2])
            if record is not None and self._is_plain(record, request.arguments, most):
                return (request,)  # as nearly all
        proposed, numbers = [], dict[int, int]()
        for place, each in enumerate(requests, slot * POSITIONS):
            instead = None
            if isinstance(each, Command | CommandPart):
                follows = type(each) is Command and numbers.get(each.session) == each.number - 1
                if call := (each.method, each.arguments) if follows else self.call_of(each):  # type: ignore[union-attr]
                    numbers[each.session] = each.number
                    instead = self._instead(*call, Moment(time, place), most)
                if instead is not None:
                    each = Command(each.session, each.number, each.done_below, *instead)
            proposed.append(each)
        return tuple(proposed)

    def _is_plain(self, record: MemberRecord, arguments: bytes, most: int) -> bool:
        """Whether a call runs no code of the user's, and nothing else can speak against it."""
        if record.watched or record.ttl or may_import(arguments) or self._pool.notes.suspects.get(record.origin):
            return False
        return len(record.state) + len(arguments) <= LARGE and 2 * (self._pool.size + len(arguments)) <= most

    def _instead(self, method: str, arguments: bytes, moment: Moment, most: int) -> Instead | None:
        """What to propose in place of a call that will be carried out; None: the call itself."""
        pool = self._pool
        _, addressed, origin = method.rpartition("@")
        if addressed or method == WHERE:
            origins = [origin if addressed else load(arguments)[0][0]]
        else:
            origins = [call[1] for call in load(arguments)[0][0]] if method == TOGETHER else []
        records = [record for record in map(pool.records.get, origins) if record is not None and not record.leaves]
        for record in records:
            if pool.is_over(record, moment.time_ns):
                return EXPIRE, pack((record.origin,))
            if why := pool.notes.suspects.get(record.origin):
                return MOVE, pack((record.origin, why))
            if addressed and most > ROOM and record.size + len(arguments) > LARGE:
                return _outgrown(record.origin)
        full = StateTooLarge(pool.size + len(arguments), most) if pool.size + len(arguments) > most else None
        if addressed and not (records and (full or records[0].watched or may_import(arguments))):
            return None
        if (instead := self._twins.rehearse(method, arguments, moment, full)) is None and most > ROOM:
            if (large := self._twins.outgrown()) == origin:
                return _outgrown(origin)
            if large:
                pool.notes.accuse(large, OUTGROWN)
        return instead


def sessions_of(machine: StateMachine | Pool, most: int, memories: MemorySet, room: int, tidy: int) -> Sessions:
    """`Sessions` for a state machine of either kind."""
    if isinstance(machine, Pool):
        return PoolSessions(machine, most, memories, room, tidy)
    return Sessions(machine, most, memories, room, tidy)


def _outgrown(origin: str) -> Instead:
    return MOVE, pack((origin, OUTGROWN))
