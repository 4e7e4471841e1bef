"""The dry runs with which a pool's leader checks a command before it proposes it (rule N1 in `pool_machine`).

The leader keeps a *shadow copy* of each member that runs user code, and calls that copy first. A shadow copy is not
part of the replicated state, so a failure there is harmless: instead of the command, the leader proposes a *refusal*,
which returns an error to the caller, or a *move*, which turns the member into a stand-alone actor. If the dry run kills
or hangs the process, the marker it left (`ExecutionMarkers`) makes the member a *suspect* for the next leader, which
moves it out. Replicas execute only what is in the log, and never consult a shadow copy.

``origin`` is a member's actor id. To *measure* a shadow copy is to pickle it, which yields its size and shows that it
can be pickled.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any

import msgspec

from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.replication.consensus.interface import REFUSE, UPGRADE, CodeUnavailable, Moment, StateTooLarge
from rayrdma.replication.consensus.sessions import POSITIONS_PER_SLOT
from rayrdma.replication.pools.member_record import MemberRecord, PooledClass, read_class, read_record
from rayrdma.replication.pools.member_table import DRY_RUN_TIMEOUT_S, LOAD_MEMBER_TIMEOUT_S
from rayrdma.replication.pools.members import (
    CALL_OVERHEAD_BYTES,
    REPICKLE_AFTER_BYTES,
    Member,
    MemberGroup,
    not_in_pool_error,
)
from rayrdma.replication.pools.pool_machine import CREATE_MEMBER, START_MOVE, TRANSACTION, Pool
from rayrdma.replication.serde.calls import error_in, largest_number, pack, pack_exception, raised_in
from rayrdma.replication.serde.class_state import check_class_attributes_unchanged, copy_class_attributes
from rayrdma.replication.serde.global_state import read_globals, warn_if_globals_changed
from rayrdma.replication.serde.values import load
from rayrdma.replication.state_machine.outbox import Outbox
from rayrdma.replication.state_machine.outbox_records import OUTBOX_PREFIX
from rayrdma.replication.state_machine.outcomes import ReplayDiffers

MAX_MEMBER_BYTES = 4 << 20
"""The size above which a member is moved out of its pool, because pickling it would stall the other members."""
TOO_LARGE_REASON = f"it has grown to more than {MAX_MEMBER_BYTES >> 20} MB"
SLOW_CALL_NS = 100_000_000
"""The duration above which a call counts towards `MAX_CONSECUTIVE_SLOW_CALLS`."""
MAX_CONSECUTIVE_SLOW_CALLS = 3
"""A member is moved out of its pool after this many consecutive slow calls."""
LARGE_GROWTH_BYTES = 1 << 14
"""The threshold for measuring a shadow copy more often.

