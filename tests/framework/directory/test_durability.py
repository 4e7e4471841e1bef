"""A caller never gets an actor that is less durable than it asked for, or that hides a stored one."""

import time

import pytest

import rayrdma
from rayrdma import UsageError
from rayrdma.framework.directory.recovery import restore_all
from rayrdma.system.ray_support.nodes import actor_names
from tests.simulated import in_client, restart_cluster
from tests.tally import Tally

POOLS = pytest.mark.parametrize("pool", [None, "shop"])
NO_STORAGE = r"^'tally' already runs without storage, [^\n]*`rayrdma stop tally`, which discards its state$"


def tally(pool=None, **options):
    return Tally.options(name="tally", get_if_exists=True, pool=pool, **options).remote()


@rayrdma.replicated
class Sender:
    def __init__(self, receiver):
        self.receiver = receiver

    def send(self):
        rayrdma.send(self.receiver.add)
        rayrdma.send(rayrdma.get_actor("tally").add)


@POOLS
@pytest.mark.parametrize("rival_pool", [None, "shop"])
def test_an_actor_without_storage_does_not_hide_a_stored_one(world, pool, rival_pool):
    path = world.disk.path
    old = tally(pool, storage_path=path)
    assert old.add() == 1
    restart_cluster(world)
    assert tally(rival_pool).get() == 0
    rayrdma.init(path)
    for find in lambda: rayrdma.get_actor("tally"), lambda: tally(pool):
        with pytest.raises(UsageError, match=NO_STORAGE):
            find()
    ((is_running, line),) = restore_all(str(path))
    assert not is_running
    assert "'tally' already runs without storage" in line
    assert line.startswith("the pool 'rayrdma.pool.shop' runs, but" if pool else "'tally' is not running")
    rayrdma.stop_actor("tally")
    assert [is_running for is_running, _ in restore_all(str(path))] == [True]
    assert rayrdma.get_actor("tally").add() == 2


def test_resume_restores_a_pool_beside_one_of_its_name_without_storage(world):
    rayrdma.Counter("stored", storage_path=world.disk.path).add()
    restart_cluster(world)
    rayrdma.Counter("other").add()
    assert list(restore_all(str(world.disk.path))) == [
        (True, "the pool 'rayrdma.pool.default' runs; its actors: stored")
    ]


def test_messages_wait_while_their_receiver_is_hidden(world):
    path = world.disk.path
    Sender.options(name="sender", storage_path=path).remote(tally(storage_path=path))
    restart_cluster(world)
    rival = tally()
    rayrdma.get_actor("sender", storage_path=path).send()
    time.sleep(3)
    assert rival.get() == 0
    rival.stop()
    time.sleep(30)
    assert tally(storage_path=path).get() == 2


@POOLS
def test_a_storage_path_is_never_ignored(world, pool):
    tally(pool)
    with pytest.raises(UsageError, match=NO_STORAGE):
        tally(pool, storage_path=world.disk.path)
    with pytest.raises(UsageError, match=NO_STORAGE):
        rayrdma.get_actor("tally", storage_path=world.disk.path)
    rayrdma.init(world.disk.path)
    with pytest.raises(UsageError, match=NO_STORAGE):
        rayrdma.get_actor("tally")


@POOLS
def test_a_lookup_accepts_an_actor_whose_creator_has_turned_storage_off(world, pool):
    rayrdma.init(world.disk.path)
    unstored = tally(pool, storage_path="")
    assert rayrdma.get_actor("tally") == unstored


@POOLS
def test_only_weaker_settings_are_refused(world, pool):
    path = world.disk.path
    first = tally(pool, storage_path=path, flush_seconds=1, keep=60)
    assert tally(pool) == tally(pool, storage_path=f"file://{path}/", flush_seconds=2) == first
    assert rayrdma.get_actor("tally", storage_path=path) == first
    for options, message in [
        ({"storage_path": f"{path}/other", "flush_seconds": 1}, "with the storage path"),
        ({"storage_path": path}, "with flush_seconds=1, not 0; pass flush_seconds=1"),
        ({"storage_path": path, "flush_seconds": 1, "keep": 61}, "with keep=60, not 61; pass keep=60"),
    ]:
        with pytest.raises(UsageError, match=f"already runs {message}"):
            tally(pool, **options)


