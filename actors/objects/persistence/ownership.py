"""Objects that outlive their Ray: what a new cluster begins with, and how it says that it has the object now."""

from __future__ import annotations

import logging
import os
import time
from contextlib import suppress
from dataclasses import replace

import msgspec

from rayrdma.actors.objects.persistence.pool_replay import replay_elsewhere
from rayrdma.actors.objects.persistence.records import (
    Description,
    Snapshot,
    expect_dead,
    read_description,
    read_snapshot,
    sign_of_life,
)
from rayrdma.actors.objects.spec.actor_spec import ObjectSpec, Storage
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.model.regions import ENCODE
from rayrdma.replication.consensus.interface import HUGE, OtherCode
from rayrdma.replication.consensus.sessions import machine_in
from rayrdma.replication.serde.values import load
from rayrdma.replication.state_machine.snapshot_format import split_snapshot
from rayrdma.storage.epochs import claim, end, forget, give_up
from rayrdma.storage.file_names import snapshot_name
from rayrdma.storage.files import StorageProblem, files_in, run
from rayrdma.storage.journal import Claim, Incomplete, Stored
from rayrdma.storage.journal_writer import Journal, keep
from rayrdma.storage.operations import Epochs, Get, List

KEPT = 1
"""Earlier epochs that stay."""

logger = logging.getLogger(__name__)


def begin_epoch(spec: ObjectSpec, storage: Storage, again: bool = False) -> ObjectSpec:
    """The object as this cluster begins with it: as it was stored, or else as it is made now.

    The actor that does this may be started again, and then finds what it had begun.

    Args:
        again: whether it was started again, perhaps on another machine.
    Raises:
        EnvironmentProblem: another cluster has the object, or what was stored can not be read.
        UsageError: an object of another kind is stored under that name.
    """
    storage, files = _with_keep(storage), files_in(storage.place)
    epochs = sorted(files.carry_out(Epochs()), reverse=True)
    if again and not epochs:
        raise EnvironmentProblem(_elsewhere(storage))
    for epoch in epochs:
        if f"{epoch:08}/claim-{spec.birth}" in files.carry_out(List(epoch)):
            if pieces := files.carry_out(Get(snapshot_name(epoch, 0))):
                return _as_stored(spec, storage, epoch, read_snapshot(pieces[0]))
            break
    if not storage.take_over:
        expect_dead(storage.name, files)
    try:
        about = ENCODE(Description(storage.name, spec.kind, storage.settings))
        epoch, stored = run(files, claim(spec.birth, Claim(time.time(), about)))
    except Incomplete as error:
        raise EnvironmentProblem(
            f"{storage.name!r} is stored in {storage.where}, but {error}; put a backup in its "
            "place by rayrdma restore --replace, or delete that folder to begin anew"
        ) from error
    try:
        if stored is not None:
            begins = _restore(spec, storage, stored)
        elif spec.first:
            begins = Snapshot(spec.kind, spec.code, spec.first, b"", 0)
        else:  # it was to go on with what is stored
            raise EnvironmentProblem(f"{storage.name!r} was stopped; make it anew")
        begins = msgspec.structs.replace(begins, atomic=spec.atomic, origin=begins.origin or spec.origin)
        run(files, keep(epoch, 0, ENCODE(begins)))
    except BaseException:
        with suppress(EnvironmentProblem):  # the first error is the one to report; a later claim supersedes this one
            run(files, give_up(epoch, spec.birth))
        raise
    try:
        run(files, forget(epoch - KEPT, time.time() - storage.keep))
    except EnvironmentProblem as error:
        logger.warning("old files of %r stay until its next restore: %s", storage.name, error)
    return _as_stored(spec, storage, epoch, begins)


def show_life(spec: ObjectSpec) -> None:
    """Say that this cluster has the object, before there is a leader that does so each second.

    Raises:
        Moved: another one has begun at the same time.
    """
    assert spec.storage is not None
    run(files_in(spec.storage.place), sign_of_life(Journal(spec.storage.epoch, "manager")))


def expect_stored_here(storage: Storage) -> None:
    """See that this machine finds there what the one where the object was made has stored.

    Raises:
        OtherCode: it does not.
    """
    try:
        run(files_in(storage.place), Journal(storage.epoch, "").expect_epoch())
    except Incomplete as error:
        raise OtherCode(f"process {os.getpid()} holds no replica: {_elsewhere(storage)}") from error
    except EnvironmentProblem:
        pass  # it may work later


def _elsewhere(storage: Storage) -> str:
    return f"{storage.name!r} is not in {storage.where} on this machine; all need the same storage_path, with its files"


def _with_keep(storage: Storage) -> Storage:
    """Who does not say for how long every state stays deletes none that the object's earlier clusters were to keep."""
    if storage.settings is None or storage.settings.keep is not None:
        return storage
    try:
        before = read_description(storage.place)
    except StorageProblem:  # continuing without the retention time would delete the history
        raise
    except EnvironmentProblem:  # the description is damaged
        return storage
    if before is not None and before.settings is not None and (kept := before.settings.keep) is not None:
        return replace(storage, settings=msgspec.structs.replace(storage.settings, keep=kept), keep=kept)
    return storage


def _restore(spec: ObjectSpec, storage: Storage, stored: Stored) -> Snapshot:
    """What was stored, as this cluster begins with it."""
    snapshot = read_snapshot(stored.state)
    if snapshot.kind != spec.kind:
        raise UsageError(
            f"{storage.name!r} is the name of a {snapshot.kind} in {storage.where}, not of a {spec.kind}; take another "
            "name, or ask for that one"
        )
    return replay_elsewhere(storage.name, storage.place, stored)


def _as_stored(spec: ObjectSpec, storage: Storage, epoch: int, begins: Snapshot) -> ObjectSpec:
    storage = replace(storage, epoch=epoch, began=begins.time, stuck=begins.stuck)
    return replace(
        spec,
        first=begins.first,
        code=begins.code,
        present=begins.code,
        reads=begins.code.methods,
        storage=storage,
        origin=begins.origin,
    )


def stored_snapshot(spec: ObjectSpec, state: bytes) -> bytes:
    """Return a replica's state as it is stored.

    Raises:
        UsageError: the state could not be loaded again.
    """
    if len(state) >= HUGE and not spec.is_pool:  # others were checked when they were pickled
        try:
            load(split_snapshot(machine_in(state))[1])
        except Exception as error:
            raise UsageError(f"the state could not be loaded again: {error}; remove what causes this") from error
    return ENCODE(Snapshot(spec.kind, spec.code, b"", state, 0, spec.atomic, origin=spec.origin))


def end_epoch(storage: Storage) -> None:
    """Let the next object of this name begin anew."""
    run(files_in(storage.place), end(storage.epoch))
