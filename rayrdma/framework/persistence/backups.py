"""Lists, backs up and restores stored actors. It also repairs those that cannot be opened. None of this needs Ray.

A stand-alone actor has its own directory in the storage path, and a pool's members are stored together in the pool's
directory. A stored state is a snapshot and the batches of calls after it, one for each slot of the log.
"""

from __future__ import annotations

import os
import re
import time
import uuid
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path

import msgspec

from rayrdma.framework.core.lifecycle.replay import read_stored_batch
from rayrdma.framework.earlier.formats import LaterFormat
from rayrdma.framework.persistence.interrupted_moves import (
    list_current_members,
    read_current_members,
    was_stopped,
)
from rayrdma.framework.persistence.pool_listing import list_members
from rayrdma.framework.persistence.pool_replay import (
    POOL_NAME_PATTERN,
    POOL_NAME_PREFIX,
    as_stand_alone,
    call_on_stored_pool,
    format_name_list,
    is_stored,
    member_load_errors,
    read_member_classes,
    read_stored_state,
    replay_in_subprocess,
    stored_pools,
)
from rayrdma.framework.persistence.records import (
    Description,
    Snapshot,
    check_no_live_owner,
    read_description,
    read_last_description,
    read_last_heartbeat,
    read_snapshot,
    warn_of_damage,
)
from rayrdma.framework.spec.settings import POOL_KIND
from rayrdma.framework.storage.epochs import claim_epoch, withdraw_claim
from rayrdma.framework.storage.files import Folder, StorageProblem, open_storage_files, run_storage_steps
from rayrdma.framework.storage.journal import Claim, JournalIncomplete, SignOfLife, StoredState
from rayrdma.framework.storage.journal_reader import read_state_at
from rayrdma.framework.storage.journal_writer import write_snapshot
from rayrdma.framework.storage.operations import Get, Put
from rayrdma.framework.storage.paths import actor_path_of, display_path, list_actor_paths
from rayrdma.model.errors import EnvironmentProblem, NotWritten, UsageError
from rayrdma.model.regions import ENCODE, Record
from rayrdma.transports.blobs.blob import blob_in_heap
from rayrdma.transports.blobs.records import encode_record, record_decoder

MAX_PARALLEL_CHECKS = 4


class StoredActor(msgspec.Struct, frozen=True):
    """One entry of ``rayrdma ls``: a stored actor or pool. The field names are the keys of its JSON output.

    Attributes:
        name: the actor's full name. It is the directory's name instead if the actor's description is unreadable or the
            directory has been renamed.
        kind: the name of the actor's class.
        seen: when a cluster that owned the actor last wrote a heartbeat, in seconds since 1970; 0 if none has.
        host: the host that wrote that heartbeat.
        trouble: why the actor cannot be restored; empty if no reason was found.
    """

    name: str
    kind: str = ""
    seen: float = 0.0
    host: str = ""
    trouble: str = ""


class Backup(Record, frozen=True):
    """The content of a backup file.

    Attributes:
        about: the actor's name, class and settings.
        slot: the last slot of the log that the backup includes.
        snapshot: the actor's state, including the batches up to ``slot`` that must be replayed on top of it.
    """

    about: Description
    slot: int
    snapshot: Snapshot


_read_backup: Callable[[bytes], Backup] = record_decoder(Backup)


def list_stored_actors(storage_path: str, check: bool = False) -> list[StoredActor]:
    """Return all actors in a storage path, with any damage to their files.

    Args:
        check: whether to also replay each in a subprocess, to see if it can be restored. Only this runs stored code.
    Raises:
        UsageError: the storage path does not exist.
    """
    with ThreadPoolExecutor(min(MAX_PARALLEL_CHECKS, os.cpu_count() or 1)) as checks:
        entries = checks.map(partial(_check_stored_actor, replays=check), list_actor_paths(storage_path))
        return [each for found in entries for each in found]


