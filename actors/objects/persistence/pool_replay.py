"""Pooled actors outside the pool's processes: in the storage, and on their way to processes of their own.

All of this runs user code, so it runs in a process of its own. It needs no Ray.
"""

from __future__ import annotations

import logging
import re
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import TypeVar

import msgspec

from rayrdma.actors.objects.code.bundle import NO_CODE, read_code
from rayrdma.actors.objects.code.cross_version import dumps, expect_no_code, without_code
from rayrdma.actors.objects.code.importer import ObjectModules, pool_loading
from rayrdma.actors.objects.common.subprocess_call import StepAborted, begin_step, elsewhere
from rayrdma.actors.objects.persistence.records import (
    PYTHON,
    Description,
    Snapshot,
    last_sign,
    read_description,
    read_snapshot,
)
from rayrdma.actors.objects.persistence.replay import (
    LOADING,
    SAVING,
    STEP_TIMEOUT_S,
    apply_batches,
    replay,
    start_replay,
    warn_unverified,
)
from rayrdma.actors.objects.spec.limits import NO_LIMIT, POOL_SHAPE, shape_for
from rayrdma.actors.objects.spec.settings import POOL, Settings
from rayrdma.model.errors import EnvironmentProblem, RayrdmaError
from rayrdma.model.regions import ENCODE
from rayrdma.replication.consensus.interface import OtherCode
from rayrdma.replication.consensus.outages import downtime_ns
from rayrdma.replication.lifecycle.replay import Replay
from rayrdma.replication.pools.member_record import MemberRecord, PooledClass
from rayrdma.replication.pools.pool_machine import EMPTY, Pool
from rayrdma.replication.state_machine.outcomes import ReplayDiffers, remedy
from rayrdma.replication.state_machine.snapshot_format import join_snapshot
from rayrdma.storage.files import files_in, run
from rayrdma.storage.journal import SignOfLife, Stored
from rayrdma.storage.journal_reader import read_newest
from rayrdma.storage.operations import Epochs
from rayrdma.storage.paths import place_of, without_keys

T = TypeVar("T")
PREFIX = "rayrdma.pool."
"""The prefix of a pool's actor name. The name that users pass as ``pool=`` follows it."""
POOL_NAME_PATTERN = r"[A-Za-z0-9-]{1,60}"
"""The valid values of ``pool=``."""
NAMED = 20
"""So many objects an error names."""
STALE = 10.0
"""Seconds for which a process relies on the names that it has read of a pool that runs elsewhere."""

_FOLDER = re.compile(r"(?m)^rayrdma-pool-([\w-]+)-[0-9a-f]{12}$")

logger = logging.getLogger(__name__)
_names_read: dict[str, tuple[tuple[list[int], SignOfLife | None], float, dict[str, str]]] = {}
read_export = msgspec.msgpack.Decoder(tuple[MemberRecord, PooledClass]).decode


def stored_pools(storage_path: str, ended: bool = False) -> dict[str, str]:
    """The places of the pools that are stored there, by their names; with ``ended`` also of those that were."""
    folders = _FOLDER.findall("\n".join(files_in(storage_path).names() or ()))
    places = {PREFIX + pool: place_of(storage_path, PREFIX + pool) for pool in folders}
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


def in_stored(place: str, stored: Stored, function: Callable[[Pool], T], verify: bool = True) -> T:
    """Return the value of a function of a stored pool.

    Args:
        verify: whether the function depends on the states of the actors, and not only on which actors exist.
    Raises:
        EnvironmentProblem: the pool cannot be opened here.
    """
    told = elsewhere(partial(_with_pool, function, stored, _pool_name(place), verify))
    if isinstance(told, str):
        raise EnvironmentProblem(f"the actors in {without_keys(place)} cannot be opened here: {told}")
    return told[0]


def _pool_name(place: str) -> str:
    return PREFIX + "".join(_FOLDER.findall(without_keys(place).rpartition("/")[2]))


def _with_pool(function: Callable[[Pool], T], stored: Stored, name: str, verify: bool) -> tuple[T]:
    pool, _ = _verified(stored, name) if verify else _replayed(stored)
    begin_step(LOADING, STEP_TIMEOUT_S)
    try:
        return (function(pool),)
    except RayrdmaError as error:
        raise SystemExit(str(error)) from error


