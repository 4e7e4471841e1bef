"""What is stored of objects, for who has no Ray: what there is, copies of it, and the way back."""

from __future__ import annotations

import os
import re
import time
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path

import msgspec

from rayrdma.actors.objects.persistence.pool_replay import (
    POOL_NAME_PATTERN,
    PREFIX,
    alone,
    in_stored,
    is_stored,
    kinds,
    listed,
    read_last,
    read_names,
    replay_elsewhere,
    stored_pools,
    troubles,
)
from rayrdma.actors.objects.persistence.records import (
    Description,
    Snapshot,
    expect_dead,
    last_sign,
    read_description,
    read_snapshot,
)
from rayrdma.actors.objects.spec.settings import POOL
from rayrdma.model.errors import EnvironmentProblem, NotWritten, UsageError
from rayrdma.model.regions import ENCODE, Record
from rayrdma.replication.lifecycle.replay import read_stored_batch
from rayrdma.storage.epochs import claim, give_up
from rayrdma.storage.files import Folder, StorageProblem, files_in, run
from rayrdma.storage.journal import Claim, Incomplete, SignOfLife, Stored
from rayrdma.storage.journal_reader import read_at
from rayrdma.storage.journal_writer import keep
from rayrdma.storage.operations import Get, Put
from rayrdma.storage.paths import place_of, places_in, without_keys

MAX_PARALLEL_CHECKS = 4


class StoredObject(msgspec.Struct, frozen=True):
    """An object that is stored.

    Attributes:
        kind: its class.
        seen: when a cluster last said that it has the object, in seconds since 1970; 0: none has.
        host: of that cluster.
        trouble: why no cluster can go on with it.
    """

    name: str
    kind: str = ""
    seen: float = 0.0
    host: str = ""
    trouble: str = ""


class Backup(Record, frozen=True):
    """What a backup has.

    Attributes:
        slot: the last one in it.
    """

    about: Description
    slot: int
    snapshot: Snapshot


_read_backup = msgspec.msgpack.Decoder(Backup).decode


def stored_objects(storage_path: str) -> list[StoredObject]:
    """Return all actors that are stored there. Each is restored in a process of its own, to see whether that works.

    Raises:
        UsageError: there is no such folder.
    """
    with ThreadPoolExecutor(min(MAX_PARALLEL_CHECKS, os.cpu_count() or 1)) as checks:
        return [each for found in checks.map(_check, places_in(storage_path)) for each in found]


def _check(place: str) -> list[StoredObject]:
    """Return the actor that is stored there, or the pool and its actors; nothing if it was stopped."""
    found = StoredObject(place.partition("?")[0].rpartition("/")[2])
    members: dict[str, tuple[str, str]] = {}
    try:
        if (about := read_description(place)) is None:
            return []
        sign = last_sign(files_in(place)) or SignOfLife("", 0, 0.0)
        if not place.partition("?")[0].endswith(own := place_of("/", about.name)):
            trouble = f"nobody finds {about.name!r} in a folder of this name; call it {own[1:]}"
            return [msgspec.structs.replace(found, kind=about.kind, seen=sign.time, host=sign.host, trouble=trouble)]
        found = StoredObject(about.name, about.kind, sign.time, sign.host)
        if (stored := read_last(place)) is None:
            return []
        if about.kind == POOL:
            members = _check_members(place, stored)
        else:
            replay_elsewhere(about.name, place, stored)
    except EnvironmentProblem as error:
        return [msgspec.structs.replace(found, trouble=str(error))]
    if about.kind == POOL and "" in members:
        found = msgspec.structs.replace(found, trouble=members.pop("")[1])
    return [
        found,
        *(StoredObject(name, kind, found.seen, found.host, why) for name, (kind, why) in sorted(members.items())),
    ]


def _check_members(place: str, stored: Stored) -> dict[str, tuple[str, str]]:
    """Return what `troubles` does. If the pool as a whole cannot be opened, the reason is under the empty name."""
    try:
        return in_stored(place, stored, troubles)
    except EnvironmentProblem as error:
        names = in_stored(place, stored, kinds, verify=False)
        return {"": (POOL, str(error)), **{name: (kind, "see its pool") for name, kind in names.items()}}


def stored_actor_names(storage_path: str) -> list[str]:
    """Return the names of all stored actors, without checking them."""
    names = []
    for place in places_in(storage_path):
        with suppress(EnvironmentProblem):  # `rayrdma ls` reports the damage
            if (about := read_description(place)) is not None:
                names += [about.name, *(read_names(place) if about.kind == POOL else ())]
    return names


def back_up(storage_path: str, name: str, file: Path, at: float | None = None, force: bool = False) -> None:
    """Copy an object to a file. It may be in use.

    Args:
        at: the time of the state, in seconds since 1970; None: the last one.
        force: whether there may be such a file, which is replaced.
    Raises:
        EnvironmentProblem: what is stored is damaged.
        NotWritten: the file can not be written.
        UsageError: there is no such object, or what it was then is not kept.
    """
    if not (folder := file.absolute().parent).is_dir():
        raise NotWritten(f"can not write {file}: there is no folder {folder}")
    if file.exists() and not file.is_file():  # as /dev/null, which root could replace
        raise NotWritten(f"can not write {file}: it is no file")
    if file.exists() and not force:
        raise UsageError(f"{file} is there already; take another name, or say --force to replace it")
    if name.startswith(PREFIX):  # its Ray calls it by its storage, too
        name = PREFIX + name.removeprefix(PREFIX).partition(".")[0]
    try:
        backup = _own_backup(storage_path, name, at) or _member_backup(storage_path, name, at)
    except Incomplete as error:
        older = "" if at else "; what it was before may be there: say --at with a time"
        raise EnvironmentProblem(f"{name!r} can not be copied: {error}{older}") from error
    if backup is None:
        if name in (there := stored_actor_names(storage_path)):
            raise UsageError(f"{name!r} was not there at that time, or that is not kept any more")
        raise UsageError(f"there is no object {name!r} in {without_keys(storage_path)}; there are {listed(there)}")
    content = ENCODE(backup)
    try:
        Folder(file.absolute().parent).carry_out(Put(file.name, content))
    except StorageProblem as error:
        raise NotWritten(f"can not write {file}: {error}") from error