def test_a_lookup_gets_the_flush_seconds_of_its_job(world):
    rayrdma.init(world.disk.path, flush_seconds=1)
    tally()
    rayrdma.init(world.disk.path, flush_seconds=0)
    with pytest.raises(UsageError, match="already runs with flush_seconds=1, not 0"):
        rayrdma.get_actor("tally")


def test_a_pool_takes_no_actor_that_needs_more_durability(world):
    rayrdma.init(world.disk.path)
    tally("shop", flush_seconds=1)
    with pytest.raises(UsageError, match=r"already runs with flush_seconds=1, not 0; .* use another pool=$"):
        rayrdma.Counter("sold", pool="shop")
    with pytest.raises(ValueError, match="there is no replicated actor 'sold'"):
        rayrdma.get_actor("sold")


def test_the_class_that_restores_a_pool_does_not_weaken_its_other_actors(world):
    path = world.disk.path
    rayrdma.Counter("sold", pool="shop", storage_path=path)
    restart_cluster(world)
    tally("shop", storage_path=path, flush_seconds=60)
    assert rayrdma.Counter("sold", pool="shop", storage_path=path).add() == 1
    restart_cluster(world)
    assert rayrdma.Counter("sold", pool="shop", storage_path=path).value() == 1


@POOLS
@pytest.mark.parametrize("delay_s", [-0.01, 0, 0.01])
@pytest.mark.parametrize("rival", ["unstored", "lossy", "elsewhere"])
def test_two_jobs_create_one_name_at_once(world, pool, delay_s, rival):
    path = str(world.disk.path)
    rivals = {"unstored": {}, "lossy": {"storage_path": path, "flush_seconds": 60}}
    rivals["elsewhere"] = {"storage_path": f"{path}/other"}

    def add(delay_s, options):
        time.sleep(max(delay_s, 0))
        try:
            return tally(pool, **options).add()
        except UsageError:
            return 0

    jobs = in_client(world, add, delay_s, {"storage_path": path}), in_client(world, add, -delay_s, rivals[rival])
    acknowledged, other = (job.result() for job in jobs)
    assert acknowledged or other
    restart_cluster(world)
    assert tally(pool, storage_path=path).get() >= acknowledged


@pytest.mark.parametrize(("pool", "loses_node"), [(None, False), ("shop", False), (None, True), ("shop", True)])
def test_a_job_without_the_path_cannot_take_a_name_that_this_cluster_has_stored(world, pool, loses_node):
    stored = tally(pool, storage_path=world.disk.path)
    assert stored.add() == 1
    if loses_node:
        world.host.wipe(world.kernel.nodes[0])
        time.sleep(30)
    else:
        rayrdma.stop_actor(stored.status().pool or "tally")
    with pytest.raises(UsageError, match=r"^'tally' is stored in .*, but this job has no storage path; give"):
        tally(pool)
    Tally.options(name="other", pool=pool).remote()
    tally(pool, storage_path="").stop()
    assert tally(pool, storage_path=world.disk.path).add() == 2
    stored.stop(delete=True)
    assert tally(pool).get() == 0


@rayrdma.replicated
class Parent:
    def __init__(self):
        self.child = Tally.remote()


@POOLS
def test_a_creation_that_is_refused_for_lack_of_the_path_leaves_no_child(world, pool):
    stored = Parent.options(name="parent", pool=pool, storage_path=world.disk.path).remote()
    rayrdma.stop_actor(stored.status().pool or "parent")
    before = actor_names()
    with pytest.raises(UsageError, match="this job has no storage path"):
        Parent.options(name="parent", pool=pool).remote()
    assert actor_names() <= before


def test_a_lookup_without_a_storage_path_says_that_it_has_none(world):
    with pytest.raises(ValueError, match="there are none; if it is stored, pass storage_path or set RAYRDMA_STORAGE"):
        rayrdma.get_actor("bank")
