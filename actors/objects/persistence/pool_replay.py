"""Finds and replays stored pools, and converts pooled actors to the format of stand-alone ones.

A replay runs user code, so it happens in a subprocess, where `SystemExit` reports a one-line error to the parent. An
*epoch* is a period in which one cluster owns the pool or actor. This module needs no Ray.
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
"""The maximum number of actor names that an error message lists."""
STALE = 10.0
"""How long `stored_names` may return cached names for a pool that is running in another cluster."""

_FOLDER = re.compile(r"(?m)^rayrdma-pool-([\w-]+)-[0-9a-f]{12}$")

logger = logging.getLogger(__name__)
_names_read: dict[str, tuple[tuple[list[int], SignOfLife | None], float, dict[str, str]]] = {}
read_export = msgspec.msgpack.Decoder(tuple[MemberRecord, PooledClass]).decode


def stored_pools(storage_path: str, ended: bool = False) -> dict[str, str]:
    """Return the path of each pool in a storage path, by name. With ``ended``, include pools that were stopped."""
    folders = _FOLDER.findall("\n".join(files_in(storage_path).names() or ()))
    paths = {PREFIX + pool: place_of(storage_path, PREFIX + pool) for pool in folders}
    return {name: path for name, path in paths.items() if ended or is_stored(path)}


def is_stored(path: str) -> bool:
    """Return whether an actor or pool is stored at a path, even a damaged one."""
    try:
        return read_description(path) is not None
    except EnvironmentProblem:  # something is stored but damaged; the code that reads it will report that
        return True


def read_last(path: str) -> Stored | None:
    """Return the latest stored state of the actor or pool at a path, or None if nothing is stored."""
    files = files_in(path)
    return run(files, read_newest(sorted(files.carry_out(Epochs()), reverse=True)))


def in_stored(path: str, stored: Stored, function: Callable[[Pool], T], verify: bool = True) -> T:
    """Replay a stored pool in a subprocess, call ``function`` on the pool there, and return the result.

    Args:
        verify: whether to check the replay against the acknowledged calls. Pass False if the function depends only on
            which actors exist, and not on their states.
    Raises:
        EnvironmentProblem: the pool cannot be opened on this host.
    """
    result = elsewhere(partial(_with_pool, function, stored, _pool_name(path), verify))
    if isinstance(result, str):
        raise EnvironmentProblem(f"the actors in {without_keys(path)} cannot be opened here: {result}")
    return result[0]


def _pool_name(path: str) -> str:
    return PREFIX + "".join(_FOLDER.findall(without_keys(path).rpartition("/")[2]))


def _with_pool(function: Callable[[Pool], T], stored: Stored, name: str, verify: bool) -> tuple[T]:
    pool, _ = _verified(stored, name) if verify else _replayed(stored)
    begin_step(LOADING, STEP_TIMEOUT_S)
    try:
        return (function(pool),)
    except RayrdmaError as error:
        raise SystemExit(str(error)) from error


def listed(names: Iterable[str]) -> str:
    """Return the first `NAMED` names in sorted order as one line for an error message, or "none"."""
    shown = [name if name.isprintable() else repr(name) for name in sorted(names)[: NAMED + 1]]
    return ", ".join(shown[:NAMED]) + (" and more" if len(shown) > NAMED else "") or "none"


def read_names(path: str) -> dict[str, str]:
    """Return the class name of each actor in a stored pool, by actor name."""
    return {} if (stored := read_last(path)) is None else in_stored(path, stored, kinds, verify=False)


def stored_names(path: str) -> dict[str, str]:
    """Return the class name of each actor in a stored pool, by actor name, cached until the pool runs again.

    While the pool is running in another cluster, the result may be up to `STALE` seconds old.
    """
    files = files_in(path)
    epochs, heartbeat = sorted(files.carry_out(Epochs())), last_sign(files)
    if path in _names_read:
        (known_epochs, known_heartbeat), read_at, names = _names_read[path]
        if known_epochs == epochs and (known_heartbeat == heartbeat or time.monotonic() < read_at + STALE):
            return names
    _names_read[path] = (epochs, heartbeat), time.monotonic(), (names := read_names(path))
    return names


def kinds(pool: Pool) -> dict[str, str]:
    """Return the class name of each actor in a pool, by actor name."""
    return {record.name: record.kind for record in pool.records.values()}


def troubles(pool: Pool) -> dict[str, tuple[str, str]]:
    """Try to load each actor of a pool. Return its class name and its load error (empty if none), by actor name."""
    found = {}
    for origin, record in pool.records.items():
        load_error = ""
        if record.watched:
            begin_step(f"loading the state of {record.name!r}", STEP_TIMEOUT_S)
            try:
                pool.wake(origin)
            except OtherCode as error:
                load_error = str(error)
        found[record.name] = record.kind, load_error
    return found


def replay_elsewhere(name: str, path: str, stored: Stored, accept: str = "", without: Sequence[str] = ()) -> Snapshot:
    """Replay a stored actor or pool in a subprocess, and return the result as the first snapshot of a new epoch.

    Args:
        accept: the name of an actor or of the pool whose replay may differ from the acknowledged calls; empty for none.
        without: the names of pooled actors to leave out.
    Raises:
        EnvironmentProblem: the replay fails on this host, or differs from the acknowledged calls.
    """
    snapshot = read_snapshot(stored.state)
    if snapshot.kind == POOL:
        result = elsewhere(partial(replay_pool, stored, name, accept, without))
        # Pickling one actor hung or crashed. Retry without pickling, because one actor must not block the others (P3).
        if isinstance(result, StepAborted) and result.step == SAVING:
            result = elsewhere(partial(replay_pool, stored, name, accept, without, packs=False))
    else:
        result = elsewhere(partial(replay, shape_for(NO_LIMIT), stored, name, bool(accept)))
    if isinstance(result, str):
        other = f"; it was stored by Python {snapshot.python}" if snapshot.python != PYTHON else ""
        raise EnvironmentProblem(
            f"{name!r} is stored in {without_keys(path)}, but cannot be opened here: {result}{other}"
        )
    return result


def replay_pool(
    stored: Stored, name: str, accept: str = "", without: Sequence[str] = (), packs: bool = True
) -> Snapshot:
    """Replay a stored pool in this process, and return the result as the first snapshot of a new epoch.

    Args:
        accept: the name of an actor or of the pool whose replay may differ from the acknowledged calls; empty for none.
        without: the names of actors to leave out.
        packs: whether to pickle the actors' states. Otherwise their records keep the calls that were replayed.
    """
    pool, replayed = _verified(stored, name, accept, without)
    warn_unverified(name, replayed)
    for record in filter(None, map(pool.named, without)):
        pool.remove(record.origin)
    # The next epoch will not know of these outages, so credit them to each ttl now.
    for record in pool.records.values():
        if record.ttl:
            record.used += downtime_ns(replayed.outages, record.used)
    if packs:  # calls that stay in a record would be executed again later, perhaps under other libraries
        begin_step(SAVING, STEP_TIMEOUT_S)
        pool.packs = True
        unpacked = (origin for origin, record in pool.records.items() if record.since or record.deferred)
        for origin in [*pool.awake, *unpacked]:
            with suppress(OtherCode):  # skip an actor that cannot be loaded; calls to it will report why
                if (member := pool.wake(origin)) is not None:
                    pool.pack(member)
    return Snapshot(POOL, NO_CODE, pool.snapshot(), b"", replayed.time, origin=read_snapshot(stored.state).origin)


def _verified(stored: Stored, name: str, accept: str = "", without: Sequence[str] = ()) -> tuple[Pool, Replay]:
    """Replay a pool, and check each actor's results against the calls that were acknowledged.

    If an actor's replay differs, the pool is replayed again with that actor's calls *withheld*: they stay unexecuted in
    its record, and it rejects new calls, while the other actors continue (P3: actors fail independently). If the
    difference may have affected other actors, the whole pool is rejected with `SystemExit`.
    """

    def is_accepted(record: MemberRecord | None) -> bool:
        return accept == name or (record is not None and record.name in (accept, *without))

    withheld: set[str] = set()
    while True:
        try:
            pool, replayed = _replayed(stored, withheld, is_accepted)
        except ReplayDiffers as error:  # another actor in the pool called an actor whose calls are withheld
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
        except OtherCode as error:  # the actor's code cannot be loaded, so there is no replay to accept
            raise SystemExit(f"{error}; install the actor's dependencies on this host") from error
    return pool, replayed


def _replayed(
    stored: Stored, withheld: Iterable[str] = (), is_accepted: Callable[[MemberRecord], bool] = lambda record: False
) -> tuple[Pool, Replay]:
    """Load a pool's stored snapshot and apply the batches after it. Return the pool and the record of the replay.

    Args:
        withheld: the ids of actors whose calls are kept in their records instead of being executed.
        is_accepted: returns whether the operator accepts a differing replay of an actor's previously withheld calls.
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
    for record in unavailable:  # the time in which an actor rejected calls does not count against its ttl
        record.used = max(record.used, replayed.time)
    # The next snapshot is labelled with this Python version, so it must not contain the old version's bytecode.
    if other_python:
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
    """Execute the calls that an earlier restore withheld from an actor, accept the result, and log any difference."""
    try:
        pool.wake(record.origin)
    except ReplayDiffers as error:
        logger.warning("accepted for %r: %s", record.name, error.reason)
        pool.accept_replay(record)
    except OtherCode:  # the actor cannot be loaded here, so its calls stay withheld, with their outcomes
        pass


