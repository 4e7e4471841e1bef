"""Takes and releases a cluster's ownership of a stored actor, and restores the state that the cluster starts from.

Each period of ownership is an *epoch*. A cluster claims an epoch by writing a file to the actor's directory in storage.
The claim is made by the actor's *manager*, the Ray actor that holds its name.
"""

from __future__ import annotations

import logging
import os
import time
from contextlib import suppress
from dataclasses import replace

import msgspec

from rayrdma.framework.code.data_files import first_outdated, first_unreachable
from rayrdma.framework.core.consensus.interface import HUGE_SNAPSHOT_BYTES, CodeUnavailable
from rayrdma.framework.core.consensus.sessions import extract_machine_snapshot
from rayrdma.framework.core.serde.values import load
from rayrdma.framework.core.state_machine.snapshot_format import split_snapshot
from rayrdma.framework.persistence.changed_variables import check_same_variables
from rayrdma.framework.persistence.interrupted_moves import reconcile_members, was_stopped
from rayrdma.framework.persistence.pool_replay import POOL_NAME_PREFIX, replay_in_subprocess
from rayrdma.framework.persistence.records import (
    OWNER_HEARTBEAT_TIMEOUT_S,
    Description,
    Snapshot,
    check_no_live_owner,
    heartbeat_steps,
    read_description,
    read_intact_description,
    read_snapshot,
    warn_of_damage,
)
from rayrdma.framework.spec.actor_spec import ActorSpec, Storage
from rayrdma.framework.spec.job_environment import RESTORE_REMEDY, JobEnvironment
from rayrdma.framework.spec.own_variables import hash_variables
from rayrdma.framework.storage.epochs import (
    claim_epoch,
    delete_epochs_before,
    end_journal,
    hold_history,
    withdraw_claim,
)
from rayrdma.framework.storage.files import StorageProblem, open_storage_files, run_storage_steps
from rayrdma.framework.storage.journal import Claim, JournalIncomplete, StoredState
from rayrdma.framework.storage.journal_reader import read_first_snapshot
from rayrdma.framework.storage.journal_writer import JournalWriter, write_snapshot
from rayrdma.framework.storage.mounts import check_mount
from rayrdma.framework.storage.operations import Epochs, List
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.model.regions import ENCODE
from rayrdma.system.steady_clock import monotonic
from rayrdma.transports.blobs.blob import blob_in_heap
from rayrdma.transports.blobs.records import encode_record

RETAINED_EPOCHS = 1
"""The number of earlier epochs that stay in storage after a restore, besides those within the retention time."""
UNLIMITED_RETENTION_S = 1e9
"""A retention time of about 30 years, under which nothing is deleted."""
MIN_HOLD_S = 86_400.0
"""For how long ``stop(keep_history=True)`` protects the stored files, if the retention time is shorter."""

logger = logging.getLogger(__name__)