def _check_stored_actor(path: str, replays: bool = False) -> list[StoredActor]:
    """Check the directory at ``path``, and return its entries for ``rayrdma ls``.

    A stand-alone actor has one entry, a pool has its own and one for each of its actors, and a stopped actor has none.
    """
    found = StoredActor(path.partition("?")[0].rpartition("/")[2])
    members: dict[str, tuple[str, str]] = {}
    try:
        if (description := read_description(path)) is None:
            return []
        heartbeat = read_last_heartbeat(open_storage_files(path)) or SignOfLife("", 0, 0.0)
        if not path.partition("?")[0].endswith(own := actor_path_of("/", description.name)):
            problem = f"{description.name!r} cannot be found under this directory name; rename it to {own[1:]}"
            return [
                msgspec.structs.replace(
                    found, kind=description.kind, seen=heartbeat.time, host=heartbeat.host, trouble=problem
                )
            ]
        found = StoredActor(description.name, description.kind, heartbeat.time, heartbeat.host)
        if (stored := _read_state(path, None)) is None:
            return []
        read_snapshot(stored.state)  # raises if a later release has stored it
        if description.kind == POOL_KIND and replays:
            members = _check_members(path, stored)
        elif description.kind == POOL_KIND:
            members = {name: (kind, "") for name, kind in list_current_members(path, stored).items()}
        elif replays:
            replay_in_subprocess(description.name, path, stored, is_check=True)
    except EnvironmentProblem as error:
        return [msgspec.structs.replace(found, trouble=str(error))]
    if description.kind == POOL_KIND and "" in members:
        found = msgspec.structs.replace(found, trouble=members.pop("")[1])
    return [
        found,
        *(StoredActor(name, kind, found.seen, found.host, why) for name, (kind, why) in sorted(members.items())),
    ]


def _check_members(path: str, stored: StoredState) -> dict[str, tuple[str, str]]:
    """Return the class name and the load error (empty if none) of each actor in a stored pool, by name.

    If the pool as a whole cannot be opened, its error is under the empty name.
    """
    try:
        return read_current_members(path, stored, member_load_errors)
    except EnvironmentProblem as error:
        names = list_current_members(path, stored)
        return {
            "": (POOL_KIND, str(error)),
            **{name: (kind, "its pool cannot be opened") for name, kind in names.items()},
        }


def stored_actor_names(storage_path: str) -> list[str]:
    """Return the names of all stored actors and pools, without checking that they can be restored."""
    names = []
    for path in list_actor_paths(storage_path):
        with suppress(EnvironmentProblem):  # skip a damaged actor, which `rayrdma ls` reports
            if (description := read_description(path)) is not None:
                stored = read_stored_state(path) if description.kind == POOL_KIND else None
                names += [description.name, *(() if stored is None else list_current_members(path, stored))]
    return names


def _current_member_names(path: str) -> list[str]:
    stored = read_stored_state(path)
    return [] if stored is None else [*list_current_members(path, stored)]


def back_up(storage_path: str, name: str, file: Path, at: float | None = None, force: bool = False) -> None:
    """Copy a stored actor or pool to a backup file. The actor may be running.

    Args:
        at: the time of the state to copy, in seconds since 1970; None for the latest state.
        force: whether to overwrite the file if it exists.
    Raises:
        EnvironmentProblem: the stored data is damaged.
        NotWritten: the file cannot be written.
        UsageError: the actor does not exist, its state at that time is not retained, or the file exists.
    """
    if not (folder := file.absolute().parent).is_dir():
        raise NotWritten(f"cannot write {file}: the directory {folder} does not exist")
    # The write renames a file to this path, which would replace even /dev/null.
    if file.exists() and not file.is_file():
        raise NotWritten(f"cannot write {file}: it is not a regular file")
    if file.exists() and not force:
        raise UsageError(f"{file} already exists; pass --force to overwrite it")
    # A running pool's name ends in a suffix that identifies its storage path. The pool is stored without that suffix.
    if name.startswith(POOL_NAME_PREFIX):
        name = POOL_NAME_PREFIX + name.removeprefix(POOL_NAME_PREFIX).partition(".")[0]
    try:
        backup = _stand_alone_backup(storage_path, name, at) or _pooled_backup(storage_path, name, at)
    except JournalIncomplete as error:
        hint = "" if at else "; pass --at with a time to back up an earlier state"
        raise EnvironmentProblem(f"cannot back up {name!r}: {error}{hint}") from error
    if backup is None:
        if name in (stored_names := stored_actor_names(storage_path)):
            raise UsageError(f"{name!r} did not exist at that time, or that state has expired; pass a later --at")
        if read_last_description(actor_path_of(storage_path, name)) is not None:
            raise UsageError(f"{name!r} has been stopped; pass --at with a time at which it existed")
        raise UsageError(
            f"there is no actor {name!r} in {display_path(storage_path)}; "
            f"stored actors: {format_name_list(stored_names)}"
        )
    content = bytes(encode_record(backup))  # self-contained, with each blob once
    try:
        Folder(file.absolute().parent).execute(Put(file.name, content))
    except StorageProblem as error:
        raise NotWritten(f"cannot write {file}: {error}") from error


