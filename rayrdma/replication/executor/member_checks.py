"""The checks that a pool's leader makes around a call: can the member be loaded, pickled, and kept within its limits?

To *check* a call is to pickle its member before and after it. That takes time in proportion to the state, so only a
sample of the calls is checked. A call that fails its check is rolled back to the first pickle.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from msgspec.structs import replace

from rayrdma.model.errors import UsageError
from rayrdma.replication.consensus.interface import REFUSE, UPGRADE, Call, CodeUnavailable, StateTooLarge
from rayrdma.replication.executor.commands import (
    COSTLY_CHECK_BYTES,
    MethodInfo,
    Replaced,
    is_power_of_two,
    not_executed,
    refusal,
    watch_class,
)
from rayrdma.replication.executor.executor import Savepoint
from rayrdma.replication.executor.forked_savepoint import ForkedSavepoint
from rayrdma.replication.executor.trial import copy_for_trial, reproduces
from rayrdma.replication.pools.member_record import MemberRecord, read_class, read_record
from rayrdma.replication.pools.member_table import (
    LOAD_MEMBER_TIMEOUT_S,
    MAX_MEMBER_BYTES,
    MAX_OUTGROWN_BYTES,
    MISSING_IN_POOL_MARKER,
)
from rayrdma.replication.pools.members import Member
from rayrdma.replication.pools.pool_machine import START_MOVE, TRANSACTION, Pool
from rayrdma.replication.serde.calls import error_in, largest_number, may_import, pack, raised_in, small_object_bytes
from rayrdma.replication.serde.instance import load_state
from rayrdma.replication.serde.refusals import warn_safely
from rayrdma.replication.serde.values import check_copyable, load
from rayrdma.replication.state_machine.outbox import Outbox
from rayrdma.replication.state_machine.outbox_records import OUTBOX_PREFIX
from rayrdma.replication.state_machine.outcomes import StateDigester

TOO_LARGE_REASON = f"it has grown to more than {MAX_MEMBER_BYTES >> 20} MB"
NOT_ROLLED_BACK = (
    "has changed a class attribute or left a state that cannot be kept, but was not rolled back, because the fork with "
    "the earlier state has failed; keep only picklable values of limited size, and keep them in self"
)
MIN_POOL_LIMIT_FOR_MOVES_BYTES = 256 << 20
"""Large members are moved out only if the pool's size limit exceeds this.

That limit follows the node's free memory, so a lower one means that there is none to spare for another actor.
"""
MAX_ARGUMENT_BYTES = 2 * MAX_MEMBER_BYTES
"""A call with more `small_object_bytes` waits until its member has moved out. Loading them would stall the pool."""
LARGE_GROWTH_BYTES = 1 << 14
"""The threshold for checking a member more often.

A call is checked if an integer argument, which might be a size to allocate, exceeds this and is much larger
than those that have proved harmless. If the state has grown by this much more than the arguments explain, the next call
is checked too.
"""
MAX_CHECKED_PRIMITIVE_BYTES = 1 << 18
"""The size above which a primitive, such as a Dict, has only its arguments checked routinely."""
UNCHECKED_NS_PER_BYTE = 25
"""A member is checked once its slow calls have taken this long per byte of its state, which a check pickles twice."""
EARLY_CHECKS = 4
"""How many of a method's first calls can be checked if the member is small, but slow to pickle."""
VERY_SLOW_PICKLE_NS, MIN_VERY_SLOW_BYTES = 100_000_000, 1 << 16
"""If a member takes this long to pickle, only a method's first call is checked, as for a large member.

Below that size, the cause is more likely a busy node, which must not reduce the checks.
"""
FORKED_CHECK_NS = 25_000_000
"""If a large member takes this long to pickle, the check of a method's first call uses a `ForkedSavepoint`."""
CHECK_TIME_DIVISOR = 50
"""A leader spends about 1 / `CHECK_TIME_DIVISOR` of its time on routine checks."""


