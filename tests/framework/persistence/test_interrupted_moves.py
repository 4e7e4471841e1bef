"""A move out of a pool writes to two journals. An interruption neither revives a stopped actor nor loses a live one."""

import time
from pathlib import Path

import pytest
import ray

import rayrdma
from rayrdma.framework.caller.refs.pooled_ref import MoveFailed
from rayrdma.framework.hosting import manager_actor
from rayrdma.framework.persistence import backups, interrupted_moves
from rayrdma.framework.services import member_move
from rayrdma.framework.storage.epochs import claim_epoch
from rayrdma.framework.storage.file_names import provisional_marker_name
from rayrdma.framework.storage.files import open_storage_files, run_storage_steps
from rayrdma.framework.storage.journal_writer import write_snapshot
from rayrdma.framework.storage.operations import Epochs, List, Put
from rayrdma.framework.storage.paths import actor_path_of, list_actor_paths
from rayrdma.laboratory.mutants.diff import read_patches
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.system.ray_support.nodes import actor_names
from tests.framework.directory.test_name_races import before, start_move, wait_for
from tests.framework.services.test_moves import Move, Notes
from tests.mutation import rejecting_missing_names
from tests.simulated import in_client, restart_cluster
from tests.simulation.mutants.mutant import Mutant
from tests.simulation.test_execution_rules import install

PATCHES = read_patches(Path(__file__).with_name("interrupted_moves.diff"))
POOL = "rayrdma.pool.pool"


def get(world, name="notes"):
    return rayrdma.get_actor(name, storage_path=world.disk.path)


def create(world, name="notes", pool="pool"):
    return rayrdma.replicated(Notes).options(name=name, pool=pool, storage_path=world.disk.path).remote()


def items(world):
    """Return the state of the actor "notes", or None if a lookup does not find it."""
    try:
        return get(world).get()
    except ValueError:
        return None
    except ray.exceptions.ActorDiedError:
        return "found, but stopped"


def own_files(world):
    files = open_storage_files(actor_path_of(world.disk.path, "notes"))
    return [name for epoch in files.execute(Epochs()) for name in files.execute(List(epoch))]


def interrupt_after_publication(world, **options):
    """Leave a frozen record in the stored pool, and return the stand-alone actor, restored without that pool."""
    Move(world, "finish", **options).restored()
    (notes := get(world)).add("outside")
    return notes


def move_out(world):
    start_move(get(world))
    time.sleep(10)


def expiry(world):
    interrupt_after_publication(world, ttl=15)
    time.sleep(20)
    assert "notes" not in actor_names()
    restart_cluster(world)
    assert items(world) is None
    assert get(world, "neighbour").get() == []


def stop_during_the_repeated_move(world):
    notes, waiting = interrupt_after_publication(world), []
    before(world, member_move, "create_actor", lambda: (waiting.append(True), wait_for(lambda: not waiting)))
    world.start_another_cluster([node := world.kernel.add_node()])
    in_client(world, lambda: get(world, "neighbour").get(), node=node).result()
    wait_for(lambda: waiting)
    caller = in_client(world, lambda: items(world), node=node)
    time.sleep(2)
    notes.stop(delete=True)
    waiting.clear()
    assert caller.result() == "found, but stopped"
    assert in_client(world, lambda: items(world), node=node).result() is None


def reused_name(world):
    interrupt_after_publication(world).stop(delete=True)
    create(world).add("new")
    move_out(world)
    assert items(world) == ["new"]
    get(world).stop(delete=True)
    restart_cluster(world)
    assert items(world) is None


def pool_from_a_backup(world):
    create(world).add(1)
    backup = backups._stand_alone_backup(world.disk.path, POOL, None)
    move_out(world)
    get(world).stop(delete=True)
    restart_cluster(world)
    backups._write_new_epoch(actor_path_of(world.disk.path, POOL), backup.about, backup)
    assert items(world) == [1]
    move_out(world)
    assert items(world) == [1]


SCENARIOS = {each.__name__: each for each in (expiry, stop_during_the_repeated_move, reused_name, pool_from_a_backup)}


@pytest.mark.slow
@pytest.mark.parametrize("name", SCENARIOS)
def test_an_actor_exists_until_it_is_stopped(world, name):
    SCENARIOS[name](world)