def listed(found: Iterable[str]) -> str:
    """The first of some names, in one line."""
    shown = [name if name.isprintable() else repr(name) for name in sorted(found)[: NAMED + 1]]
    return ", ".join(shown[:NAMED]) + (" and more" if len(shown) > NAMED else "") or "none"


def read_names(place: str) -> dict[str, str]:
    """The names of the members of a stored pool, and their kinds."""
    return {} if (stored := read_last(place)) is None else in_stored(place, stored, kinds, verify=False)


def stored_names(place: str) -> dict[str, str]:
    """Return `read_names`, cached until the pool runs again. While it runs elsewhere, the result may be `STALE`."""
    files = files_in(place)
    epochs, sign = sorted(files.carry_out(Epochs())), last_sign(files)
    if place in _names_read:
        (known_epochs, known_sign), read_at, names = _names_read[place]
        if known_epochs == epochs and (known_sign == sign or time.monotonic() < read_at + STALE):
            return names
    _names_read[place] = (epochs, sign), time.monotonic(), (names := read_names(place))
    return names


def kinds(pool: Pool) -> dict[str, str]:
    """The kinds of all members, by their names."""
    return {record.name: record.kind for record in pool.records.values()}


def troubles(pool: Pool) -> dict[str, tuple[str, str]]:
    """Return the class of each actor, and why it cannot be opened here, if so, by name."""
    found = {}
    for origin, record in pool.records.items():
        trouble = ""
        if record.watched:
            begin_step(f"loading the state of {record.name!r}", STEP_TIMEOUT_S)
            try:
                pool.wake(origin)
            except OtherCode as error:
                trouble = str(error)
        found[record.name] = record.kind, trouble
    return found


def replay_elsewhere(name: str, place: str, stored: Stored, accept: str = "", without: Sequence[str] = ()) -> Snapshot:
    """Replay a stored actor or pool in another process, and return it as the first snapshot of another epoch.

    Args:
        accept: the name of an actor or of the pool, whose replay may differ from the acknowledged calls.
        without: names of pooled actors to leave out.
    Raises:
        EnvironmentProblem: it cannot be restored faithfully here.
    """
    snapshot = read_snapshot(stored.state)
    if snapshot.kind == POOL:
        told = elsewhere(partial(replay_pool, stored, name, accept, without))
        if isinstance(told, StepAborted) and told.step == SAVING:  # P3: one actor must not block the others' restore
            told = elsewhere(partial(replay_pool, stored, name, accept, without, packs=False))
    else:
        told = elsewhere(partial(replay, shape_for(NO_LIMIT), stored, name, bool(accept)))
    if isinstance(told, str):
        other = f"; it was stored by Python {snapshot.python}" if snapshot.python != PYTHON else ""
        raise EnvironmentProblem(
            f"{name!r} is stored in {without_keys(place)}, but cannot be opened here: {told}{other}"
        )
    return told


def replay_pool(
    stored: Stored, name: str, accept: str = "", without: Sequence[str] = (), packs: bool = True
) -> Snapshot:
    """Return a stored pool as the first snapshot of another epoch. See `replay_elsewhere`.

    Args:
        packs: whether to pickle the actors' states. Otherwise their records keep the calls that were replayed.
    """
    pool, replayed = _verified(stored, name, accept, without)
    warn_unverified(name, replayed)
    for record in filter(None, map(pool.named, without)):
        pool.remove(record.origin)
    for record in pool.records.values():  # the next epoch starts without these outages
        if record.ttl:
            record.used += downtime_ns(replayed.outages, record.used)
    if packs:  # calls that stay in a record would be executed again later, perhaps under other libraries
        begin_step(SAVING, STEP_TIMEOUT_S)
        pool.packs = True
        unpacked = (origin for origin, record in pool.records.items() if record.since or record.deferred)
        for origin in [*pool.awake, *unpacked]:
            with suppress(OtherCode):  # its calls report why it cannot be loaded
                if (member := pool.wake(origin)) is not None:
                    pool.pack(member)
    return Snapshot(POOL, NO_CODE, pool.snapshot(), b"", replayed.time, origin=read_snapshot(stored.state).origin)


