"""The dry runs with which a pool's leader checks a command before it proposes it (rule N1 in `pool_machine`).

The leader keeps a *shadow copy* of each member (pooled actor) that runs user code, and calls that copy first. A shadow
copy is not part of the replicated state, so a failure there is harmless: instead of the command, the leader proposes a
*refusal*, which returns an error to the caller, or a *move*, which turns the member into a stand-alone actor. If the
dry run kills or hangs the process, the marker it left (`Notes`) makes the member a *suspect* for the next leader.
Replicas execute only what is in the log, and never consult a shadow copy.

``origin`` is a member's actor id.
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
"""The size above which a member is moved out of its pool, because pickling it would stall the other members."""
OUTGROWN = f"it has grown to more than {LARGE >> 20} MB"
SLOW = 100_000_000
"""A call that takes longer than this is slow."""
PATIENCE = 3
"""A member is moved out of its pool after this many consecutive slow calls."""
LARGE_GROWTH_BYTES = 1 << 14
"""Growth beyond a call's arguments counts as large above this size, and so does an integer argument above it."""
MEASURES = 50
"""A leader spends about 1 / `MEASURES` of its time pickling shadow copies, to check their size and that they pickle."""
SHORT = 100_000
"""A call that is faster than this cannot have allocated much, so its duration is no reason to measure the state."""
POOL_LACKS = "lacking_in_pool"
"""The attribute that marks an error as caused by a module that the pool's processes lack, but other processes may have.
"""

Instead = tuple[str, bytes]
"""The pool command (method and packed arguments) that a leader proposes instead of a call."""


class Twin(Member):
    """The leader's private copy of a member, on which it dry-runs commands.

    Attributes:
        slot: the log slot for which the copy was last called.
        cost: the nanoseconds that measuring the copy last took. After a call that takes as long, it is measured again.
            0 if the state grew much more than the arguments explain, so that it is measured after every call.
        slow: the number of consecutive slow calls.
    """

    slot, slow, cost = 0, 0, SHORT

    def _converted(self, version: bytes, trial: bool = True) -> Any:
        return super()._converted(version, trial)

    def is_slow(self, method: str, took: int) -> str:
        """Count a call that took ``took`` nanoseconds. Return the reason to move the member out, or an empty string."""
        self.slow = self.slow + 1 if took > SLOW and method != UPGRADE else 0
        return f"{_called(method)} takes {took / 1e9:.2f} s" if self.slow >= PATIENCE else ""

    def may_have_grown(self, took: int, arguments: bytes) -> bool:
        """Return whether a call that took ``took`` nanoseconds may have made the state much larger."""
        return (
            took >= self.cost
            or self.weight > KEPT_BYTES + self.record.size
            or largest_number(arguments) > LARGE_GROWTH_BYTES
        )