@pytest.mark.slow
@pytest.mark.parametrize("patch", PATCHES, ids=lambda patch: patch.name)
def test_a_mutant_is_caught(world, patch, monkeypatch):
    install(Mutant(patch.name, "", patch.edits), monkeypatch)
    with rejecting_missing_names(), pytest.raises(AssertionError):
        SCENARIOS[patch.told_by](world)


@pytest.mark.slow
def test_a_pool_is_not_restored_until_an_obsolete_stop_marker_is_gone(world):
    def fail():
        raise EnvironmentProblem("the disk is full")

    before(world, interrupted_moves, "reset_journal", fail)
    with pytest.raises(EnvironmentProblem, match="the disk is full"):
        pool_from_a_backup(world)
    move_out(world)
    assert items(world) == [1]


@pytest.mark.slow
def test_a_damaged_stop_marker_neither_revives_nor_deletes_the_actor(world):
    interrupt_after_publication(world).stop(delete=True)
    (marker,) = own_files(world)
    path = actor_path_of(world.disk.path, "notes")
    open_storage_files(path)._put(Path(path, marker), b"damaged")
    assert get(world, "neighbour").get() == []
    with pytest.raises(MoveFailed, match=r"stop marker.*is damaged"):
        get(world).get()


@pytest.mark.slow
@pytest.mark.parametrize("step", ["freeze", "start"])
def test_a_restored_pool_deletes_an_abandoned_provisional_epoch(world, step):
    Move(world, step)
    restart_cluster(world)
    files = open_storage_files(actor_path_of(world.disk.path, "notes"))
    epoch, _ = run_storage_steps(files, claim_epoch("old"))
    files.execute(Put(provisional_marker_name(epoch), b""))  # as release 0.2.0 did
    run_storage_steps(files, write_snapshot(epoch, 0, b"outdated"))
    abandoned = {*own_files(world)}
    assert any(name.endswith(".snapshot") for name in abandoned)
    get(world, "neighbour")
    assert not abandoned & {*own_files(world)}
    assert items(world) == []


@pytest.mark.slow
def test_a_restored_pool_keeps_a_published_epoch(world):
    interrupt_after_publication(world)
    restart_cluster(world)
    get(world, "neighbour")
    assert items(world) == ["outside"]


def listed(world):
    """Return the names that ``rayrdma ls`` prints, without its thread pool."""
    names = [each.name for path in list_actor_paths(world.disk.path) for each in backups._check_stored_actor(path)]
    assert sorted(names) == sorted(backups.stored_actor_names(world.disk.path))
    return sorted(names)


@pytest.mark.sampled
@pytest.mark.parametrize("step", ["start", "finish"])
def test_a_moving_actor_is_listed_once(world, step):
    Move(world, step)
    assert listed(world) == ["neighbour", "notes", POOL]


@pytest.mark.slow
def test_a_stopped_actor_is_neither_listed_nor_backed_up_from_its_frozen_record(world, tmp_path):
    interrupt_after_publication(world).stop(delete=True)
    assert listed(world) == ["neighbour", POOL]
    with pytest.raises(rayrdma.UsageError, match="there is no actor 'notes'"):
        backups.back_up(world.disk.path, "notes", tmp_path / "backup")


@pytest.mark.slow
def test_stopping_an_actor_whose_move_fails_deletes_what_the_move_has_stored(world):
    def fail_until_stopped(spec):
        if not stopped:
            raise OSError("a test")

    notes, _, stopped = create(world), create(world, "neighbour"), False
    world.linker.patch(manager_actor, "write_first_heartbeat", fail_until_stopped)
    move_out(world)
    with pytest.raises(MoveFailed):
        notes.get()
    notes.stop(delete=True)
    stopped = True
    assert items(world) is None


@pytest.mark.slow
def test_stopping_a_frozen_record_reports_that_another_cluster_runs_the_actor(world):
    def stop():
        get(world, "neighbour")
        with pytest.raises(rayrdma.EnvironmentProblem, match="stop it there"):
            get(world).stop(delete=True)

    notes = interrupt_after_publication(world)
    world.start_another_cluster([node := world.kernel.add_node()])
    in_client(world, stop, node=node).result()
    notes.add("later")
    assert notes.get() == ["outside", "later"]


@pytest.mark.slow
def test_a_stop_without_a_response_from_the_manager_is_final(world):
    notes = interrupt_after_publication(world)
    before(world, manager_actor.ActorManager, "_delete", lambda: time.sleep(600))
    notes.stop(delete=True)
    restart_cluster(world)
    assert items(world) is None