def begin_epoch(spec: ActorSpec, storage: Storage, again: bool = False) -> ActorSpec:
    """Claim a new epoch, and return the spec with the state to start from: the stored state, or else the initial one.

    The call is idempotent: a manager that Ray has restarted finds the epoch that it claimed before, and reuses it.

    Args:
        again: whether the manager has been restarted, possibly on another node. If so, the actor's files must exist.
    Raises:
        EnvironmentProblem: another running cluster owns the actor, the stored state cannot be read, or its mount is
            unsafe.
        UsageError: an actor of another class is stored under that name.
    """
    storage, files = _with_stored_retention(storage), open_storage_files(storage.place)
    # A variable may also come from the node, as in a pod with a secret.
    spec = replace(spec, missing=spec.missing.without(JobEnvironment(tuple(os.environ))))
    epochs = sorted(files.execute(Epochs()), reverse=True)
    check_mount(storage.place)  # only now, because the listing may have triggered an automount
    if again and not epochs:
        raise EnvironmentProblem(_not_shared_message(storage))
    for epoch in epochs:
        if f"{epoch:08}/claim-{spec.birth}" in files.execute(List(epoch)):
            if first := run_storage_steps(files, read_first_snapshot(epoch)):
                return _spec_for_epoch(spec, storage, epoch, read_snapshot(first))
            break
    if not storage.take_over:
        check_no_live_owner(storage.name, files)
    try:
        epoch, stored = run_storage_steps(files, claim_epoch(spec.birth, _new_claim(spec, storage)))
    except JournalIncomplete as error:
        raise EnvironmentProblem(
            f"{storage.name!r} is stored in {storage.display_path}, but {error}; restore a backup with "
            "`rayrdma restore --replace` or, if you have none, delete that directory to start from scratch"
        ) from error
    try:
        if spec.moved and stored is None and was_stopped(storage.place, spec.origin):
            raise EnvironmentProblem(f"{storage.name!r} was stopped after it had left its pool")
        if stored is not None:
            first_snapshot = _restore(spec, storage, stored)
        elif spec.first:
            first_snapshot = Snapshot(spec.kind, spec.code, spec.first, b"", spec.first_time_ns)
        else:  # the spec has no initial state because the caller expected a stored one
            raise EnvironmentProblem(f"{storage.name!r} was stopped; create it again")
        first_snapshot = msgspec.structs.replace(
            first_snapshot.of_this_python(),
            atomic=spec.atomic,
            origin=first_snapshot.origin or spec.origin,
            moved=first_snapshot.moved or spec.moved,
            hash_seed=spec.hash_seed,
        )
        run_storage_steps(files, write_snapshot(epoch, 0, encode_record(first_snapshot, blob_in_heap)))
    except BaseException:
        with suppress(EnvironmentProblem):  # the first error is the one to report; a later claim supersedes this one
            run_storage_steps(files, withdraw_claim(epoch, spec.birth))
        raise
    try:
        run_storage_steps(files, delete_epochs_before(epoch - RETAINED_EPOCHS, time.time() - storage.keep, time.time()))
    except EnvironmentProblem as error:
        logger.warning("could not delete the old epochs of %r; its next restore will retry: %s", storage.name, error)
    return _spec_for_epoch(spec, storage, epoch, first_snapshot)


def _new_claim(spec: ActorSpec, storage: Storage) -> Claim:
    """Return the claim of a new epoch. It has only hashes of the actor's own ``env_vars``, which may be secrets.

    Raises:
        EnvironmentProblem: the spec lacks one of the stored actor's own variables.
    """
    earlier, own = read_intact_description(storage.place), spec.ray.env_vars
    # The job's variable of that name is no substitute, because it may be meant for another actor.
    if earlier is not None and earlier.kind == spec.kind and (missing := sorted(earlier.variables.keys() - own.keys())):
        raise EnvironmentProblem(
            f"{storage.name!r} needs its own value of the env_vars {', '.join(missing)}, which this job lacks; "
            f"restore it with {spec.kind.rpartition('.')[2]}.options(name=..., get_if_exists=True, runtime_env=...)"
            '.remote(), and set an obsolete variable to "" there'
        )
    # Releases up to 0.5.0 stored the values, and the user may have no other copy of those.
    stored = {} if earlier is None or earlier.settings is None else earlier.settings.ray.env_vars
    hashes = hash_variables({name: value for name, value in own.items() if stored.get(name) != value}, spec.birth)
    if (settings := storage.settings) is not None and own:
        kept = {name: value for name, value in own.items() if name not in hashes}
        settings = msgspec.structs.replace(settings, ray=settings.ray.with_env_vars(kept))
    names = (name for name in spec.environment.variables if name not in own)
    of_job = hash_variables({name: os.environ.get(name, "") for name in names}, spec.birth)
    description = Description(storage.name, spec.kind, settings, spec.hash_seed, spec.environment, hashes, of_job)
    return Claim(time.time(), ENCODE(description))