class Twins(Members):
    """The shadow copies of one leader, and the dry runs on them."""

    def __init__(self, pool: Pool) -> None:
        super().__init__(pool.load, pool.signalled, pool.notes)
        self._pool, self.awake = pool, pool.twins
        self.awake.clear()
        self._calls: Counter[tuple[str, str]] = Counter()  # dry runs so far, by class key and method
        self._changed: dict[str, Twin] = {}  # the copies that the current command has changed, by actor id
        # `_slot` is the slot being proposed. Before the clock time `_measures`, a copy is measured only if it may have
        # grown.
        self._slot = self._measures = 0
        self._noted: tuple[str, str, float, bytes] | None = None
        self._unsure = 0  # the last slot in which a call ran on shadow copies but was then not proposed
        self._suspect = ""  # the name of a suspect member that the current command has called; empty if none
        self._others = 0  # the nanoseconds that the current method has spent in calls to other members

    def _note(self, origin: str, method: str, arguments: bytes) -> None:
        self._noted = origin, method, IMPORT if method == UPGRADE else QUICK, arguments
        self.notes.note(*self._noted)

    def wake(self, origin: str) -> Twin | None:
        pool, shadow = self._pool, self.awake.get(origin)
        if (record := pool.records.get(origin)) is None or record.leaves:
            return None
        if origin in self.notes.suspects:
            self._suspect = record.name
            return None
        # All earlier slots have been applied by now. So if a copy from an earlier slot has executed a different number
        # of commands than its member, it is stale and must be replaced.
        if not isinstance(shadow, Twin) or (shadow.slot != self._slot and shadow.record.changes != record.changes):
            pool.notes.note(origin, "the import of its class", IMPORT)
            member = pool.wake(origin)
            assert member is not None
            pool.pack(member)
            shadow = self.awake[origin] = self._copy(record, member.pooled)
            if self._noted is not None:  # another member's method is calling this one, so restore that method's marker
                pool.notes.note(*self._noted)
        shadow.slot = self._slot
        return shadow

    def _copy(self, record: MemberRecord, pooled: PooledClass) -> Twin:
        self._pool.notes.note(record.origin, "the loading of its state", QUICK)
        return Twin(self, msgspec.structs.replace(record), pooled, Mail(record.mail))

    def changed(self, member: Member, time: int) -> None:
        super().changed(member, time)
        assert isinstance(member, Twin)
        self._changed[member.record.origin] = member
        # Copies were discarded earlier in this slot, and their replacements lack the slot's earlier calls. This copy
        # may have called one of them, so give it a count that marks it as stale in the next slot.
        if self._unsure == self._slot:
            member.record.changes = -POSITIONS

    def _run(self, member: Member, method: str, arguments: bytes, moment: Moment) -> bytes:
        assert isinstance(member, Twin)
        others, self._others, started = self._others, 0, self._pool.clock()
        try:
            return super()._run(member, method, arguments, moment)
        finally:
            took = self._pool.clock() - started
            if reason := member.is_slow(method, took - self._others):
                self.notes.accuse(member.record.origin, reason)
            self._others = others + took

    def rehearse(self, method: str, arguments: bytes, moment: Moment, full: StateTooLarge | None) -> Instead | None:
        """Dry-run a call. Return the command to propose instead, or None if the call itself can be proposed.

        Args:
            full: the error for calls that grow the state, if the pool is at its size limit; otherwise None.
        """
        called, addressed, origin = method.rpartition("@")
        self._slot, self._changed, self._noted = moment.seed // POSITIONS, {}, None
        self._suspect, self._others = "", 0
        try:
            if addressed:
                replacement = self._call(origin, called, arguments, moment, full)
            elif method == TOGETHER:
                replacement = self._together(load(arguments)[0][0], moment, full)
            else:
                replacement = self._make(full, *load(arguments)[0]) if method == MAKE else None
        # Making the member a stand-alone actor would not help, so do not mark the error for that.
        except ReplayDiffers as error:
            replacement = _refusal(EnvironmentProblem(str(error)))
        except OtherCode as error:
            replacement = _lacking(ImportError(f"the call was not executed, because {error}"))
        except UsageError as error:
            replacement = _refusal(error)
        finally:
            self._pool.notes.clear()
        # Refuse the call, because replicas would run the suspect's code. The pool controller will move the suspect out.
        if self._suspect:
            replacement = _refusal(apart(self._suspect))
        if replacement is not None:
            self._unsure = self._slot
            for changed in self._changed:
                self.awake.pop(changed, None)
        return replacement

    def _make(self, full: StateTooLarge | None, data: bytes, given: bytes) -> Instead | None:
        """Check that a new member fits into the pool and can be loaded in this process. Raise an exception if not."""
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
                raise OtherCode(f"the actor's class cannot be loaded in the pool: {error}") from error
            self._copy(record, pooled)
        return None

    def _call(
        self, origin: str, method: str, arguments: bytes, moment: Moment, full: StateTooLarge | None
    ) -> Instead | None:
        if (shadow := self.wake(origin)) is None:
            return None
        record, clock = shadow.record, self._pool.clock
        self._note(origin, method, arguments)
        cls = shadow.use_modules()
        if refusal := shadow.try_arguments(method, arguments):
            return _lacking(load(load(load(refusal)[0][0]).error))
        record.watched = True
        calls = self._calls[record.key, method] = self._calls[record.key, method] + 1
        # Copying the class attributes is slow, so check them only on a method's 1st, 2nd, 4th, 8th... call.
        class_attributes = of_class(cls) if calls & (calls - 1) == 0 else None
        size_before = record.size
        if (
            near_limit := bool(full or record.since)
            or 2 * (size_before + shadow.weight + len(arguments)) > record.state_bytes
        ):
            with suppress(UsageError):
                shadow.pack()
            size_before = record.size
        started = clock()
        result = shadow.call(method, arguments, moment)
        took = clock() - started
        self.changed(shadow, moment.time_ns)
        shadow.weight += CALL_BYTES + len(arguments)
        if reason := shadow.is_slow(method, took - self._others):
            return MOVE, pack((origin, reason))
        if (method == UPGRADE and error_in(result)) or raised_in(result, MemoryError):
            # Log the error as a refusal, because the same call might succeed on another replica.
            return REFUSE, pack((result,))
        if (
            near_limit
            or class_attributes is not None
            or started > self._measures
            or shadow.may_have_grown(took, arguments)
        ):
            try:
                expect_same(class_attributes or [])
                self._measure(shadow)
            except UsageError as error:
                self._calls[record.key, method] = 0
                raise UsageError(f"{cls.__name__}.{_called(method)} was not executed, because {error}") from None
            if method != MAIL:  # outbox bookkeeping is exempt, because a full member needs it to drain its outbox
                self._expect_room(shadow, size_before, full)
        for other in self._changed.values():
            if other is not shadow:
                self._expect_room(other, self._pool.records[other.record.origin].size, full)
        return None

    def _measure(self, shadow: Twin) -> None:
        """Pickle and reload a shadow copy, as a snapshot and a restore would. Record its size and the time taken."""
        started, size_before = self._pool.clock(), shadow.record.size + shadow.weight
        shadow.pack()
        shadow.cost = (
            0 if shadow.record.size > size_before + LARGE_GROWTH_BYTES else max(SHORT, self._pool.clock() - started)
        )
        self._measures = started + MEASURES * (self._pool.clock() - started)

    def _expect_room(self, shadow: Twin, before: int, full: StateTooLarge | None) -> None:
        record = shadow.record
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
        except BaseException:  # propose it anyway: the replicas roll the transaction back and return their own error
            return None
        for shadow in self._changed.values():
            self._expect_room(shadow, self._pool.records[shadow.record.origin].size, full)
        return None

    def _one_by_one(self, calls: Iterable[tuple[str, str, str, bytes]]) -> Iterator[tuple[str, str, str, bytes]]:
        for call in calls:
            self.wake(call[1])
            self._note(*call[1:])
            yield call

    def outgrown(self) -> str:
        """Return the id of a member that the last dry run made too large for a pool, or an empty string."""
        return next((origin for origin, shadow in self._changed.items() if shadow.record.size > LARGE), "")


def _called(method: str) -> str:
    return method.removeprefix(MAIL)


def _refusal(error: BaseException) -> Instead:
    return REFUSE, pack((raised(error),))


def _lacking(error: Exception) -> Instead:
    setattr(error, POOL_LACKS, True)
    return _refusal(error)
