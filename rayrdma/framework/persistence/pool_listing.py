"""Finds the members of a stored pool without running any stored code. Only the pool's own commands are replayed."""

from __future__ import annotations

from typing import Any, NoReturn

from rayrdma.actors.replicated.persistence.records import read_snapshot
from rayrdma.actors.replicated.spec.limits import POOL_SHAPE
from rayrdma.replication.consensus.entries import MemorySet
from rayrdma.replication.consensus.interface import REFUSE, TRANSACTION, CodeUnavailable, Moment
from rayrdma.replication.consensus.sessions import Sessions
from rayrdma.replication.lifecycle.replay import read_stored_batch
from rayrdma.replication.pools.member_record import MemberRecord, PooledClass
from rayrdma.replication.pools.pool_machine import EMPTY_POOL_SNAPSHOT, Pool
from rayrdma.replication.serde.values import dump
from rayrdma.storage.journal import StoredState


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