def write_first_heartbeat(spec: ActorSpec) -> None:
    """Write the epoch's first heartbeat, so that other clusters see at once that the actor has an owner.

    The leader writes the later heartbeats. A takeover first continues them for
    `OWNER_HEARTBEAT_TIMEOUT_S`, because the previous owner may serve reads until its own next heartbeat is overdue.

    Raises:
        Moved: another cluster has claimed a later epoch in the meantime.
    """
    assert spec.storage is not None
    files, journal = open_storage_files(spec.storage.place), JournalWriter(spec.storage.epoch, "manager")
    deadline = monotonic() + OWNER_HEARTBEAT_TIMEOUT_S
    run_storage_steps(files, heartbeat_steps(journal))
    while spec.storage.take_over and spec.storage.epoch > 1 and monotonic() < deadline:
        time.sleep(OWNER_HEARTBEAT_TIMEOUT_S / 3)
        run_storage_steps(files, heartbeat_steps(journal))


def is_storage_visible(storage: Storage) -> bool:
    """Return whether this node sees the epoch that the manager claimed. Storage errors are raised."""
    try:
        run_storage_steps(open_storage_files(storage.place), JournalWriter(storage.epoch, "").check_ownership())
    except JournalIncomplete:
        return False
    return True


def check_storage_is_shared(storage: Storage) -> None:
    """Check that this node sees the epoch that the manager claimed, which shows that the storage path is shared.

    Raises:
        CodeUnavailable: the epoch's files are not visible on this node, or its mount is unsafe, so this process cannot
            run a replica.
    """
    is_visible = True
    with suppress(EnvironmentProblem):  # the error may be transient, so let the replica start
        is_visible = is_storage_visible(storage)
    if not is_visible:
        raise CodeUnavailable(f"process {os.getpid()} cannot run a replica: {_not_shared_message(storage)}")
    try:
        check_mount(storage.place)
    except EnvironmentProblem as error:
        raise CodeUnavailable(f"process {os.getpid()} cannot run a replica: {error}") from None


def _not_shared_message(storage: Storage) -> str:
    return (
        f"{storage.name!r} is not in {storage.display_path} on this node; use a storage_path that all nodes share, "
        "or restore a backup if the files were deleted"
    )


def _with_stored_retention(storage: Storage) -> Storage:
    """Return the storage settings with the stored retention time (``keep``), if the user did not specify one.

    Otherwise a cluster that omits ``keep`` would delete the history that earlier clusters were asked to retain.
    """
    if storage.settings is None or storage.settings.keep is not None:
        return storage
    try:
        description = read_description(storage.place)
    # Storage may work again later. Fail now, rather than continue without ``keep`` and delete the history.
    except StorageProblem:
        raise
    # The description is damaged, so a retry would not find ``keep`` either. Restore anyway, and delete nothing.
    except EnvironmentProblem:
        logger.warning(
            "the stored keep= of %r is unreadable, so this cluster deletes none of its history; "
            "pass keep= when you next restore it",
            storage.name,
        )
        return replace(storage, keep=UNLIMITED_RETENTION_S)
    if description is not None and description.settings is not None and (kept := description.settings.keep) is not None:
        return replace(storage, settings=msgspec.structs.replace(storage.settings, keep=kept), keep=kept)
    return storage