def _read_state(path: str, at: float | None) -> StoredState | None:
    if at is None:
        stored = read_stored_state(path)
    else:
        steps = read_state_at(at, lambda data: read_stored_batch(data).batch.time / 1e9)
        stored = run_storage_steps(open_storage_files(path), steps)
    warn_of_damage(path, stored)
    return stored


def _read_actor(path: str, at: float | None) -> tuple[Description, StoredState] | None:
    """Return the description and the state of the actor or pool that was stored at a path at some time, if any."""
    description = read_description(path)
    if (stored := _read_state(path, at)) is None:
        return None
    # Prefer the latest options, unless the actor has been stopped, or another class has its name now.
    if description is None or description.kind != read_snapshot(stored.state).kind:
        description = read_last_description(path, stored.epoch)
    return None if description is None else (description, stored)


def _stand_alone_backup(storage_path: str, name: str, at: float | None) -> Backup | None:
    """Return a backup of the stand-alone actor or whole pool ``name``, as of the time ``at`` (None for the latest).

    Return None if ``name`` has no directory of its own, as is the case for a pooled actor, or if no state is stored for
    that time.
    """
    if (actor := _read_actor(actor_path_of(storage_path, name), at)) is None:
        return None
    description, stored = actor
    snapshot = read_snapshot(stored.state)
    snapshot = msgspec.structs.replace(snapshot, batches=(*snapshot.batches, *stored.batches))
    return Backup(description, stored.slot + len(stored.batches), snapshot)


def _pooled_backup(storage_path: str, name: str, at: float | None) -> Backup | None:
    """Return a backup of a pooled actor, in the format of a stand-alone actor, or None if no pool has the actor."""
    incomplete = None
    for path in stored_pools(storage_path, ended=at is not None).values():
        try:
            pool = _read_actor(path, at)
        except (JournalIncomplete, LaterFormat) as error:  # the actor may be in another pool
            incomplete = error
            continue
        if pool is None:
            continue
        description, stored = pool
        record = next((each for each in list_members(stored) if each.name == name), None)
        if record is None or (record.leaves and was_stopped(actor_path_of(storage_path, name), record.origin)):
            continue
        convert = partial(as_stand_alone, name=name, settings=description.settings)
        try:
            found = call_on_stored_pool(path, stored, convert)
        except EnvironmentProblem as error:  # a pool's backup needs neither a replay nor the network
            raise EnvironmentProblem(f"{error}; back up its pool, which `rayrdma ls` lists") from error
        if found is not None:
            about = msgspec.structs.replace(
                found[0], hash_seed=description.hash_seed, environment=description.environment
            )
            return Backup(about, 0, found[1])
    if incomplete is not None:
        raise incomplete
    return None


def restore(storage_path: str, name: str, file: Path, replace: bool = False) -> None:
    """Store a backup file's content as the actor ``name``. The next cluster that requests the actor starts from it.

    Args:
        replace: whether to replace a stored actor of that name. That actor must not be running.
    Raises:
        EnvironmentProblem: the file is damaged or in a newer format, or a running cluster owns the actor.
        UsageError: the name is invalid, or an actor of that name is stored and ``replace`` is false.
    """
    if not name:
        raise UsageError("the name is empty; pass the name under which to restore the actor")
    try:
        (content,) = Folder(file.absolute().parent).execute(Get(file.name))
        backup = _read_backup(content)
    except (TypeError, ValueError, msgspec.DecodeError) as error:
        raise EnvironmentProblem(f"{file} is not an intact backup; use another copy of the backup") from error
    path = actor_path_of(storage_path, name)
    if (backup.about.kind == POOL_KIND) != name.startswith(POOL_NAME_PREFIX):
        must = "must" if backup.about.kind == POOL_KIND else "must not"
        raise UsageError(
            f"{file} is a backup of a {backup.about.kind}, so the name {must} start with {POOL_NAME_PREFIX!r}"
        )
    if backup.about.kind == POOL_KIND:
        _check_pool_names_unused(storage_path, name, backup)
    pools = [pool for pool in stored_pools(storage_path).values() if name in read_member_classes(pool)]
    if not replace and (
        any(name in _current_member_names(pool) for pool in pools) or read_description(path) is not None
    ):
        where = display_path(storage_path)
        raise UsageError(f"{name!r} is already stored in {where}; back it up, then pass --replace to overwrite it")
    for each in path, *pools:
        check_no_live_owner(
            name, open_storage_files(each), "stop that cluster first, or the actor with stop(keep_history=True)"
        )
    about = _with_retention_of(read_last_description(path), backup.about)
    _write_new_epoch(path, msgspec.structs.replace(about, name=name), backup)
    for pool in pools:  # remove the replaced actor from its pool, or lookups would find it before the restored one
        description = read_description(pool)
        assert description is not None
        _write_new_epoch(pool, description, without=[name])


