"""A rollback keeps the history, so one to the wrong time can be undone."""

import time

import pytest

import rayrdma
from rayrdma.framework.directory.namespaces import running_actor_names
from rayrdma.framework.persistence import backups, ownership
from rayrdma.framework.storage.files import open_storage_files
from rayrdma.framework.storage.operations import Epochs, List
from rayrdma.framework.storage.paths import actor_path_of
from tests.simulated import restart_cluster

in_any_layout = pytest.mark.parametrize("pool", [None, "pool"])


@pytest.fixture
def restore_at(world, tmp_path):
    def restore(at, name="it"):
        backups.back_up(world.disk.path, "it", tmp_path / "backup", at, force=True)
        backups.restore(world.disk.path, name, tmp_path / "backup")
        return rayrdma.Dict(name)

    rayrdma.init(storage_path=world.disk.path, keep=3600)
    return restore


def write(actor, value):
    """Return a time at which the actor has this value."""
    actor["value"] = value
    time.sleep(2)
    return time.time() - 1


def wait_for_empty_pools():
    while running_actor_names():
        time.sleep(1)


def stored_files(world):
    files = open_storage_files(actor_path_of(world.disk.path, "it"))
    return [name for epoch in files.execute(Epochs()) for name in files.execute(List(epoch))]


@pytest.mark.sampled
@in_any_layout
def test_a_rollback_to_the_wrong_time_can_be_undone(world, restore_at, pool):
    actor = rayrdma.Dict("it", pool=pool)
    times = {value: write(actor, value) for value in ("first", "second", "third")}
    for value in "first", "third", "after first", "second":
        actor.stop(keep_history=True)
        wait_for_empty_pools()
        restore_at(times[value])
        assert actor["value"] == value
        times[f"after {value}"] = write(actor, f"after {value}")
    actor.stop(delete=True)
    (marker,) = stored_files(world)
    assert marker.endswith("claim-end")


@in_any_layout
def test_a_plain_stop_deletes_the_history(restore_at, pool):
    then = write(actor := rayrdma.Dict("it", pool=pool), 1)
    actor.stop(delete=True)
    wait_for_empty_pools()
    with pytest.raises(rayrdma.UsageError, match="there is no actor 'it'"):
        restore_at(then)


@pytest.mark.slow
@in_any_layout
def test_the_next_actor_of_that_name_starts_empty_and_has_its_own_history(world, restore_at, pool):
    earlier = write(actor := rayrdma.Dict("it", pool=None), "earlier")
    for _ in range(2):
        actor.stop(keep_history=True)
    assert not backups.list_stored_actors(world.disk.path)
    with pytest.raises(rayrdma.UsageError, match="has been stopped; pass --at"):
        restore_at(time.time() + 1)
    rayrdma.init(storage_path=world.disk.path, keep=0)
    actor = rayrdma.Dict("it", pool=pool)
    assert len(actor) == 0
    later = write(actor, "later")
    assert [restore_at(earlier, "a")["value"], restore_at(later, "b")["value"]] == ["earlier", "later"]


@pytest.mark.slow
def test_a_member_is_rolled_back_while_its_neighbour_continues(restore_at):
    actor, neighbour = rayrdma.Dict("it"), rayrdma.Dict("neighbour")
    times = {value: write(actor, value) for value in (1, 2)}
    for value, at in times.items():
        neighbour[value] = value
        actor.stop(keep_history=True)
        restore_at(at)
        assert (actor["value"], len(neighbour)) == (value, value)


@pytest.mark.slow
def test_the_end_of_a_later_pool_leaves_the_history(restore_at):
    then = write(actor := rayrdma.Dict("it"), 1)
    actor.stop(keep_history=True)
    wait_for_empty_pools()
    rayrdma.Dict("other").stop(delete=True)
    wait_for_empty_pools()
    assert restore_at(then)["value"] == 1


def test_the_next_actor_deletes_an_expired_history(world):
    world.linker.patch(ownership, "MIN_HOLD_S", 5)
    rayrdma.Dict("it", pool=None, storage_path=world.disk.path).stop(keep_history=True)
    kept = {name for name in stored_files(world) if name.endswith(".snapshot")}
    time.sleep(7)
    rayrdma.Dict("it", pool=None, storage_path=world.disk.path)
    assert kept
    assert kept.isdisjoint(stored_files(world))


def test_a_backup_from_before_keep_was_set_does_not_end_the_retention(world, tmp_path):
    path = world.disk.path
    write(rayrdma.Dict("it", pool=None, storage_path=path), "old")
    backups.back_up(path, "it", tmp_path / "old")
    restart_cluster(world)
    rayrdma.init(storage_path=path, keep=3600)
    then = write(rayrdma.Dict("it"), "new")
    restart_cluster(world)
    backups.restore(path, "it", tmp_path / "old", replace=True)
    rayrdma.init(storage_path=path)
    assert rayrdma.Dict("it")["value"] == "old"
    backups.back_up(path, "it", tmp_path / "new", then)
    backups.restore(path, "copy", tmp_path / "new")
    assert rayrdma.Dict("copy")["value"] == "new"
