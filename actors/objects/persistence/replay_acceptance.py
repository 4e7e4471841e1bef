"""Lets an operator keep the result of a replay that differs from the acknowledged calls. This module needs no Ray."""

from __future__ import annotations

from functools import partial

from rayrdma.actors.objects.persistence.backups import stored_actor_names, write_new_epoch
from rayrdma.actors.objects.persistence.pool_replay import (
    format_name_list,
    read_member_classes,
    replay_in_subprocess,
    stored_pools,
)
from rayrdma.actors.objects.persistence.records import Snapshot, check_no_live_owner, read_description
from rayrdma.model.errors import UsageError
from rayrdma.storage.files import open_storage_files
from rayrdma.storage.journal import StoredState
from rayrdma.storage.paths import actor_path_of, display_path


def accept_replay(storage_path: str, name: str) -> None:
    """Replay an actor's stored calls on this host, and store the result as its state. Log each difference.

    Args:
        name: the name of an actor, or the name of a pool to accept the replay of all its actors.
    Raises:
        EnvironmentProblem: a running cluster owns the actor or its pool, or the actor cannot be opened.
        UsageError: no actor of that name is stored.
    """
    path = actor_path_of(storage_path, name)
    if read_description(path) is None:
        path = next((pool for pool in stored_pools(storage_path).values() if name in read_member_classes(pool)), path)
    if (description := read_description(path)) is None:
        names = format_name_list(stored_actor_names(storage_path))
        raise UsageError(f"there is no actor {name!r} in {display_path(storage_path)}; stored actors: {names}")
    check_no_live_owner(description.name, open_storage_files(path), "stop that cluster first")
    write_new_epoch(path, description, partial(_accepted_snapshot, description.name, path, name), discard_stored=False)


def _accepted_snapshot(stored_name: str, path: str, name: str, stored: StoredState | None) -> tuple[int, Snapshot]:
    assert stored is not None
    return 0, replay_in_subprocess(stored_name, path, stored, accept=name)