def _read(place: str, at: float | None) -> Stored | None:
    if at is None:
        return read_last(place)
    return run(files_in(place), read_at(at, lambda batch: read_stored_batch(batch)[0].time / 1e9))


def _own_backup(storage_path: str, name: str, at: float | None) -> Backup | None:
    """That of an object which has a folder of its own."""
    place = place_of(storage_path, name)
    if (about := read_description(place)) is None or (stored := _read(place, at)) is None:
        return None
    snapshot = read_snapshot(stored.state)
    snapshot = msgspec.structs.replace(snapshot, batches=(*snapshot.batches, *stored.batches))
    return Backup(about, stored.slot + len(stored.batches), snapshot)


def _member_backup(storage_path: str, name: str, at: float | None) -> Backup | None:
    """That of an object in a pool. It has the object as if that were alone."""
    for place in stored_pools(storage_path).values():
        if (about := read_description(place)) is not None and (stored := _read(place, at)) is not None:
            found = in_stored(place, stored, partial(alone, name=name, settings=about.settings))
            if found is not None:
                return Backup(found[0], 0, found[1])
    return None


def restore(storage_path: str, name: str, file: Path, replace: bool = False) -> None:
    """Store what is in a backup under a name, for the next cluster that asks for it.

    Args:
        replace: whether there may be such an object. It must not be alive.
    Raises:
        EnvironmentProblem: the file is damaged, or another version wrote it; or a cluster has the object.
        UsageError: there is such an object, or it is to have no name.
    """
    if not name:
        raise UsageError("a stored object is found by its name; give it one")
    try:
        (content,) = Folder(file.absolute().parent).carry_out(Get(file.name))
        backup = _read_backup(content)
    except (TypeError, ValueError, msgspec.DecodeError) as error:
        raise EnvironmentProblem(f"{file} is no whole backup; take another copy of it") from error
    place = place_of(storage_path, name)
    if (backup.about.kind == POOL) != name.startswith(PREFIX):
        raise UsageError(f"the names of pools begin with {PREFIX}, and no others; {file} has a {backup.about.kind}")
    if backup.about.kind == POOL:
        _expect_free_names(storage_path, name, backup)
    pools = [pool for pool in stored_pools(storage_path).values() if name in read_names(pool)]
    if not replace and (pools or read_description(place) is not None):
        where = without_keys(storage_path)
        raise UsageError(f"{name!r} is stored in {where} already; back it up, and say --replace to have this one")
    for each in place, *pools:
        expect_dead(name, files_in(each), "end that one first, stop() the object there, or restore under another name")
    begin_with(place, msgspec.structs.replace(backup.about, name=name), lambda _: (backup.slot, backup.snapshot), True)
    for pool in pools:  # where it would be found first
        about = read_description(pool)
        assert about is not None
        begin_with(pool, about, partial(_without, about.name, pool, name), False)


def _expect_free_names(storage_path: str, name: str, backup: Backup) -> None:
    """See that a pool which is to be restored under a name has no object whose name another one has there."""
    if not re.fullmatch(POOL_NAME_PATTERN, name.removeprefix(PREFIX)):
        raise UsageError(f"the name of a pool is {PREFIX} and up to 60 letters, digits and hyphens, not {name!r}")
    members = in_stored(name, Stored(0, backup.slot, ENCODE(backup.snapshot), (), {}), kinds, verify=False)
    others = {each for pool, place in stored_pools(storage_path).items() if pool != name for each in read_names(place)}
    if twice := [member for member in members if member in others or is_stored(place_of(storage_path, member))]:
        raise UsageError(
            f"other objects in {without_keys(storage_path)} have names of this pool's: {listed(twice)}; stop them, or "
            "restore it to another storage"
        )


def _without(pool: str, place: str, name: str, stored: Stored | None) -> tuple[int, Snapshot]:
    """Return a stored pool without one of its actors."""
    assert stored is not None
    return 0, replay_elsewhere(pool, place, stored, without=[name])


def begin_with(
    place: str, about: Description, first: Callable[[Stored | None], tuple[int, Snapshot]], anew: bool
) -> None:
    """Store another epoch, for which ``first`` gives a slot and a snapshot. It gets what is stored, unless ``anew``."""
    files, nonce = files_in(place), uuid.uuid4().hex
    epoch, stored = run(files, claim(nonce, Claim(time.time(), ENCODE(about)), anew))
    try:
        slot, snapshot = first(stored)
        run(files, keep(epoch, slot, ENCODE(snapshot)))
    except BaseException:
        with suppress(EnvironmentProblem):  # the first error is the one to report
            run(files, give_up(epoch, nonce))
        raise
