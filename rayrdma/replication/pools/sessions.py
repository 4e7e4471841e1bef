"""The client sessions of a pool, which also decide what its leader proposes and which replicas serve its reads.

`pool_machine` describes how calls address members, and `MemberRecord` the flags ``watched`` and ``social``.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from rayrdma.replication.consensus.entries import Command, CommandPart, MemorySet, Request
from rayrdma.replication.consensus.interface import Moment, StateMachine, StateTooLarge
from rayrdma.replication.consensus.sessions import POSITIONS_PER_SLOT, Sessions
from rayrdma.replication.pools.dry_run import MAX_MEMBER_BYTES, TOO_LARGE_REASON, ReplacementCommand, ShadowCopies
from rayrdma.replication.pools.member_record import MemberRecord
from rayrdma.replication.pools.members import has_pooled_handle
from rayrdma.replication.pools.pool_machine import (
    EXPIRE_MEMBER,
    GET_MAINTENANCE,
    LOCATE_MEMBER,
    POOL_READS,
    START_MOVE,
    TRANSACTION,
    Pool,
)
from rayrdma.replication.serde.calls import may_import, pack
from rayrdma.replication.serde.values import load

MIN_POOL_LIMIT_FOR_MOVES_BYTES = 256 << 20
"""Large members are moved out only if the pool's size limit exceeds this.

That limit follows the node's free memory, so a lower one means that there is none to spare for another actor.
"""
MAX_COMPARED_MEMBER_BYTES = 1 << 16
"""The size below which replicas compare a member's digest to detect divergence."""


MAX_DRY_RUN_READ_STATE_BYTES = 1 << 16
"""The size below which a member's reads get occasional dry runs, to check that they do not change its state."""


