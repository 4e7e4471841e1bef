"""The checks that a pool's leader makes around a call: can the member be loaded, pickled, and kept within its limits?

`check_policy` decides which calls are checked.
"""

from __future__ import annotations

from contextlib import suppress

from msgspec.structs import replace

from rayrdma.framework.core.consensus.interface import TRANSACTION, UPGRADE, Call, CodeUnavailable, StateTooLarge
from rayrdma.framework.core.executor import check_policy
from rayrdma.framework.core.executor.commands import (
    MethodInfo,
    Replaced,
    refusal,
)
from rayrdma.framework.core.executor.savepoint import Saved, Savepoint
from rayrdma.framework.core.executor.trial import copy_for_trial, guarding_trial, reproduces
from rayrdma.framework.core.pools.member_record import MemberRecord, read_class, read_record
from rayrdma.framework.core.pools.member_table import (
    EXECUTE_TIMEOUT_S,
    LOAD_MEMBER_TIMEOUT_S,
    MAX_MEMBER_BYTES,
    MAX_OUTGROWN_BYTES,
    MISSING_IN_POOL_MARKER,
    size_to_measure_at,
)
from rayrdma.framework.core.pools.members import Member
from rayrdma.framework.core.pools.pool_machine import START_MOVE, Pool
from rayrdma.framework.core.serde.calls import may_import, pack, small_object_bytes
from rayrdma.framework.core.serde.instance import load_state
from rayrdma.framework.core.serde.values import load
from rayrdma.framework.core.state_machine.outbox import Outbox
from rayrdma.framework.core.state_machine.outbox_records import OUTBOX_PREFIX
from rayrdma.framework.core.state_machine.outcomes import StateDigester
from rayrdma.model.errors import UsageError
from rayrdma.model.regions import UNLIMITED_BYTES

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
        self.checked: CheckedMember | None = None  # the subject of the running command's savepoint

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
        is_sampled: bool,
        full: StateTooLarge | None,
        limit: int,
    ) -> Savepoint[MemberRecord] | None:
        """Return a savepoint if a call is to be checked.

        Args:
            full: the error for calls that grow the state, if the pool is at its size limit; otherwise None.
            limit: the pool's size limit in bytes.
        """
        pool = self._pool
        self.checked = None
        record = pool.records[actor_id]
        if not (record.watched or full or may_import(command[1])):
            return None
        # A transaction is checked when it commits. Outbox bookkeeping runs no user code, and a full member needs it to
        # drain its outbox. An upgrade converts a copy.
        if info.method in (TRANSACTION, OUTBOX_PREFIX, UPGRADE):
            return None
        member = pool.loaded.get(actor_id) or pool.load_member(actor_id)
        assert member is not None
        other_bytes = len(record.mail) + member.unsaved_bytes
        size = len(record.state) + other_bytes
        cost = member.cost + other_bytes
        is_suspect = is_sampled or check_policy.may_multiply(info, size, cost)
        # With calls in ``since``, the state cannot be pickled. Only a call that repairs it passes its check.
        if is_suspect or by_state or full or record.since or self._may_exceed_limit(info, command, record, size, cost):
            self.checked = CheckedMember(self, pool, member, full, limit)
            return Savepoint(self.checked, info, (info.method, *command[1:]), by_state)
        member.unsaved_bytes += info.bytes_per_call
        return None

    def _may_exceed_limit(self, info: MethodInfo, command: Call, record: MemberRecord, size: int, cost: int) -> bool:
        # The estimate of a method's growth may come from other members, so leave a wide margin. The check that measures
        # a member also corrects that estimate.
        limit = size_to_measure_at(record)
        if record.state_bytes < 2 * limit:
            limit = record.state_bytes // 2
        is_limited = record.state_bytes < UNLIMITED_BYTES
        if is_limited and check_policy.may_jump_past(info, command, size, cost, limit):
            return True
        return check_policy.may_reach(info, command[1], size, limit)

    def save_participant(self, member: Member) -> None:
        """Keep a member's state from before the running command, if that command is checked."""
        if self.checked is not None:
            self.checked.save_participant(member)