def _with_retention_of(replaced: Description | None, about: Description) -> Description:
    """Return a backup's description with at least the ``keep`` of the actor that it replaces, whose history stays."""
    if replaced is None or replaced.settings is None or about.settings is None:
        return about
    if (replaced.settings.keep or 0) <= (about.settings.keep or 0):
        return about
    return msgspec.structs.replace(about, settings=msgspec.structs.replace(about.settings, keep=replaced.settings.keep))


def _check_pool_names_unused(storage_path: str, name: str, backup: Backup) -> None:
    """Raise UsageError if ``name`` is not a valid pool name, or an actor in the pool's backup is stored elsewhere."""
    if not re.fullmatch(POOL_NAME_PATTERN, name.removeprefix(POOL_NAME_PREFIX)):
        raise UsageError(
            f"a pool's name must be {POOL_NAME_PREFIX!r} plus up to 60 letters, digits and hyphens, not {name!r}"
        )
    members = [each.name for each in list_members(StoredState(0, backup.slot, encode_record(backup.snapshot), (), {}))]
    others = {
        each for pool, path in stored_pools(storage_path).items() if pool != name for each in read_member_classes(path)
    }
    if duplicates := [
        member for member in members if member in others or is_stored(actor_path_of(storage_path, member))
    ]:
        raise UsageError(
            f"actors in this pool's backup have names that are already in use in {display_path(storage_path)}: "
            f"{format_name_list(duplicates)}; restore the pool to another storage path"
        )


def accept_replay(storage_path: str, name: str) -> None:
    """Replay an actor's stored calls on this host, and store the result as its state. Log each difference.

    Args:
        name: the name of an actor, or the name of a pool to accept the replay of all its actors.
    Raises:
        EnvironmentProblem: a running cluster owns the actor or its pool, or the actor cannot be opened.
        UsageError: no actor of that name is stored.
    """
    _write_new_epoch(*_find_unowned(storage_path, name), accept=name)


def drop_coroutines(storage_path: str, name: str) -> None:
    """Replay an actor's stored calls, and store its state without the calls and tasks that wait. Log each of those.

    Raises:
        EnvironmentProblem: a running cluster owns the actor, or an acknowledged change would be lost.
        UsageError: no stand-alone actor of that name is stored.
    """
    path, description = _find_unowned(storage_path, name)
    if description.kind == POOL_KIND:
        raise UsageError(f"{name!r} has no coroutines, because pools have none; name a stand-alone actor")
    _write_new_epoch(path, description, drops=True)


def _find_unowned(storage_path: str, name: str) -> tuple[str, Description]:
    """Return the path and the description of a stored actor or of its pool, and check that no cluster is running it."""
    path = actor_path_of(storage_path, name)
    if read_description(path) is None:
        path = next((pool for pool in stored_pools(storage_path).values() if name in read_member_classes(pool)), path)
    if (description := read_description(path)) is None:
        names = format_name_list(stored_actor_names(storage_path))
        raise UsageError(f"there is no actor {name!r} in {display_path(storage_path)}; stored actors: {names}")
    check_no_live_owner(description.name, open_storage_files(path), "stop that cluster first")
    return path, description


def _write_new_epoch(
    path: str,
    description: Description,
    backup: Backup | None = None,
    accept: str = "",
    without: Sequence[str] = (),
    drops: bool = False,
) -> None:
    """Claim a new epoch for a stored actor and write its first snapshot, without starting the actor.

    The snapshot is the backup's, and the stored state, which may be damaged, is then not read. Without a backup, it is
    the stored state after `replay_in_subprocess`, which takes the other arguments.
    """
    files, nonce, claim = open_storage_files(path), uuid.uuid4().hex, Claim(time.time(), ENCODE(description))
    epoch, stored = run_storage_steps(files, claim_epoch(nonce, claim, backup is not None))
    try:
        if backup is not None:
            slot, snapshot = backup.slot, backup.snapshot
        else:
            assert stored is not None
            warn_of_damage(path, stored)
            slot, snapshot = 0, replay_in_subprocess(description.name, path, stored, accept, without, drops)
        run_storage_steps(files, write_snapshot(epoch, slot, encode_record(snapshot, blob_in_heap)))
    except BaseException:
        with suppress(EnvironmentProblem):  # the first error is the one to report
            run_storage_steps(files, withdraw_claim(epoch, nonce))
        raise
