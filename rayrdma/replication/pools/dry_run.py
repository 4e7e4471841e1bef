"""What the leader of a pool finds out before it proposes a command (N1).

It has a twin of each member that runs code of the user's, and calls that first. A twin is never part of the state, so
whatever goes wrong there is over with it: the leader proposes a refusal or a move in the command's place. If the
process ends there, its `Notes` tell the next leader. Replicas carry out what the log says, and ask no twin.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any

import msgspec

from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.replication.consensus.interface import REFUSE, UPGRADE, Moment, OtherCode, StateTooLarge
from rayrdma.replication.consensus.sessions import POSITIONS
from rayrdma.replication.pools.member_record import MemberRecord, PooledClass, read_class, read_record
from rayrdma.replication.pools.member_table import IMPORT, QUICK
from rayrdma.replication.pools.members import CALL_BYTES, KEPT_BYTES, Member, Members, apart
from rayrdma.replication.pools.pool_machine import MAKE, MOVE, TOGETHER, Pool
from rayrdma.replication.serde.calls import error_in, largest_number, pack, raised, raised_in
from rayrdma.replication.serde.class_state import expect_same, of_class
from rayrdma.replication.serde.values import load
from rayrdma.replication.state_machine.outbox import Mail
from rayrdma.replication.state_machine.outbox_records import MAIL
from rayrdma.replication.state_machine.outcomes import ReplayDiffers

LARGE = 4 << 20
"""Bytes of a member from which on it is moved: to pickle it would have its neighbours wait."""
OUTGROWN = f"it has grown to more than {LARGE >> 20} MB"
SLOW, PATIENCE = 100_000_000, 3
"""A member is moved whose calls take more than so many nanoseconds, so many times in a row."""
MEASURES = 50
"""A leader spends one part in so many of its time on pickling twins, to see their size and that they can be."""
SHORT = 100_000
"""Nanoseconds in which a call makes nothing large."""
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

    def _converted(self, version: bytes, trial: bool = True) -> Any:
        return super()._converted(version, trial)

    def is_slow(self, method: str, took: int) -> str:
        """Why it has to move, after a call of so many nanoseconds; empty: it need not."""
        self.slow = self.slow + 1 if took > SLOW and method != UPGRADE else 0
        return f"{_called(method)} takes {took / 1e9:.2f} s" if self.slow >= PATIENCE else ""

    def may_have_grown(self, took: int, arguments: bytes) -> bool:
        """Whether a call of so many nanoseconds may have made it much larger."""
        return (
            took >= self.cost or self.weight > KEPT_BYTES + self.record.size or largest_number(arguments) > KEPT_BYTES
        )


class Twins(Members):
    """Those of one leader."""

    def __init__(self, pool: Pool) -> None:
        super().__init__(pool.load, pool.signalled, pool.notes)
        self._pool, self.awake = pool, pool.twins
        self.awake.clear()
        self._calls: Counter[tuple[str, str]] = Counter()  # of each method of each class
        self._changed: dict[str, Twin] = {}  # by the present command
        self._slot = self._measures = 0  # no twin is measured before this time, unless it may have grown
        self._noted: tuple[str, str, float, bytes] | None = None
        self._unsure = 0  # the last slot in which a call was not proposed that twins have had
        self._suspect = ""  # the name of one that the present command has called
        self._others = 0  # nanoseconds that the present method has spent in its neighbours

    def _note(self, origin: str, method: str, arguments: bytes) -> None:
        self._noted = origin, method, IMPORT if method == UPGRADE else QUICK, arguments
        self.notes.note(*self._noted)

    def wake(self, origin: str) -> Twin | None:
        pool, twin = self._pool, self.awake.get(origin)
        if (record := pool.records.get(origin)) is None or record.leaves:
            return None
        if origin in self.notes.suspects:
            self._suspect = record.name
            return None
        # Earlier slots are applied by now. If a twin has had other commands than its member, it is another one.
        if not isinstance(twin, Twin) or (twin.slot != self._slot and twin.record.changes != record.changes):
            pool.notes.note(origin, "the import of its class", IMPORT)
            member = pool.wake(origin)
            assert member is not None
            pool.pack(member)
            twin = self.awake[origin] = self._copy(record, member.pooled)
            if self._noted is not None:  # a method has called this neighbour, and goes on
                pool.notes.note(*self._noted)
        twin.slot = self._slot
        return twin

    def _copy(self, record: MemberRecord, pooled: PooledClass) -> Twin:
        self._pool.notes.note(record.origin, "the loading of its state", QUICK)
        return Twin(self, msgspec.structs.replace(record), pooled, Mail(record.mail))

    def changed(self, member: Member, time: int) -> None:
        super().changed(member, time)
        assert isinstance(member, Twin)
        self._changed[member.record.origin] = member
        if self._unsure == self._slot:  # it may have met a twin that lacks earlier calls of this slot
            member.record.changes = -POSITIONS

    def _run(self, member: Member, method: str, arguments: bytes, moment: Moment) -> bytes:
        assert isinstance(member, Twin)
        others, self._others, began = self._others, 0, self._pool.clock()
        try:
            return super()._run(member, method, arguments, moment)
        finally:
            took = self._pool.clock() - began
            if why := member.is_slow(method, took - self._others):
                self.notes.accuse(member.record.origin, why)
            self._others = others + took

    def rehearse(self, method: str, arguments: bytes, moment: Moment, full: StateTooLarge | None) -> Instead | None:
        """What to propose in place of a call; None: the call itself.

        Args:
            full: why nothing may grow, if that is so.
        """
        called, addressed, origin = method.rpartition("@")
        self._slot, self._changed, self._noted = moment.seed // POSITIONS, {}, None
        self._suspect, self._others = "", 0
        try:
            if addressed:
                instead = self._call(origin, called, arguments, moment, full)
            elif method == TOGETHER:
                instead = self._together(load(arguments)[0][0], moment, full)
            else:
                instead = self._make(full, *load(arguments)[0]) if method == MAKE else None
        except ReplayDiffers as error:  # moving the actor to processes of its own would not help
            instead = _refusal(EnvironmentProblem(str(error)))
        except OtherCode as error:
            instead = _lacking(ImportError(f"the call was not carried out, for {error}"))
        except UsageError as error:
            instead = _refusal(error)
        finally:
            self._pool.notes.clear()
        if self._suspect:  # replicas would run its code; the keeper has it moved
            instead = _refusal(apart(self._suspect))
        if instead is not None:
            self._unsure = self._slot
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
        if why := twin.is_slow(method, took - self._others):
            return MOVE, pack((origin, why))
        if (method == UPGRADE and error_in(answer)) or raised_in(answer, MemoryError):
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
                self._expect_room(other, self._pool.records[other.record.origin].size, full)
        return None

    def _measure(self, twin: Twin) -> None:
        """Pickle a twin and load it again, as a snapshot and a replica that begins with that would."""
        began, before = self._pool.clock(), twin.record.size + twin.weight
        twin.pack()
        twin.cost = 0 if twin.record.size > before + KEPT_BYTES else max(SHORT, self._pool.clock() - began)
        self._measures = began + MEASURES * (self._pool.clock() - began)

    def _expect_room(self, twin: Twin, before: int, full: StateTooLarge | None) -> None:
        record = twin.record
        if record.size > max(before, record.state_bytes):
            raise StateTooLarge(record.size, record.state_bytes)
        if full is not None and record.size > before:
            raise full

    def _together(
        self, calls: list[tuple[str, str, str, bytes]], moment: Moment, full: StateTooLarge | None
    ) -> Instead | None:
        try:
            self.together(self._one_by_one(calls), moment)
        except OtherCode:
            raise
        except BaseException:  # replicas take the step back, too, and answer by their own state
            return None
        for twin in self._changed.values():
            self._expect_room(twin, self._pool.records[twin.record.origin].size, full)
        return None

    def _one_by_one(self, calls: Iterable[tuple[str, str, str, bytes]]) -> Iterator[tuple[str, str, str, bytes]]:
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
