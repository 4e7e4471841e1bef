"""The checks that a pool's leader makes around a call: can the member be loaded, pickled, and kept within its limits?

`check_policy` decides which calls are checked.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from msgspec.structs import replace

from rayrdma.model.errors import UsageError
from rayrdma.replication.consensus.interface import TRANSACTION, UPGRADE, Call, CodeUnavailable, StateTooLarge
from rayrdma.replication.executor import check_policy
from rayrdma.replication.executor.check_policy import CHECK, SKIP
from rayrdma.replication.executor.commands import (
    MethodInfo,
    Replaced,
    not_executed,
    refusal,
    still_uncopyable,
    watch_class,
    watch_for_trial,
)
from rayrdma.replication.executor.executor import Savepoint
from rayrdma.replication.executor.trial import copy_for_trial, reproduces
from rayrdma.replication.pools.member_record import MemberRecord, read_class, read_record
from rayrdma.replication.pools.member_table import (
    EXECUTE_TIMEOUT_S,
    LOAD_MEMBER_TIMEOUT_S,
    MAX_MEMBER_BYTES,
    MAX_OUTGROWN_BYTES,
    MISSING_IN_POOL_MARKER,
    size_to_measure_at,
)
from rayrdma.replication.pools.members import Member
from rayrdma.replication.pools.pool_machine import START_MOVE, Pool
from rayrdma.replication.serde.calls import may_import, pack, small_object_bytes
from rayrdma.replication.serde.instance import load_state
from rayrdma.replication.serde.values import load
from rayrdma.replication.state_machine.outbox import Outbox
from rayrdma.replication.state_machine.outbox_records import OUTBOX_PREFIX
from rayrdma.replication.state_machine.outcomes import StateDigester

TOO_LARGE_REASON = f"it has grown to more than {MAX_MEMBER_BYTES >> 20} MB"
MIN_POOL_LIMIT_FOR_MOVES_BYTES = 256 << 20
"""Large members are moved out only if the pool's size limit exceeds this.

