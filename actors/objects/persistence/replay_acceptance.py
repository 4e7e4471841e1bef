"""Lets an operator keep the result of a replay that differs from the acknowledged calls. This module needs no Ray."""

from __future__ import annotations

from functools import partial

from rayrdma.actors.objects.persistence.backups import begin_with, stored_actor_names
from rayrdma.actors.objects.persistence.pool_replay import listed, read_names, replay_elsewhere, stored_pools
from rayrdma.actors.objects.persistence.records import Snapshot, expect_dead, read_description
from rayrdma.model.errors import UsageError
from rayrdma.storage.files import files_in
from rayrdma.storage.journal import Stored
from rayrdma.storage.paths import place_of, without_keys


def accept_replay(storage_path: str, name: str) -> None:
    """Replay an actor's stored calls on this host, and store the result as its state. Log each difference.

    Args:
        name: the name of an actor, or the name of a pool to accept the replay of all its actors.
    Raises:
        EnvironmentProblem: a running cluster owns the actor or its pool, or the actor cannot be opened.
        UsageError: no actor of that name is stored.
    """
    path = place_of(storage_path, name)
    if read_description(path) is None:
        path = next((pool for pool in stored_pools(storage_path).values() if name in read_names(pool)), path)
    if (description := read_description(path)) is None:
        names = listed(stored_actor_names(storage_path))
        raise UsageError(f"there is no actor {name!r} in {without_keys(storage_path)}; stored actors: {names}")
    expect_dead(description.name, files_in(path), "stop that cluster first")
    begin_with(path, description, partial(_accepted, description.name, path, name), discard_stored=False)


def _accepted(stored_name: str, path: str, name: str, stored: Stored | None) -> tuple[int, Snapshot]:
    assert stored is not None
    return 0, replay_elsewhere(stored_name, path, stored, accept=name)