class MemberChecks:
    """The checks of one pool's leader."""

    def __init__(self, pool: Pool) -> None:
        self._pool = pool
        self._next_check_ns = 0  # the log time before which a call is checked only for a specific reason
        # The records of the members that the running command has reached, from before it; None if it is not checked.
        self._saved: dict[str, MemberRecord] | None = None

    def must_stop_growing(self, origin: str, size: int, limit: int, arguments: bytes = b"") -> bool:
        """Request a member's move if it is too large. Return whether the call has to wait for that move."""
        if _must_move(size, limit):
            self._pool.outgrown.add(origin)
        return is_oversized(size, limit, arguments)

    def check_create(self, full: StateTooLarge | None, data: bytes, given: bytes) -> None:
        """Raise `Replaced` if a new member does not fit into the pool, and `CodeUnavailable` if it cannot be loaded."""
        pool, record = self._pool, read_record(data)
        pooled = read_class(given) if given else pool.classes.get(record.key)
        if full is not None and pool.find_by_name(record.name) is None:
            raise refusal(full)
        if record.origin in pool.markers.suspects:
            raise CodeUnavailable(pool.markers.suspects[record.origin])
        if pooled is not None and record.watched:
            try:
                pool.markers.start_call(record.origin, "the import of its class", LOAD_MEMBER_TIMEOUT_S)
                try:
                    pool.load(pooled.code, False)
                except Exception as error:
                    raise CodeUnavailable(f"the actor's class cannot be loaded in the pool: {error}") from error
                pool.markers.start_call(record.origin, "the loading of its state", pool.deadline(record))
                Member(pool, record, pooled, Outbox(record.mail))
            finally:
                pool.markers.end_call()

    def check_move(self, actor_id: str) -> None:
        """Raise `Replaced` if a member cannot be pickled. Once frozen, it could neither move nor be repaired."""
        pool = self._pool
        if actor_id in pool.markers.suspects:  # its code must not run here, and it has to leave in any case
            return
        record = pool.records.get(actor_id)
        if record is not None and record.since:
            with suppress(CodeUnavailable):  # its new processes may have the module that the pool lacks
                pool.load_member(actor_id)
        member = pool.loaded.get(actor_id)
        if member is not None:
            try:
                pool.pack(member, must_pickle=True)
            except UsageError as error:
                raise refusal(UsageError(f"{member.record.name!r} cannot leave its pool, because {error}")) from None

    def load_for_call(self, record: MemberRecord, method: str, arguments: bytes) -> Member:
        """Return a member, loaded. Raise `Replaced` if this process cannot load the arguments of a call to it."""
        pool = self._pool
        member = pool.loaded.get(record.origin) or pool.load_member(record.origin)
        assert member is not None
        if may_import(arguments) or method.startswith(OUTBOX_PREFIX):
            pool.markers.start_call(record.origin, method, pool.deadline(record, method), arguments)
            try:
                member.use_modules()
                if refused := member.try_arguments(method, arguments):
                    raise missing_module_refusal(load(load(load(refused)[0][0]).error))
            finally:
                pool.markers.end_call(has_completed=False)
        return member

    def savepoint(
        self, info: MethodInfo, origin: str, command: Call, by_state: bool, full: StateTooLarge | None, limit: int
    ) -> Savepoint | None:
        """Return a savepoint if a call is to be checked.

        Args:
            full: the error for calls that grow the state, if the pool is at its size limit; otherwise None.
            limit: the pool's size limit in bytes.
        """
        pool, (_, arguments, moment), self._saved = self._pool, command, None
        record = pool.records[origin]
        if not (record.watched or full or may_import(arguments)):
            return None
        # A transaction is checked when it commits. Outbox bookkeeping runs no user code, and a full member needs it to
        # drain its outbox. An upgrade converts a copy.
        if info.method in (TRANSACTION, OUTBOX_PREFIX, UPGRADE):
            return None
        member = pool.loaded.get(origin) or pool.load_member(origin)
        assert member is not None
        info.calls += 1
        is_counted, size = is_power_of_two(info.calls), record.size
        is_needed = (
            by_state or full or record.since or 2 * (size + member.unsaved_bytes + len(arguments)) > record.state_bytes
        )
        number = largest_number(arguments)
        may_grow = member.may_have_grown or LARGE_GROWTH_BYTES < number > info.number
        is_routine = (
            may_grow
            or is_counted
            or moment.time_ns > self._next_check_ns
            or member.unchecked_ns > UNCHECKED_NS_PER_BYTE * size
        )
        if not (is_needed or is_routine):
            return None
        # A check pickles and loads the state twice while all members wait. A primitive grows only by its arguments.
        if not is_needed and not info.is_user_code and size > MAX_CHECKED_PRIMITIVE_BYTES:
            if may_import(arguments):
                self._check_arguments(member, info.method, arguments, moment.time_ns)
            return None
        is_costly = size >= (MIN_VERY_SLOW_BYTES if member.pickle_ns >= VERY_SLOW_PICKLE_NS else COSTLY_CHECK_BYTES)
        if not is_needed and (is_costly or (member.is_slow_to_pickle and info.calls > EARLY_CHECKS)):
            has_room = 2 * (size + number) < MAX_OUTGROWN_BYTES < record.state_bytes
            is_too_slow = member.is_slow_to_pickle and has_room
            if info.calls > 1 and (is_too_slow or not may_grow):
                info.number = max(info.number, 2 * number * may_grow)
                self._measure(member, moment.time_ns, limit)
                return None
            if is_too_slow and size >= COSTLY_CHECK_BYTES and member.pickle_ns >= FORKED_CHECK_NS:
                return self._begin_check(info, member, command, full, limit, ForkedSavepoint(pool, member))
        return self._begin_check(info, member, command, full, limit)

    def _begin_check(
        self,
        info: MethodInfo,
        member: Member,
        command: Call,
        full: StateTooLarge | None,
        limit: int,
        forked: ForkedSavepoint | None = None,
    ) -> Savepoint:
        pool, record, origin, (_, arguments, moment) = self._pool, member.record, member.record.origin, command
        began, saved = pool.clock(), {} if forked is None else {origin: forked.record}
        self._saved = saved
        self.save_participant(member)
        # Copying the class attributes is slow, so they are compared only on a method's 1st, 2nd, 4th, 8th... call.
        check_class = watch_class(member.use_modules(), info) if is_power_of_two(info.calls) else None
        spent_ns = pool.clock() - began

        def check(result: bytes) -> None:
            nonlocal member
            # The pool may have evicted this member as idle and reloaded it for the call, so use the current instance.
            member = pool.loaded.get(origin, member)
            began, self._saved = pool.clock(), None
            pickles = forked is None or forked.needs_full_check(member)
            try:
                self._check_copy(info, member, check_class, pickles)
                self._check_size(member, saved[origin], result, full, limit)
            except Replaced:
                info.calls = 0
                if forked is not None and not forked.complete():  # a replay might change what earlier calls have done
                    warn_safely(f"{record.kind}.{info.method.removeprefix(OUTBOX_PREFIX)} {NOT_ROLLED_BACK}")
                    return
                for each in saved.values():
                    pool.replace_record(each)
                raise
            member.unchecked_ns = 0
            member.may_have_grown = record.size > saved[origin].size + len(arguments) + LARGE_GROWTH_BYTES
            is_harmless = not (member.may_have_grown or error_in(result))
            info.number = max(info.number, 2 * largest_number(arguments)) if is_harmless else 0
            self._next_check_ns = moment.time_ns + CHECK_TIME_DIVISOR * (spent_ns + pool.clock() - began)
            if not pickles:
                self._measure(member, moment.time_ns, limit)

        def trial(expected: StateDigester) -> bool:
            if forked is not None and not forked.complete():  # only if the call has made a large state small
                return True
            before = saved[origin]
            if len(saved) > 1 or before.since or pool.participants or member.has_called_others:
                return True  # a copy cannot call other members, so only followers can check this command
            pool.markers.start_call(origin, f"the trial of {info.method}", pool.deadline(record))
            try:
                value = load_state(before.state, member.use_modules())
                copy = copy_for_trial(member, value, before.mail, record.atomic)
                return reproduces(member, (info.method, arguments, moment), copy, expected)
            finally:
                pool.markers.end_call()

        member.has_called_others = False
        return Savepoint(check, trial, lambda: member.digest())

    def _measure(self, member: Member, time_ns: int, limit: int) -> None:
        """Pickle a member once, to learn its size. Unlike a check, that can happen in the background."""
        self._pool.pack_soon(member)
        self.must_stop_growing(member.record.origin, member.record.size, limit)
        member.unchecked_ns, member.may_have_grown = 0, False
        self._next_check_ns = time_ns + CHECK_TIME_DIVISOR * member.pickle_ns

    def _check_arguments(self, member: Member, method: str, arguments: bytes, time_ns: int) -> None:
        """Raise `Replaced` if the state could not be copied once it holds a call's arguments."""
        pool, began = self._pool, self._pool.clock()
        pool.markers.start_call(member.record.origin, method, pool.deadline(member.record, method), arguments)
        try:
            args, kwargs = load(arguments)
            for value in (*args, *kwargs.values()):
                check_copyable(value)
        except UsageError as error:
            raise refusal(not_executed(type(member.value), method, error)) from None
        finally:
            pool.markers.end_call(has_completed=False)
        self._next_check_ns = time_ns + CHECK_TIME_DIVISOR * (pool.clock() - began)

    def save_participant(self, member: Member) -> None:
        """Keep a member's state from before the running command, if that command is checked."""
        if self._saved is not None and member.record.origin not in self._saved:
            if member.unsaved_bytes or member.calls_since_pickle:
                self._pool.pack(member)
            self._saved[member.record.origin] = replace(member.record)

    def _check_copy(
        self, info: MethodInfo, member: Member, check_class: Callable[[], None] | None, pickles: bool
    ) -> None:
        """Raise `Replaced` if a call has changed a class attribute, or has left a state that cannot be pickled."""
        try:
            if check_class is not None:
                check_class()
            if pickles:
                self._pool.pack(member, must_pickle=True)
        except UsageError as error:
            raise refusal(not_executed(type(member.value), info.method, error)) from None

    def _check_size(
        self, member: Member, before: MemberRecord, result: bytes, full: StateTooLarge | None, limit: int
    ) -> None:
        """Raise `Replaced` if a call has run out of memory, or has made its member too large."""
        pool, record = self._pool, member.record
        if raised_in(result, MemoryError):  # the call might succeed on a follower with more memory
            raise Replaced(REFUSE, pack((result,)))
        if record.size > max(before.size, record.state_bytes):
            raise refusal(StateTooLarge(record.size, record.state_bytes))
        if full is not None and record.size > before.size:
            raise refusal(full)
        # A call with an outside effect is kept, rather than repeated after the move.
        if self.must_stop_growing(record.origin, record.size, limit) and not pool.execution.effect:
            raise Replaced(START_MOVE, pack((record.origin, TOO_LARGE_REASON)))


def _must_move(size: int, limit: int) -> bool:
    return size > MAX_MEMBER_BYTES and limit > MIN_POOL_LIMIT_FOR_MOVES_BYTES


def is_oversized(size: int, limit: int, arguments: bytes) -> bool:
    """Return whether a call that brings its member to ``size`` has to wait for a move, given the pool's size limit."""
    return _must_move(size, limit) and (size > MAX_OUTGROWN_BYTES or small_object_bytes(arguments) > MAX_ARGUMENT_BYTES)


def missing_module_refusal(error: Exception) -> Replaced:
    """Return the refusal of a call that needs a module that the pool lacks. Its caller may move the member out."""
    setattr(error, MISSING_IN_POOL_MARKER, True)
    return refusal(error)