A copy is measured if an integer argument, which might be a size to allocate, exceeds this. If its state has grown by
this much more than the arguments explain, it is measured after the next call too.
"""
MEASURE_TIME_DIVISOR = 50
"""A leader spends about 1 / `MEASURE_TIME_DIVISOR` of its time on routine measurements of shadow copies."""
MIN_MEASURE_COST_NS = 100_000
"""A call that is faster than this cannot have allocated much, so its duration is no reason to measure the state."""
MISSING_IN_POOL_MARKER = "lacking_in_pool"
"""The attribute that marks an error as caused by a module that the pool's processes lack, but other processes may have.
"""

ReplacementCommand = tuple[str, bytes]
"""The pool command (method and packed arguments) that a leader proposes instead of a call."""


class ShadowCopy(Member):
    """The leader's private copy of a member, on which it dry-runs commands.

    Attributes:
        slot: the log slot for which the copy was last called.
        measure_cost_ns: how long the last measurement took. The copy is measured again after any call that takes as
            long. 0 forces a measurement after every call, because the state grew much more than the arguments explain.
        slow_calls: the number of consecutive slow calls.
    """

    slot, slow_calls, measure_cost_ns = 0, 0, MIN_MEASURE_COST_NS

    def _convert_state(self, version: bytes, trial: bool = True) -> Any:
        return super()._convert_state(version, trial)

    def record_duration(self, method: str, took: int) -> str:
        """Count a call that took ``took`` nanoseconds. Return the reason to move the member out, or an empty string."""
        self.slow_calls = self.slow_calls + 1 if took > SLOW_CALL_NS and method != UPGRADE else 0
        return (
            f"{_display_name(method)} takes {took / 1e9:.2f} s" if self.slow_calls >= MAX_CONSECUTIVE_SLOW_CALLS else ""
        )

    def may_have_grown(self, took: int, arguments: bytes) -> bool:
        """Return whether a call that took ``took`` nanoseconds may have made the state much larger."""
        return (
            took >= self.measure_cost_ns
            or self.unsaved_bytes > REPICKLE_AFTER_BYTES + self.record.size
            or largest_number(arguments) > LARGE_GROWTH_BYTES
        )


class ShadowCopies(MemberGroup):
    """The shadow copies of one leader, and the dry runs on them."""

    def __init__(self, pool: Pool) -> None:
        super().__init__(pool.load, pool.is_interruptible, pool.markers)
        self._pool, self.loaded = pool, pool.shadow_copies
        self.loaded.clear()
        self._call_counts: Counter[tuple[str, str]] = Counter()  # dry runs so far, by class key and method
        self._changed: dict[str, ShadowCopy] = {}  # the copies that the current command has changed, by actor id
        # `_slot` is the slot being proposed. Before the clock time `_next_measure_ns`, a copy is measured only if it
        # may have grown.
        self._slot = self._next_measure_ns = 0
        self._current_marker: tuple[str, str, float, bytes] | None = None
        self._discarded_in_slot = 0  # the last slot in which a call ran on shadow copies but was then not proposed
        self._called_suspect = ""  # the name of a suspect member that the current command has called; empty if none
        self._nested_ns = 0  # the nanoseconds that the current method has spent in calls to other members

    def _mark_call(self, origin: str, method: str, arguments: bytes) -> None:
        seconds = LOAD_MEMBER_TIMEOUT_S if method == UPGRADE else DRY_RUN_TIMEOUT_S
        self._current_marker = origin, method, seconds, arguments
        self.markers.start_call(*self._current_marker)

    def load_member(self, origin: str) -> ShadowCopy | None:
        pool, shadow = self._pool, self.loaded.get(origin)
        if (record := pool.records.get(origin)) is None or record.leaves:
            return None
        if origin in self.markers.suspects:
            self._called_suspect = record.name
            return None
        # All earlier slots have been applied by now. So if a copy from an earlier slot has executed a different number
        # of commands than its member, it is stale and must be replaced.
        if not isinstance(shadow, ShadowCopy) or (
            shadow.slot != self._slot and shadow.record.changes != record.changes
        ):
            pool.markers.start_call(origin, "the import of its class", LOAD_MEMBER_TIMEOUT_S)
            member = pool.load_member(origin)
            assert member is not None
            pool.pack(member)
            shadow = self.loaded[origin] = self._copy(record, member.pooled)
            # Loading has replaced the execution marker. If another member's method is the caller, restore its marker.
            if self._current_marker is not None:
                pool.markers.start_call(*self._current_marker)
        shadow.slot = self._slot
        return shadow

    def _copy(self, record: MemberRecord, pooled: PooledClass) -> ShadowCopy:
        self._pool.markers.start_call(record.origin, "the loading of its state", DRY_RUN_TIMEOUT_S)
        return ShadowCopy(self, msgspec.structs.replace(record), pooled, Outbox(record.mail))

    def record_command(self, member: Member, time: int) -> None:
        super().record_command(member, time)
        assert isinstance(member, ShadowCopy)
        self._changed[member.record.origin] = member
        # If copies were discarded earlier in this slot, their replacements lack the slot's earlier calls. This copy may
        # have called one of them, so set its command count to a value that makes `load_member` replace it in the next
        # slot.
        if self._discarded_in_slot == self._slot:
            member.record.changes = -POSITIONS_PER_SLOT

    def _run(self, member: Member, method: str, arguments: bytes, moment: Moment) -> bytes:
        assert isinstance(member, ShadowCopy)
        others, self._nested_ns, started = self._nested_ns, 0, self._pool.clock()
        try:
            return super()._run(member, method, arguments, moment)
        finally:
            took = self._pool.clock() - started
            if reason := member.record_duration(method, took - self._nested_ns):
                self.markers.mark_suspect(member.record.origin, reason)
            self._nested_ns = others + took

    def dry_run(
        self, method: str, arguments: bytes, moment: Moment, full: StateTooLarge | None
    ) -> ReplacementCommand | None:
        """Dry-run a call. Return the command to propose instead, or None if the call itself can be proposed.

        Args:
            full: the error for calls that grow the state, if the pool is at its size limit; otherwise None.
        """
        called, addressed, origin = method.rpartition("@")
        self._slot, self._changed, self._current_marker = moment.seed // POSITIONS_PER_SLOT, {}, None
        self._called_suspect, self._nested_ns = "", 0
        try:
            if addressed:
                replacement = self._dry_run_call(origin, called, arguments, moment, full)
            elif method == TRANSACTION:
                replacement = self._dry_run_transaction(load(arguments)[0][0], moment, full)
            else:
                replacement = self._check_create(full, *load(arguments)[0]) if method == CREATE_MEMBER else None
        # A replay would differ in a stand-alone actor too, so this error gets no `MISSING_IN_POOL_MARKER`.
        except ReplayDiffers as error:
            replacement = _refusal(EnvironmentProblem(str(error)))
        except CodeUnavailable as error:
            replacement = _missing_module_refusal(ImportError(f"the call was not executed, because {error}"))
        except UsageError as error:
            replacement = _refusal(error)
        finally:
            self._pool.markers.end_call()
        # If the call reached a suspect, refuse it, because replicas would run the suspect's code. The suspect is moved
        # out later, by the pool controller (the pool's background maintenance).
        if self._called_suspect:
            replacement = _refusal(not_in_pool_error(self._called_suspect))
        if replacement is not None:
            self._discarded_in_slot = self._slot
            for changed in self._changed:
                self.loaded.pop(changed, None)
        return replacement

    def _check_create(self, full: StateTooLarge | None, data: bytes, given: bytes) -> ReplacementCommand | None:
        """Check that a new member fits into the pool and can be loaded in this process. Raise an exception if not."""
        record, markers = read_record(data), self._pool.markers
        pooled = read_class(given) if given else self._pool.classes.get(record.key)
        if full is not None and self._pool.find_by_name(record.name) is None:
            raise full
        if record.origin in markers.suspects:
            raise CodeUnavailable(markers.suspects[record.origin])
        if pooled is not None and record.watched:
            markers.start_call(record.origin, "the import of its class", LOAD_MEMBER_TIMEOUT_S)
            try:
                self.load(pooled.code, False)
            except Exception as error:
                raise CodeUnavailable(f"the actor's class cannot be loaded in the pool: {error}") from error
            self._copy(record, pooled)
        return None

    def _dry_run_call(
        self, origin: str, method: str, arguments: bytes, moment: Moment, full: StateTooLarge | None
    ) -> ReplacementCommand | None:
        if (shadow := self.load_member(origin)) is None:
            return None
        record, clock = shadow.record, self._pool.clock
        self._mark_call(origin, method, arguments)
        cls = shadow.use_modules()
        if refusal := shadow.try_arguments(method, arguments):
            return _missing_module_refusal(load(load(load(refusal)[0][0]).error))
        record.watched = True
        calls = self._call_counts[record.key, method] = self._call_counts[record.key, method] + 1
        # Copying the class attributes is slow, so check them only on a method's 1st, 2nd, 4th, 8th... call.
        class_attributes = copy_class_attributes(cls) if calls & (calls - 1) == 0 else None
        global_values = [] if class_attributes is None else read_globals(cls)
        size_before = record.size
        if (
            near_limit := bool(full or record.since)
            or 2 * (size_before + shadow.unsaved_bytes + len(arguments)) > record.state_bytes
        ):
            with suppress(UsageError):
                shadow.update_record()
            size_before = record.size
        started = clock()
        result = shadow.call(method, arguments, moment)
        took = clock() - started
        self.record_command(shadow, moment.time_ns)
        shadow.unsaved_bytes += CALL_OVERHEAD_BYTES + len(arguments)
        warn_if_globals_changed(cls, global_values)
        if reason := shadow.record_duration(method, took - self._nested_ns):
            return START_MOVE, pack((origin, reason))
        if (method == UPGRADE and error_in(result)) or raised_in(result, MemoryError):
            # Log the error as a refusal, because the same call might succeed on another replica.
            return REFUSE, pack((result,))
        if (
            near_limit
            or class_attributes is not None
            or started > self._next_measure_ns
            or shadow.may_have_grown(took, arguments)
        ):
            try:
                check_class_attributes_unchanged(class_attributes or [])
                self._measure(shadow)
            except UsageError as error:
                self._call_counts[record.key, method] = 0
                raise UsageError(f"{cls.__name__}.{_display_name(method)} was not executed, because {error}") from None
            # Outbox bookkeeping is exempt from the size limit, because a full member needs it to drain its outbox.
            if method != OUTBOX_PREFIX:
                self._check_size(shadow, size_before, full)
        for other in self._changed.values():
            if other is not shadow:
                self._check_size(other, self._pool.records[other.record.origin].size, full)
        return None

    def _measure(self, shadow: ShadowCopy) -> None:
        """Pickle and reload a shadow copy, as a snapshot and a restore would. Record its size and the time taken."""
        started, size_before = self._pool.clock(), shadow.record.size + shadow.unsaved_bytes
        shadow.update_record()
        shadow.measure_cost_ns = (
            0
            if shadow.record.size > size_before + LARGE_GROWTH_BYTES
            else max(MIN_MEASURE_COST_NS, self._pool.clock() - started)
        )
        self._next_measure_ns = started + MEASURE_TIME_DIVISOR * (self._pool.clock() - started)

    def _check_size(self, shadow: ShadowCopy, before: int, full: StateTooLarge | None) -> None:
        record = shadow.record
        if record.size > max(before, record.state_bytes):
            raise StateTooLarge(record.size, record.state_bytes)
        if full is not None and record.size > before:
            raise full

    def _dry_run_transaction(
        self, calls: list[tuple[str, str, str, bytes]], moment: Moment, full: StateTooLarge | None
    ) -> ReplacementCommand | None:
        try:
            self.run_transaction(self._mark_each_call(calls), moment)
        except CodeUnavailable:
            raise
        except BaseException:  # propose it anyway: the replicas roll the transaction back and return their own error
            return None
        for shadow in self._changed.values():
            self._check_size(shadow, self._pool.records[shadow.record.origin].size, full)
        return None

    def _mark_each_call(self, calls: Iterable[tuple[str, str, str, bytes]]) -> Iterator[tuple[str, str, str, bytes]]:
        for call in calls:
            self.load_member(call[1])
            self._mark_call(*call[1:])
            yield call

    def oversized_member(self) -> str:
        """Return the id of a member that the last dry run made too large for a pool, or an empty string."""
        return next((origin for origin, shadow in self._changed.items() if shadow.record.size > MAX_MEMBER_BYTES), "")


def _display_name(method: str) -> str:
    return method.removeprefix(OUTBOX_PREFIX)


def _refusal(error: BaseException) -> ReplacementCommand:
    return REFUSE, pack((pack_exception(error),))


def _missing_module_refusal(error: Exception) -> ReplacementCommand:
    setattr(error, MISSING_IN_POOL_MARKER, True)
    return _refusal(error)
