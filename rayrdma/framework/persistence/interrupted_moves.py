"""Reconciles a stored pool with what interrupted moves have left in its members' own directories.

A move writes to two journals: it freezes the member's record in the pool's, starts the actor's own, and then deletes
the record. If the cluster ends in between, the actor can be restored, and stopped, without its pool. Its stop marker
then shows that the frozen record is obsolete (rule K11 in `rayrdma.framework.storage.journal`).

The marker stays until another actor takes the name. By then the record is gone, because taking a name restores any
pool that has it. This module needs no Ray.
"""

from __future__ import annotations

import logging
import time
import uuid
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TypeVar

from rayrdma.framework.code.importer import BundleImporter, make_pool_class_loader
from rayrdma.framework.core.pools.member_record import MemberRecord
from rayrdma.framework.core.pools.pool_machine import Pool
from rayrdma.framework.persistence.pool_listing import list_members
from rayrdma.framework.persistence.pool_replay import call_on_stored_pool, read_stored_state
from rayrdma.framework.persistence.records import check_no_live_owner, read_description, read_snapshot
from rayrdma.framework.storage.epochs import claim_epoch, end_journal, has_leftovers, reset_journal, withdraw_claim
from rayrdma.framework.storage.files import open_storage_files, run_storage_steps
from rayrdma.framework.storage.journal import JournalIncomplete, StoredState
from rayrdma.framework.storage.journal_reader import read_stopped_actor_id
from rayrdma.framework.storage.paths import display_path, existing_sibling_paths, sibling_actor_path
from rayrdma.model.errors import EnvironmentProblem

T = TypeVar("T")

logger = logging.getLogger(__name__)


def was_stopped(path: str, actor_id: str) -> bool:
    """Return whether this actor was the last one to be stored at a path, and has been stopped or has expired.

    Raises:
        EnvironmentProblem: the storage fails, or the stop marker is damaged.
    """
    try:
        return run_storage_steps(open_storage_files(path), read_stopped_actor_id()) == actor_id
    except JournalIncomplete as error:
        raise EnvironmentProblem(
            f"{error}, so the actor may have been stopped; stop it, or delete {display_path(path)} to keep it"
        ) from error


def reconcile_members(pool_path: str, state: bytes) -> bytes:
    """Return a pool's state without the actors that were stopped outside it, and clean up the others' directories.

    The caller must have claimed the pool. No member's code runs.
    """
    pool, stopped = Pool(make_pool_class_loader(BundleImporter())), []
    pool.restore(state)
    records = {record.name: record for record in pool.records.values()}
    for name, path in existing_sibling_paths(pool_path, records).items():
        record = records[name]
        try:
            if record.leaves and was_stopped(path, record.origin):
                logger.warning("%r is not restored with its pool: it has left the pool, and was then stopped", name)
                stopped.append(record.origin)
            else:
                _clean_up(path, record)
        except EnvironmentProblem as error:
            # One member should not block the others. But an intact marker that stays could later delete this one.
            if not (record.leaves or isinstance(error.__cause__, JournalIncomplete)):
                raise
            logger.warning("could not check the files of %r outside its pool: %s", name, error)
    for actor_id in stopped:
        pool.remove(actor_id)
    return pool.snapshot() if stopped else state


def _clean_up(path: str, record: MemberRecord) -> None:
    """Delete the provisional epoch of an abandoned move, and a stop marker that no longer applies."""
    files = open_storage_files(path)
    # A stopped actor whose record is not frozen comes from a backup of the pool. Its next move must not delete it.
    is_revived = not record.leaves and was_stopped(path, record.origin)
    if is_revived or run_storage_steps(files, has_leftovers()):
        run_storage_steps(files, reset_journal(uuid.uuid4().hex, time.time()))


def delete_stored_copy(name: str, path: str, actor_id: str) -> None:
    """Delete what is stored of an actor, as by a failed move, without restoring it. Leave any other actor alone.

    Raises:
        OwnedElsewhere: another cluster is running the actor from that copy.
    """

    def is_copy(stored: StoredState | None) -> bool:
        return stored is not None and read_snapshot(stored.state).origin == actor_id

    if is_copy(read_stored_state(path)):  # check first, because even a withdrawn claim can fence another actor
        files, nonce = open_storage_files(path), uuid.uuid4().hex
        check_no_live_owner(name, files, "stop it there")
        epoch, stored = run_storage_steps(files, claim_epoch(nonce))
        steps = end_journal(epoch, actor_id, time.time()) if is_copy(stored) else withdraw_claim(epoch, nonce)
        run_storage_steps(files, steps)


def read_current_members(pool_path: str, stored: StoredState, read: Callable[[Pool], dict[str, T]]) -> dict[str, T]:
    """Call `call_on_stored_pool` for a result by actor name, and omit the actors that have already left the pool."""
    frozen, members = call_on_stored_pool(pool_path, stored, partial(_with_frozen_ids, read))
    return _without_departed(pool_path, frozen, members)


def list_current_members(pool_path: str, stored: StoredState) -> dict[str, str]:
    """Return the class name of each actor that is still in a stored pool, by name. No stored code runs."""
    records = list_members(stored)
    frozen = {record.name: record.origin for record in records if record.leaves}
    return _without_departed(pool_path, frozen, {record.name: record.kind for record in records})


def _without_departed(pool_path: str, frozen: dict[str, str], members: dict[str, T]) -> dict[str, T]:
    for name in sorted(frozen.keys() & members.keys()):
        path = sibling_actor_path(pool_path, name)
        with suppress(EnvironmentProblem):  # without proof that the actor has left, its record counts
            if read_description(path) is not None or was_stopped(path, frozen[name]):
                del members[name]
    return members


def _with_frozen_ids(read: Callable[[Pool], T], pool: Pool) -> tuple[dict[str, str], T]:
    return {record.name: record.origin for record in pool.records.values() if record.leaves}, read(pool)
