"""The members of a pool outside of its processes: in what is stored, and on their way to processes of their own.

All of this runs code of the user's, and so in a process apart. It needs no Ray.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache, partial
from typing import TypeVar

import msgspec

from rayrdma.actors.objects.class_code import NO_CODE, read_code
from rayrdma.actors.objects.elsewhere import elsewhere
from rayrdma.actors.objects.limits import NO_LIMIT, shape_for
from rayrdma.actors.objects.object_modules import ObjectModules, pool_loading
from rayrdma.actors.objects.other_python import dumps, expect_no_code, without_code
from rayrdma.actors.objects.stored_object import (
    PYTHON,
    Description,
    Settings,
    Snapshot,
    carry_out,
    last_sign,
    read_description,
    read_snapshot,
)
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.regions import ENCODE
from rayrdma.replication.entries import LogShape
from rayrdma.replication.epochs import Epochs, Stored, read_newest
from rayrdma.replication.machine import join_snapshot
from rayrdma.replication.member_record import MemberRecord, PooledClass
from rayrdma.replication.pool import EMPTY, Pool
from rayrdma.transports.storage_files import StorageFiles, files_in, run
from rayrdma.transports.storage_places import place_of, without_keys

T = TypeVar("T")
POOL = "pool"
"""The kind of an object that is a pool."""
PREFIX = "rayrdma.pool."
"""The names of pools begin with this, and go on with what their members say as ``shares``."""
SHARES = r"[A-Za-z0-9-]{1,60}"
"""What that may be."""
NAMED = 20
"""So many objects an error names."""
STALE = 10.0
"""Seconds for which a process relies on the names that it has read of a pool that runs elsewhere."""

read_export = msgspec.msgpack.Decoder(tuple[MemberRecord, PooledClass]).decode


def stored_pools(storage_path: str, ended: bool = False) -> dict[str, str]:
    """The places of the pools that are stored there, by their names; with ``ended`` also of those that were."""
    folders = re.findall(r"(?m)^rayrdma-pool-([\w-]+)-[0-9a-f]{12}$", "\n".join(files_in(storage_path).names() or ()))
    places = {PREFIX + shares: place_of(storage_path, PREFIX + shares) for shares in folders}
    return {name: place for name, place in places.items() if ended or is_stored(place)}


def is_stored(place: str) -> bool:
    """Whether an object is stored there."""
    try:
        return read_description(place) is not None
    except EnvironmentProblem:  # it is damaged, as whoever reads it will say
        return True


def read_last(place: str) -> Stored | None:
    """What an object has come to."""
    files = files_in(place)
    return run(files, read_newest(sorted(files.carry_out(Epochs()), reverse=True)))


def in_stored(place: str, stored: Stored, function: Callable[[Pool], T]) -> T:
    """What a function says of a stored pool.

    Raises:
        EnvironmentProblem: that can not be read here.
    """
    told = elsewhere(partial(_with_pool, function, stored))
    if isinstance(told, str):
        raise EnvironmentProblem(f"the objects in {without_keys(place)} can not be read here: {told}")
    return told[0]


def _with_pool(function: Callable[[Pool], T], stored: Stored) -> tuple[T]:
    return (function(_replayed(shape_for(NO_LIMIT), stored)[0]),)


def listed(found: Iterable[str]) -> str:
    """The first of some names, in one line."""
    shown = [name if name.isprintable() else repr(name) for name in sorted(found)[: NAMED + 1]]
    return ", ".join(shown[:NAMED]) + (" and more" if len(shown) > NAMED else "") or "none"


def read_names(place: str) -> dict[str, str]:
    """The names of the members of a stored pool, and their kinds."""
    return {} if (stored := read_last(place)) is None else in_stored(place, stored, kinds)


def stored_names(place: str) -> dict[str, str]:
    """The same for who asks often."""
    files = files_in(place)
    return _stored_names(
        place, tuple(sorted(files.carry_out(Epochs()))), int(time.monotonic() / STALE) if _lives(files) else -1
    )


def _lives(files: StorageFiles) -> bool:
    return (sign := last_sign(files)) is not None and sign.time > time.time() - STALE


@lru_cache(maxsize=64)
def _stored_names(place: str, epochs: tuple[int, ...], period: int) -> dict[str, str]:
    """They are read again if the pool has run since, and every few seconds while it runs in another cluster."""
    return read_names(place)


def kinds(pool: Pool) -> dict[str, str]:
    """The kinds of all members, by their names."""
    return {record.name: record.kind for record in pool.records.values()}


def replay_pool(shape: LogShape, stored: Stored, without: Sequence[str] = ()) -> Snapshot:
    """A stored pool as the first snapshot of another epoch, ``without`` the members of these names."""
    pool, time = _replayed(shape, stored)
    for record in filter(None, map(pool.named, without)):
        pool.remove(record.origin)
    return Snapshot(POOL, NO_CODE, pool.snapshot(), b"", time, origin=read_snapshot(stored.state).origin)


def _replayed(shape: LogShape, stored: Stored) -> tuple[Pool, int]:
    """The pool after all that is stored, and the time of that."""
    snapshot = read_snapshot(stored.state)
    if other_python := snapshot.python != PYTHON:
        expect_no_code(None)
    pool = Pool(pool_loading(ObjectModules()))
    pool.restore(snapshot.first or EMPTY)
    pool.packs = False
    time = carry_out(pool, shape, stored, snapshot)
    if other_python:  # later snapshots say that they are of this version, so no code of the other one may be left
        for origin, record in pool.records.items():
            leaves, record.leaves = record.leaves, ""
            if record.watched and (member := pool.wake(origin)) is not None:
                member.keep(without_code(member.pickled()))
            record.leaves = leaves
        for key, pooled in pool.classes.items():
            code = msgspec.structs.replace(read_code(pooled.code), kind=dumps(pool.load(pooled.code, False)))
            pool.classes[key] = msgspec.structs.replace(pooled, code=ENCODE(code))
    return pool, time


def alone(pool: Pool, name: str, settings: Settings | None) -> tuple[Description, Snapshot] | None:
    """A member as an object of its own is stored; None: there is no such member.

    Args:
        settings: of the pool.
    """
    if (record := pool.named(name)) is None:
        return None
    record.leaves = ""
    member = pool.wake(record.origin)
    assert member is not None
    member.use_modules()
    first = join_snapshot(b"", member.packed(), member.mail.snapshot())
    code = read_code(member.pooled.code)
    begins = Snapshot(record.kind, code, first, b"", record.used, record.atomic, origin=record.origin)
    return Description(name, record.kind, settings_of(record, settings)), begins


def exported(export: bytes, settings: Settings | None) -> tuple[Description, Snapshot] | None:
    """The same of a member that a pool has exported."""
    record, pooled = read_export(export)
    pool = Pool(pool_loading(ObjectModules()))
    pool.add(record, pooled)
    return alone(pool, record.name, settings)


def settings_of(record: MemberRecord, pool: Settings | None) -> Settings:
    """Those of a member that gets processes of its own."""
    most = NO_LIMIT if record.state_bytes == shape_for(NO_LIMIT).limit else record.state_bytes
    own = msgspec.structs.replace(pool or USUAL, state_bytes=most, atomic=record.atomic)
    return msgspec.structs.replace(own, ttl=record.ttl)


USUAL = Settings(3, 3, None, NO_LIMIT, {}, {}, False)
"""The settings of a pool, and of an object that says nothing else."""