def _verified(stored: Stored, name: str, accept: str = "", without: Sequence[str] = ()) -> tuple[Pool, Replay]:
    """Replay a pool so that no difference from the acknowledged calls is hidden.

    An actor whose replay differs keeps its calls in its record and refuses new ones, while the others continue (P3).
    If the difference may have reached other actors, the whole pool is refused.
    """

    def is_accepted(record: MemberRecord | None) -> bool:
        return accept == name or (record is not None and record.name in (accept, *without))

    withheld: set[str] = set()
    while True:
        try:
            pool, replayed = _replayed(stored, withheld, is_accepted)
        except ReplayDiffers as error:  # a neighbour has called an actor that is withheld
            raise SystemExit(f"{error.difference}; {remedy(name)}") from error
        differences = replayed.differences()
        refused = {origin: each for origin, each in differences.items() if not is_accepted(pool.records.get(origin))}
        if not refused:
            break
        if shared := [each for origin, each in refused.items() if origin in withheld or origin not in pool.records]:
            raise SystemExit(f"{shared[0]}; {remedy(name)}")
        withheld |= refused.keys()
    for difference in differences.values() if accept else ():
        logger.warning("accepted for %r: %s", accept, difference)
    if (record := pool.named(accept)) is not None:
        try:
            pool.wake(record.origin)
        except OtherCode as error:  # nothing was replayed, so there is nothing to accept
            raise SystemExit(f"{error}; install what it needs here") from error
    return pool, replayed


def _replayed(
    stored: Stored, withheld: Iterable[str] = (), is_accepted: Callable[[MemberRecord], bool] = lambda record: False
) -> tuple[Pool, Replay]:
    """Return the pool after all that is stored.

    Args:
        withheld: the ids of actors whose calls are kept in their records instead of being executed.
    """
    snapshot = read_snapshot(stored.state)
    if other_python := snapshot.python != PYTHON:
        expect_no_code(None)
    begin_step(LOADING, STEP_TIMEOUT_S)
    pool = Pool(pool_loading(ObjectModules()))
    pool.restore(snapshot.first or EMPTY)
    pool.packs = False
    pool.notes.suspects = dict.fromkeys(withheld, "its replay differs")
    replayed = start_replay(pool, POOL_SHAPE, snapshot)
    unavailable = [record for record in pool.records.values() if record.deferred]
    for record in unavailable:
        if record.outcomes and is_accepted(record):
            _accept_withheld(pool, record)
    apply_batches(replayed, stored, snapshot)
    pool.notes.suspects = {}
    for record in unavailable:  # the time in which an actor refused its calls does not count against its ttl
        record.used = max(record.used, replayed.time)
    if other_python:  # later snapshots say that they are of this version, so no code of the other one may be left
        begin_step(LOADING, STEP_TIMEOUT_S)
        for origin, record in pool.records.items():
            leaves, record.leaves = record.leaves, ""
            if record.watched and (member := pool.wake(origin)) is not None:
                member.keep(without_code(member.pickled()))
            record.leaves = leaves
        for key, pooled in pool.classes.items():
            code = msgspec.structs.replace(read_code(pooled.code), kind=dumps(pool.load(pooled.code, False)))
            pool.classes[key] = msgspec.structs.replace(pooled, code=ENCODE(code))
    return pool, replayed


def _accept_withheld(pool: Pool, record: MemberRecord) -> None:
    """Accept the calls that an earlier restore has withheld from an actor, and log how they differ."""
    try:
        pool.wake(record.origin)
    except ReplayDiffers as error:
        logger.warning("accepted for %r: %s", record.name, error.reason)
        pool.accept_replay(record)
    except OtherCode:  # it cannot be loaded here, so its calls stay withheld, with their outcomes
        pass


def alone(pool: Pool, name: str, settings: Settings | None) -> tuple[Description, Snapshot] | None:
    """A member as an object of its own is stored; None: there is no such member.

    Args:
        settings: of the pool.
    """
    if (record := pool.named(name)) is None:
        return None
    record.leaves = ""
    try:
        member = pool.wake(record.origin)
    except ReplayDiffers as error:
        raise EnvironmentProblem(f"{error.difference}; back up its pool, which `rayrdma ls` lists") from error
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
