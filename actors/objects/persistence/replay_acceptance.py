"""Lets an operator keep the result of a replay that differs from the acknowledged calls. It needs no Ray."""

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
    """Replay the stored calls of an actor here, and store the result as its state. Each difference is logged.

    Args:
        name: of an actor, or of a pool to accept the replay of all its actors.
    Raises:
        EnvironmentProblem: a cluster has the actor or its pool, or it cannot be opened for another reason.
        UsageError: there is no such actor.
    """
    place = place_of(storage_path, name)
    if read_description(place) is None:
        place = next((pool for pool in stored_pools(storage_path).values() if name in read_names(pool)), place)
    if (about := read_description(place)) is None:
        there = listed(stored_actor_names(storage_path))
        raise UsageError(f"there is no actor {name!r} in {without_keys(storage_path)}; there are {there}")
    expect_dead(about.name, files_in(place), "stop that Ray first")
    begin_with(place, about, partial(_accepted, about.name, place, name), anew=False)


def _accepted(stored_name: str, place: str, name: str, stored: Stored | None) -> tuple[int, Snapshot]:
    assert stored is not None
    return 0, replay_elsewhere(stored_name, place, stored, accept=name)
