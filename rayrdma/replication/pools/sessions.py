"""The sessions of a pool: what its leader proposes, and who answers its reads."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from rayrdma.replication.consensus.entries import Command, CommandPart, MemorySet, Request
from rayrdma.replication.consensus.interface import Moment, StateMachine, StateTooLarge
from rayrdma.replication.consensus.sessions import POSITIONS, Sessions
from rayrdma.replication.pools.dry_run import LARGE, OUTGROWN, Instead, Twins
from rayrdma.replication.pools.member_record import MemberRecord
from rayrdma.replication.pools.members import has_pooled_handle
from rayrdma.replication.pools.pool_machine import CHORES, EXPIRE, MOVE, OWN_READS, TOGETHER, WHERE, Pool
from rayrdma.replication.serde.calls import may_import, pack
from rayrdma.replication.serde.values import load

ROOM = 256 << 20
"""Bytes that a pool must have room for if a large member is to get processes of its own."""
COMPARED = 1 << 16
"""Bytes of a member up to which replicas compare it."""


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
        if record is None and method == CHORES:
            return self._pool.chores(self.present())
        if record is None or not record.watched:
            return self._pool.read(method, arguments, False)
        calls = self._reads[record.key + called] = self._reads.get(record.key + called, 0) + 1
        tried = calls & (calls - 1) == 0 and record.size < COMPARED
        refused_before = self._pool.refused_reads
        answer = self._pool.read(method, arguments, tried)
        if self._pool.refused_reads > refused_before:  # restart the count, so that the next call gets a dry run too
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

    def proposal(
        self, slot: int, time: int, requests: Sequence[Request], most: int, more: int, outage_ns: int = 0
    ) -> tuple[Request, ...]:
        pool = self._pool
        if len(requests) == 1 and type(request := requests[0]) is Command:
            record = pool.records.get(request.method.rpartition("@")[2])
            if record is not None and self._is_plain(record, request.arguments, most):
                return (request,)  # as nearly all
        proposed, numbers, outages = [], dict[int, int](), self.outages_at(time, outage_ns)
        steps = len(requests) > 1 and any(map(self._may_be_step, requests))
        for place, each in enumerate(requests, slot * POSITIONS):
            instead = None
            if isinstance(each, Command | CommandPart):
                follows = type(each) is Command and numbers.get(each.session) == each.number - 1
                if call := (each.method, each.arguments) if follows else self.call_of(each):  # type: ignore[union-attr]
                    numbers[each.session] = each.number
                    instead = self._instead(*call, Moment(time, place, outages, False), most, steps)
                if instead is not None:
                    each = Command(each.session, each.number, each.done_below, *instead)
            proposed.append(each)
        return tuple(proposed)

    def _may_be_step(self, request: Request) -> bool:
        if type(request) is not Command:
            return type(request) is CommandPart
        record = self._pool.records.get(request.method.rpartition("@")[2])
        return (
            request.method == TOGETHER or (record is not None and record.social) or has_pooled_handle(request.arguments)
        )

    def _is_plain(self, record: MemberRecord, arguments: bytes, most: int) -> bool:
        """Whether a call runs no code of the user's, and nothing else can speak against it."""
        if record.watched or record.ttl or may_import(arguments) or self._pool.notes.suspects.get(record.origin):
            return False
        return len(record.state) + len(arguments) <= LARGE and 2 * (self._pool.size + len(arguments)) <= most

    def _instead(self, method: str, arguments: bytes, moment: Moment, most: int, steps: bool) -> Instead | None:
        """What to propose in place of a call that will be carried out; None: the call itself.

        Args:
            steps: whether the slot may have a step, whose twins have to have all calls that come before it.
        """
        pool = self._pool
        _, addressed, origin = method.rpartition("@")
        if addressed or method == WHERE:
            origins = [origin if addressed else load(arguments)[0][0]]
        else:
            origins = [call[1] for call in load(arguments)[0][0]] if method == TOGETHER else []
        records = [record for record in map(pool.records.get, origins) if record is not None and not record.leaves]
        for record in records:
            if pool.is_over(record, moment):
                return EXPIRE, pack((record.origin,))
            if why := pool.notes.suspects.get(record.origin):
                return MOVE, pack((record.origin, why))
            if addressed and most > ROOM and record.size + len(arguments) > LARGE:
                return _outgrown(record.origin)
        full = StateTooLarge(pool.size + len(arguments), most) if pool.size + len(arguments) > most else None
        if addressed and not (records and (steps or full or records[0].watched or may_import(arguments))):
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