class PoolSessions(Sessions):
    """The sessions of a pool. Its leader dry-runs calls on long-lived shadow copies of the members.

    The leader of a stand-alone actor makes a new copy for each dry run instead.
    """

    def __init__(self, pool: Pool, most: int, memories: MemorySet, room: int, tidy: int) -> None:
        super().__init__(pool, most, memories, room, tidy)  # type: ignore[arg-type]
        self._pool, self._shadow_copies = pool, ShadowCopies(pool)

    def begin_term(self) -> None:
        # The previous leader may have died in a dry run. Find the member at fault, so that its code is not run again
        # (rule N1 in `pool_machine`).
        self._pool.markers.refresh_suspects()
        self._shadow_copies = ShadowCopies(self._pool)

    def _apply_command(self, request: Command, slot: int, moment: Moment) -> Any:
        pool = self._pool
        pool.caller = request.session
        result = Sessions._apply_command(self, request, slot, moment)
        self.size = pool.size
        return result

    def read(self, method: str, arguments: bytes) -> bytes:
        called, _, origin = method.rpartition("@")
        record = self._pool.records.get(origin)
        if record is None and method == GET_MAINTENANCE:
            return self._pool.pending_maintenance(self.current_moment())
        if record is None or not record.watched:
            return self._pool.read(method, arguments, False)
        calls = self._read_counts[record.key + called] = self._read_counts.get(record.key + called, 0) + 1
        dry_run = calls & (calls - 1) == 0 and record.size < MAX_DRY_RUN_READ_STATE_BYTES
        refused_before = self._pool.refused_reads
        result = self._pool.read(method, arguments, dry_run)
        # After a refusal, reset the call count so that the next call is checked too.
        if self._pool.refused_reads > refused_before:
            self._read_counts[record.key + called] = 0
        return result

    def reads_anywhere(self, method: str) -> bool:
        # Only the leader serves reads that run user code, so that a read that hangs cannot block every replica.
        record = self._pool.records.get(method.rpartition("@")[2])
        return method not in POOL_READS and (record is None or not record.watched)

    def touched(self) -> Callable[[str], bool]:
        touched, self._pool.touched = self._pool.touched, set()

        def may_differ(method: str) -> bool:
            origin = method.rpartition("@")[2]
            if touched is None or origin in touched:
                return True
            record = self._pool.records.get(origin)
            return record is not None and record.social  # its reads may depend on other members that have changed

        return may_differ

    def estimate_growth(self, method: str, arguments: bytes) -> int:
        return len(arguments)

    @property
    def comparable(self) -> bool:
        last = self._pool.records.get(self._pool.last_changed)
        return last is not None and last.size < MAX_COMPARED_MEMBER_BYTES

    def prepare_proposal(
        self, slot: int, time: int, requests: Sequence[Request], most: int, more: int, outage_ns: int = 0
    ) -> tuple[Request, ...]:
        pool = self._pool
        if len(requests) == 1 and type(request := requests[0]) is Command:
            record = pool.records.get(request.method.rpartition("@")[2])
            if record is not None and self._needs_no_checks(record, request.arguments, most):
                return (request,)  # the fast path, which nearly all calls take
        proposed, numbers, outages = [], dict[int, int](), self.outages_at(time, outage_ns)
        in_transaction = len(requests) > 1 and any(map(self._may_be_transaction, requests))
        for position, each in enumerate(requests, slot * POSITIONS_PER_SLOT):
            replacement = None
            if isinstance(each, Command | CommandPart):
                follows = type(each) is Command and numbers.get(each.session) == each.number - 1
                if call := (each.method, each.arguments) if follows else self.call_to_execute(each):  # type: ignore[union-attr]
                    numbers[each.session] = each.number
                    replacement = self._replacement_for(
                        *call, Moment(time, position, outages, False), most, in_transaction
                    )
                if replacement is not None:
                    each = Command(each.session, each.number, each.done_below, *replacement)
            proposed.append(each)
        return tuple(proposed)

    def _may_be_transaction(self, request: Request) -> bool:
        if type(request) is not Command:
            return type(request) is CommandPart
        record = self._pool.records.get(request.method.rpartition("@")[2])
        return (
            request.method == TRANSACTION
            or (record is not None and record.social)
            or has_pooled_handle(request.arguments)
        )

    def _needs_no_checks(self, record: MemberRecord, arguments: bytes, most: int) -> bool:
        """Return whether a call needs no checks: it runs no user code, and no ttl, suspicion or size limit applies."""
        if record.watched or record.ttl or may_import(arguments) or self._pool.markers.suspects.get(record.origin):
            return False
        return len(record.state) + len(arguments) <= MAX_MEMBER_BYTES and 2 * (self._pool.size + len(arguments)) <= most

    def _replacement_for(
        self, method: str, arguments: bytes, moment: Moment, most: int, in_transaction: bool
    ) -> ReplacementCommand | None:
        """Return the command to propose instead of a call that is about to be executed, or None to propose the call.

        Args:
            most: the pool's size limit in bytes.
            in_transaction: whether this slot may contain a transaction. If so, every call gets a dry run, so that the
                transaction's shadow copies reflect all calls before it.
        """
        pool = self._pool
        _, addressed, origin = method.rpartition("@")
        if addressed or method == LOCATE_MEMBER:
            origins = [origin if addressed else load(arguments)[0][0]]
        else:
            origins = [call[1] for call in load(arguments)[0][0]] if method == TRANSACTION else []
        records = [record for record in map(pool.records.get, origins) if record is not None and not record.leaves]
        for record in records:
            if pool.is_expired(record, moment):
                return EXPIRE_MEMBER, pack((record.origin,))
            if reason := pool.markers.suspects.get(record.origin):
                return START_MOVE, pack((record.origin, reason))
            if addressed and most > MIN_POOL_LIMIT_FOR_MOVES_BYTES and record.size + len(arguments) > MAX_MEMBER_BYTES:
                return _move_oversized(record.origin)
        full = StateTooLarge(pool.size + len(arguments), most) if pool.size + len(arguments) > most else None
        if addressed and not (records and (in_transaction or full or records[0].watched or may_import(arguments))):
            return None
        if (
            replacement := self._shadow_copies.dry_run(method, arguments, moment, full)
        ) is None and most > MIN_POOL_LIMIT_FOR_MOVES_BYTES:
            if (large := self._shadow_copies.oversized_member()) == origin:
                return _move_oversized(origin)
            if large:
                pool.markers.mark_suspect(large, TOO_LARGE_REASON)
        return replacement


def create_sessions(machine: StateMachine | Pool, most: int, memories: MemorySet, room: int, tidy: int) -> Sessions:
    """Return new sessions for a state machine: `PoolSessions` for a pool, and `Sessions` for a stand-alone actor."""
    if isinstance(machine, Pool):
        return PoolSessions(machine, most, memories, room, tidy)
    return Sessions(machine, most, memories, room, tidy)


def _move_oversized(origin: str) -> ReplacementCommand:
    return START_MOVE, pack((origin, TOO_LARGE_REASON))