def alone(pool: Pool, name: str, settings: Settings | None) -> tuple[Description, Snapshot] | None:
    """Return a pooled actor's description and snapshot as a stand-alone actor, or None if it is not in the pool.

    Args:
        settings: the pool's settings, from which the actor's are derived.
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
    snapshot = Snapshot(record.kind, code, first, b"", record.used, record.atomic, origin=record.origin)
    return Description(name, record.kind, settings_of(record, settings)), snapshot


def exported(export: bytes, settings: Settings | None) -> tuple[Description, Snapshot] | None:
    """Return the description and snapshot, as a stand-alone actor, of an actor that a pool has exported."""
    record, pooled = read_export(export)
    pool = Pool(pool_loading(ObjectModules()))
    pool.add(record, pooled)
    return alone(pool, record.name, settings)


def settings_of(record: MemberRecord, pool: Settings | None) -> Settings:
    """Return a pooled actor's settings as a stand-alone actor: its pool's, with its own limit, atomicity and ttl."""
    limit = NO_LIMIT if record.state_bytes == shape_for(NO_LIMIT).limit else record.state_bytes
    own = msgspec.structs.replace(pool or USUAL, state_bytes=limit, atomic=record.atomic)
    return msgspec.structs.replace(own, ttl=record.ttl)


USUAL = Settings(3, 3, None, NO_LIMIT, {}, {}, False)
"""The settings of a pool, and of an actor that was created without options."""
