"""Finds the members of a stored pool without running any stored code. Only the pool's own commands are replayed."""

from __future__ import annotations

from typing import Any, NoReturn

from rayrdma.framework.core.consensus.entries import MemorySet
from rayrdma.framework.core.consensus.interface import REFUSE, TRANSACTION, CodeUnavailable, Moment
from rayrdma.framework.core.consensus.sessions import Sessions
from rayrdma.framework.core.lifecycle.replay import read_stored_batch
from rayrdma.framework.core.pools.member_record import MemberRecord, PooledClass
from rayrdma.framework.core.pools.pool_machine import EMPTY_POOL_SNAPSHOT, Pool
from rayrdma.framework.core.serde.values import dump
from rayrdma.framework.persistence.records import read_snapshot
from rayrdma.framework.spec.limits import POOL_SHAPE
from rayrdma.framework.storage.journal import StoredState


class _ListedPool(Pool):
    """A pool whose members are never loaded. Their calls only count as uses, for the ttl."""

    def call(self, method: str, arguments: bytes, moment: Moment) -> bytes:
        # Neither changes the list of members, and loading a refusal's exception could import the user's modules.
        return dump(None, "the result") if method in (TRANSACTION, REFUSE) else super().call(method, arguments, moment)

    def add(self, record: MemberRecord, pooled: PooledClass) -> None:
        record.watched = True  # otherwise the pool would load a new primitive at once
        super().add(record, pooled)

    def call_member(self, record: MemberRecord, method: str, arguments: bytes, moment: Moment) -> bytes:
        record.used = moment.time_ns
        return dump(None, "the result")


def _refuse_class(code: bytes, alone: bool) -> NoReturn:
    raise CodeUnavailable("listing a pool loads no class")


def list_members(stored: StoredState) -> list[MemberRecord]:
    """Return the records of a stored pool's members. Their states are outdated, and only good for a listing."""
    snapshot = read_snapshot(stored.state)
    pool = _ListedPool(_refuse_class)
    pool.restore(snapshot.first or EMPTY_POOL_SNAPSHOT)
    machine: Any = pool
    sessions = Sessions(machine, POOL_SHAPE.sessions, MemorySet(0, ()), cache_bytes=1 << 60, eviction_slots=1 << 60)
    if snapshot.state:
        sessions.restore(snapshot.state)
    for slot, data in enumerate((*snapshot.batches, *stored.batches), stored.slot - len(snapshot.batches) + 1):
        batch, _, sessions.format = read_stored_batch(data)
        sessions.apply(slot, batch)
    return [*pool.records.values()]