class CheckedMember:
    """The `Subject` of a savepoint in a pool: a member, and the others that its call reaches.

    Args:
        full, limit: as in `MemberChecks.savepoint`.
    """

    def __init__(
        self, checks: MemberChecks, pool: Pool, member: Member, full: StateTooLarge | None, limit: int
    ) -> None:
        self._checks = checks
        self._pool = pool
        self._member = member
        self._full = full
        self._limit = limit
        self._records: dict[str, MemberRecord] = {}  # from before the call, by actor id

    def actor_class(self) -> type:
        return self._member.use_modules()

    def save(self, is_for_log: bool) -> Saved[MemberRecord]:
        member = self._member
        member.has_called_others = False
        error = None
        if member.record.watched and not (member.was_pickled or member.history.commands):
            # This reports the faults that the stored state already has, or the check would blame them on the call.
            with suppress(UsageError), self._pool.pickling(member):
                member.pickled()
        if member.unsaved_bytes or member.history.commands:
            try:
                self._pool.pack(member, must_pickle=True)
            except UsageError as failure:  # the record now has the calls since its last pickle
                error = failure
        record = self._records[member.actor_id] = replace(member.record)
        return Saved(record, record.size, error)

    def save_participant(self, member: Member) -> None:
        """Keep the record of a member that the call is about to reach."""
        if member.actor_id not in self._records:
            if member.unsaved_bytes or member.history.commands:
                self._pool.pack(member)
            self._records[member.actor_id] = replace(member.record)

    def check_state(self, command: Call, before: Saved[MemberRecord], is_for_log: bool) -> int:
        self._checks.checked = None  # the call has ended, and its old pickles may be large
        pool = self._pool
        # The pool may have evicted this member as idle and reloaded it for the call, so use the current instance.
        self._member = pool.loaded.get(self._member.actor_id, self._member)
        pool.pack(self._member, must_pickle=True)
        record = self._member.record
        if record.size > max(before.size, record.state_bytes):
            raise refusal(StateTooLarge(record.size, record.state_bytes))
        if self._full is not None and record.size > before.size:
            raise refusal(self._full)
        # A call with an outside effect is kept, rather than repeated after the move.
        if self._checks.must_stop_growing(record.origin, record.size, self._limit) and not pool.execution.effect:
            raise Replaced(START_MOVE, pack((record.origin, TOO_LARGE_REASON)))
        return record.size

    def return_to(self, before: Saved[MemberRecord]) -> None:
        for record in self._records.values():
            self._pool.replace_record(record)

    def reproduces(self, command: Call, before: MemberRecord, expected: StateDigester) -> bool:
        pool = self._pool
        member = self._member
        if len(self._records) > 1 or pool.participants or member.has_called_others:
            return True  # a copy cannot call other members, so only followers can check this command

        def try_call() -> bool:
            value = load_state(before.state, member.use_modules())
            copy = copy_for_trial(member, value, before.mail, before.atomic)
            with guarding_trial(member, copy):
                return reproduces(member, command, copy, expected)

        # Besides the call itself, a trial loads and digests a copy of the state.
        pool.markers.start_call(before.origin, f"the trial of {command[0]}", pool.deadline(before) + EXECUTE_TIMEOUT_S)
        try:
            return member.execution.sparing_caches(try_call)
        finally:
            pool.markers.end_call()


def _must_move(size: int, limit: int) -> bool:
    return size > MAX_MEMBER_BYTES and limit > MIN_POOL_LIMIT_FOR_MOVES_BYTES


def is_oversized(size: int, limit: int, arguments: bytes) -> bool:
    """Return whether a call that brings its member to ``size`` has to wait for a move, given the pool's size limit."""
    return _must_move(size, limit) and (size > MAX_OUTGROWN_BYTES or small_object_bytes(arguments) > MAX_ARGUMENT_BYTES)


def missing_module_refusal(error: Exception) -> Replaced:
    """Return the refusal of a call that needs a module that the pool lacks. Its caller may move the member out."""
    setattr(error, MISSING_IN_POOL_MARKER, True)
    return refusal(error)