That limit follows the node's free memory, so a lower one means that there is none to spare for another actor.
"""
MAX_ARGUMENT_BYTES = 2 * MAX_MEMBER_BYTES
"""A call with more `small_object_bytes` waits until its member has moved out. Loading them would stall the pool."""


class MemberChecks:
    """The checks of one pool's leader."""

    def __init__(self, pool: Pool) -> None:
        self._pool = pool
        # The records of the members that the running command has reached, from before it; None if it is not checked.
        self._saved: dict[str, MemberRecord] | None = None

    def must_stop_growing(self, actor_id: str, size: int, limit: int, arguments: bytes = b"") -> bool:
        """Request a member's move if it is too large. Return whether the call has to wait for that move."""
        if _must_move(size, limit):
            self._pool.outgrown.add(actor_id)
        return is_oversized(size, limit, arguments)

    def check_create(self, full: StateTooLarge | None, data: bytes, given: bytes) -> None:
        """Raise `Replaced` if a new member does not fit into the pool, and `CodeUnavailable` if it cannot be loaded."""
        pool = self._pool
        record = read_record(data)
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
        self,
        info: MethodInfo,
        actor_id: str,
        command: Call,
        by_state: bool,
        needs_trial: bool,
        full: StateTooLarge | None,
        limit: int,
    ) -> Savepoint | None:
        """Return a savepoint if a call is to be checked.

        Args:
            full: the error for calls that grow the state, if the pool is at its size limit; otherwise None.
            limit: the pool's size limit in bytes.
        """
        pool = self._pool
        self._saved = None
        record = pool.records[actor_id]
        if not (record.watched or full or may_import(command[1])):
            return None
        # A transaction is checked when it commits. Outbox bookkeeping runs no user code, and a full member needs it to
        # drain its outbox. An upgrade converts a copy.
        if info.method in (TRANSACTION, OUTBOX_PREFIX, UPGRADE):
            return None
        member = pool.loaded.get(actor_id) or pool.load_member(actor_id)
        assert member is not None
        info.count_call()
        decision = _decide(info, member, command)
        # With calls in ``since``, the state cannot be pickled. Only a call that repairs it passes its check.
        if decision is SKIP and not (by_state or full or record.since):
            savepoint = self._begin_trial(info, member, command, limit) if needs_trial else None
            member.unsaved_bytes += info.bytes_per_call
            return savepoint
        check_class = watch_class(member.use_modules(), info) if decision is CHECK else None
        return self._begin_check(info, member, command, check_class, full, limit)

    def _begin_trial(self, info: MethodInfo, member: Member, command: Call, limit: int) -> Savepoint:
        """Return a savepoint that allows a trial, and never rolls its call back."""
        savepoint = self._begin_check(info, member, command, None, None, limit)
        self._saved = None
        return savepoint._replace(check=watch_for_trial(member.use_modules(), info), roll_back=None)

    def _begin_check(
        self,
        info: MethodInfo,
        member: Member,
        command: Call,
        check_class: Callable[[], None] | None,
        full: StateTooLarge | None,
        limit: int,
    ) -> Savepoint:
        pool = self._pool
        record = member.record
        actor_id = record.origin
        _, arguments, moment = command
        saved: dict[str, MemberRecord] = {}
        self._saved = saved
        self.save_participant(member)

        def roll_back() -> None:
            self._saved = None
            for each in saved.values():
                pool.replace_record(each)

        def check(result: bytes) -> None:
            nonlocal member
            # The pool may have evicted this member as idle and reloaded it for the call, so use the current instance.
            member = pool.loaded.get(actor_id, member)
            self._saved = None
            try:
                self._check_copy(info, member, saved[actor_id], check_class)
                self._check_size(member, saved[actor_id], result, full, limit)
            except Replaced:
                info.calls = 0  # so that the next call is checked too
                roll_back()
                raise
            check_policy.record_check(info, command, result, record.size - saved[actor_id].size, member.cost)

        def trial(expected: StateDigester) -> bool:
            before = saved[actor_id]
            if len(saved) > 1 or before.since or pool.participants or member.has_called_others:
                return True  # a copy cannot call other members, so only followers can check this command
            # Besides the call itself, a trial loads and digests a copy of the state.
            pool.markers.start_call(actor_id, f"the trial of {info.method}", pool.deadline(record) + EXECUTE_TIMEOUT_S)
            try:
                value = load_state(before.state, member.use_modules())
                copy = copy_for_trial(member, value, before.mail, record.atomic)
                return reproduces(member, (info.method, arguments, moment), copy, expected)
            finally:
                pool.markers.end_call()

        member.has_called_others = False
        return Savepoint(check, trial, roll_back)

    def save_participant(self, member: Member) -> None:
        """Keep a member's state from before the running command, if that command is checked."""
        if self._saved is not None and member.record.origin not in self._saved:
            if member.unsaved_bytes or member.history.commands:
                self._pool.pack(member)
            self._saved[member.record.origin] = replace(member.record)

    def _check_copy(
        self, info: MethodInfo, member: Member, before: MemberRecord, check_class: Callable[[], None] | None
    ) -> None:
        """Raise `Replaced` if a call has changed a class attribute, or has left a state that cannot be pickled."""
        try:
            if check_class is not None:
                check_class()
            self._pool.pack(member, must_pickle=True)
        except UsageError as error:
            explain = still_uncopyable if before.since else not_executed
            raise refusal(explain(type(member.value), info.method, error)) from None

    def _check_size(
        self, member: Member, before: MemberRecord, result: bytes, full: StateTooLarge | None, limit: int
    ) -> None:
        """Raise `Replaced` if a call has run out of memory, or has made its member too large."""
        pool = self._pool
        record = member.record
        check_policy.require_capacity(result, before.size, record.size, record.state_bytes)
        if full is not None and record.size > before.size:
            raise refusal(full)
        # A call with an outside effect is kept, rather than repeated after the move.
        if self.must_stop_growing(record.origin, record.size, limit) and not pool.execution.effect:
            raise Replaced(START_MOVE, pack((record.origin, TOO_LARGE_REASON)))


def _decide(info: MethodInfo, member: Member, command: Call) -> check_policy.Decision:
    record = member.record
    other_bytes = len(record.mail) + member.unsaved_bytes
    # The estimate of a method's growth may come from other members, so leave a wide margin. The check that measures a
    # member also corrects that estimate.
    limit = size_to_measure_at(record)
    if record.state_bytes < 2 * limit:
        limit = record.state_bytes // 2
    return check_policy.decide(
        info, command, len(record.state) + other_bytes, member.cost + other_bytes, limit, MAX_MEMBER_BYTES
    )


def _must_move(size: int, limit: int) -> bool:
    return size > MAX_MEMBER_BYTES and limit > MIN_POOL_LIMIT_FOR_MOVES_BYTES


def is_oversized(size: int, limit: int, arguments: bytes) -> bool:
    """Return whether a call that brings its member to ``size`` has to wait for a move, given the pool's size limit."""
    return _must_move(size, limit) and (size > MAX_OUTGROWN_BYTES or small_object_bytes(arguments) > MAX_ARGUMENT_BYTES)


def missing_module_refusal(error: Exception) -> Replaced:
    """Return the refusal of a call that needs a module that the pool lacks. Its caller may move the member out."""
    setattr(error, MISSING_IN_POOL_MARKER, True)
    return refusal(error)