def _restore(spec: ActorSpec, storage: Storage, stored: StoredState) -> Snapshot:
    """Replay the stored state and return the new epoch's first snapshot. Raise UsageError if the class differs."""
    warn_of_damage(storage.place, stored)
    snapshot = read_snapshot(stored.state)
    if snapshot.kind != spec.kind:
        raise UsageError(
            f"{storage.name!r} is stored in {storage.display_path} as a {snapshot.kind}, not a {spec.kind}; "
            "use another name"
        )
    if spec.missing.variables:  # a method or a step would silently use its defaults
        raise EnvironmentProblem(
            f"{storage.name!r} needs the env_vars {', '.join(spec.missing.variables)}, which this job lacks; "
            f'{RESTORE_REMEDY}, and set an obsolete variable to ""'
        )
    try:
        replayed = replay_in_subprocess(storage.name, storage.place, stored)
    except EnvironmentProblem as error:
        # Imports and replayed methods may have needed these.
        missing = (*spec.missing.fields, first_unreachable(snapshot.code.data_files))
        if not any(missing):
            raise
        names = ", ".join(filter(None, missing))
        raise EnvironmentProblem(f"{error}; this job lacks the actor's {names}, so first {RESTORE_REMEDY}") from error
    if path := first_unreachable(replayed.code.data_files):  # a waiting workflow would fail for good
        raise EnvironmentProblem(f"{storage.name!r} needs the file {path}, which this job lacks; {RESTORE_REMEDY}")
    if path := first_outdated(replayed.code.data_files):
        raise EnvironmentProblem(f"{storage.name!r} was upgraded to a newer {path} than this job's; {RESTORE_REMEDY}")
    check_same_variables(storage, stored, replayed)
    if spec.is_pool:
        return msgspec.structs.replace(replayed, first=reconcile_members(storage.place, replayed.first))
    return replayed


def _spec_for_epoch(spec: ActorSpec, storage: Storage, epoch: int, first_snapshot: Snapshot) -> ActorSpec:
    storage = replace(
        storage, epoch=epoch, began=first_snapshot.time, stuck=first_snapshot.stuck, moved=first_snapshot.moved
    )
    return replace(
        spec,
        first=first_snapshot.first,
        code=first_snapshot.code,
        present=first_snapshot.code,
        reads=first_snapshot.code.methods,
        returns=first_snapshot.code.returns,
        waits=first_snapshot.code.waits,
        storage=storage,
        origin=first_snapshot.origin,
    )


def encode_stored_snapshot(spec: ActorSpec, state: bytes) -> bytes:
    """Encode a replica's state as a `Snapshot` for storage.

    Raises:
        UsageError: the state cannot be unpickled, so the snapshot would be useless.
    """
    # Only a huge state needs this check. Smaller ones, and the actors in a pool, were test-loaded when pickled.
    if len(state) >= HUGE_SNAPSHOT_BYTES and not spec.is_pool:
        try:
            load(split_snapshot(extract_machine_snapshot(state))[1])
        except Exception as error:
            raise UsageError(f"the state cannot be unpickled: {error}; remove that value from the state") from error
    moved = "" if spec.storage is None else spec.storage.moved
    return encode_record(
        Snapshot(
            spec.kind, spec.code, b"", state, 0, spec.atomic, origin=spec.origin, moved=moved, hash_seed=spec.hash_seed
        ).of_this_python()
    )


def hold_epoch(storage: Storage) -> None:
    """Make `end_epoch`, and the actor that next has this name, leave the stored history for its retention time.

    Raises:
        EnvironmentProblem: the storage fails, or this node does not share it.
    """
    files = open_storage_files(storage.place)
    if max(files.execute(Epochs()), default=0) < storage.epoch:
        raise EnvironmentProblem(_not_shared_message(storage))
    seconds = min(max(storage.keep, MIN_HOLD_S), UNLIMITED_RETENTION_S)
    run_storage_steps(files, hold_history(storage.epoch, time.time() + seconds))


def end_epoch(storage: Storage, actor_id: str) -> None:
    """Mark the actor as stopped and delete its files, so that the next actor of this name starts from scratch.

    Args:
        actor_id: the actor's id, which keeps its former pool from recreating it.
    """
    # This also deletes what earlier stops have kept. But a pool's holds belong to other actors than its last.
    holds_from = 0 if storage.name.startswith(POOL_NAME_PREFIX) else storage.epoch
    run_storage_steps(open_storage_files(storage.place), end_journal(storage.epoch, actor_id, time.time(), holds_from))
