"""What is stored of objects, for who has no Ray: what there is, copies of it, and the way back."""

from __future__ import annotations

import time
import uuid
from pathlib import Path

import msgspec

from rayrdma.actors.objects.stored_object import (
    Description,
    Snapshot,
    expect_dead,
    last_sign,
    read_description,
    read_snapshot,
)
from rayrdma.model.errors import EnvironmentProblem, NotWritten, UsageError
from rayrdma.model.regions import ENCODE, Record
from rayrdma.replication.entries import read_batch
from rayrdma.replication.epochs import (
    Claim,
    Epochs,
    Get,
    Incomplete,
    Put,
    SignOfLife,
    Stored,
    claim,
    give_up,
    keep,
    read_at,
    read_newest,
)
from rayrdma.transports.storage_files import Folder, StorageProblem, files_in, run
from rayrdma.transports.storage_places import place_of, places_in, without_keys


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
    """All that are stored there. All of each is read, to see what is damaged.

    Raises:
        UsageError: there is no such folder.
    """
    return [found for place in places_in(storage_path) if (found := _look_at(place)) is not None]


def _look_at(place: str) -> StoredObject | None:
    """The object that is stored there; None: it was stopped."""
    found = StoredObject(place.partition("?")[0].rpartition("/")[2])
    try:
        if (about := read_description(place)) is None:
            return None
        sign = last_sign(files_in(place)) or SignOfLife("", 0, 0.0)
        if not place.partition("?")[0].endswith(own := place_of("/", about.name)):
            trouble = f"nobody finds {about.name!r} in a folder of this name; call it {own[1:]}"
            return msgspec.structs.replace(found, kind=about.kind, seen=sign.time, host=sign.host, trouble=trouble)
        found = StoredObject(about.name, about.kind, sign.time, sign.host)
        _read_last(place)
    except EnvironmentProblem as error:
        found = msgspec.structs.replace(found, trouble=str(error))
    return found


def _read_last(place: str) -> Stored | None:
    """What an object has come to."""
    files = files_in(place)
    return run(files, read_newest(sorted(files.carry_out(Epochs()), reverse=True)))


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
    place = place_of(storage_path, name)
    about = read_description(place)
    if about is None:
        there = ", ".join(stored.name for stored in stored_objects(storage_path))
        raise UsageError(f"there is no object {name!r} in {without_keys(storage_path)}; there are {there or 'none'}")
    try:
        if at is None:
            stored = _read_last(place)
        else:
            stored = run(files_in(place), read_at(at, lambda batch: read_batch(batch).time / 1e9))
    except Incomplete as error:
        older = "" if at else "; what it was before may be there: say --at with a time"
        raise EnvironmentProblem(f"{name!r} can not be copied: {error}{older}") from error
    if stored is None:
        raise UsageError(f"{name!r} was not there at that time, or that is not kept any more")
    snapshot = read_snapshot(stored.state)
    snapshot = msgspec.structs.replace(snapshot, batches=(*snapshot.batches, *stored.batches))
    content = ENCODE(Backup(about, stored.slot + len(stored.batches), snapshot))
    try:
        Folder(file.absolute().parent).carry_out(Put(file.name, content))
    except StorageProblem as error:
        raise NotWritten(f"can not write {file}: {error}") from error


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
    if not replace and read_description(place) is not None:
        where = without_keys(storage_path)
        raise UsageError(f"{name!r} is stored in {where} already; back it up, and say --replace to have this one")
    files, nonce = files_in(place), uuid.uuid4().hex
    expect_dead(name, files, "end that one first, stop() the object there, or restore under another name")
    about = msgspec.structs.replace(backup.about, name=name)
    epoch, _ = run(files, claim(nonce, Claim(time.time(), ENCODE(about)), anew=True))
    try:
        run(files, keep(epoch, backup.slot, ENCODE(backup.snapshot)))
    except EnvironmentProblem:
        run(files, give_up(epoch, nonce))
        raise
