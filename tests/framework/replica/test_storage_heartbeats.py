"""An idle actor on a bucket writes few heartbeats, and still has only one owner. A simulated disk is the bucket."""

import time

import pytest
import ray

import rayrdma
from rayrdma.framework.replica import journaler
from rayrdma.framework.storage.folder import Folder
from tests.simulated import in_client
from tests.tally import Tally as DecoratedTally

Tally = DecoratedTally.__wrapped__


def idle_tally(world, is_bucket=True, cls=Tally, **options):
    if is_bucket:
        world.linker.patch(journaler, "local_path", lambda location: None)
    tally = rayrdma.replicated(storage_path=world.disk.path, **options)(cls).options(name="tally").remote()
    assert tally.add() == 1
    time.sleep(20)
    return tally


def in_another_cluster(world, function):
    world.start_another_cluster([node := world.kernel.add_node()])
    return in_client(world, function, str(world.disk.path), node=node).result()


def add(path, take_over=False):
    return rayrdma.get_actor("tally", storage_path=path, take_over=take_over).add()


@pytest.mark.slow
@pytest.mark.parametrize(("is_bucket", "expected"), [(False, range(120, 200)), (True, range(1, 13))])
def test_an_idle_actor_makes_a_tenth_of_the_requests(world, is_bucket, expected):
    idle_tally(world, is_bucket, flush_seconds=1)
    operations, execute = [], Folder.execute
    world.linker.patch(Folder, "execute", lambda files, one: operations.append(one) or execute(files, one))
    time.sleep(90)
    assert len(operations) in expected


def test_another_cluster_is_refused_while_the_owner_is_idle(world):
    tally = idle_tally(world, flush_seconds=1)
    with pytest.raises(rayrdma.EnvironmentProblem, match="is running on"):
        in_another_cluster(world, add)
    assert tally.add() == 2


@pytest.mark.slow
@pytest.mark.parametrize("is_bucket", [False, True])
def test_another_cluster_is_refused_while_the_owner_writes_blobs(world, is_bucket):
    def execute_slowly(files, operation):
        if getattr(operation, "name", "").endswith(".blob"):
            time.sleep(25)
        return execute(files, operation)

    class Keeper(Tally):
        def keep(self, value):
            self.kept = value

    tally, execute = idle_tally(world, is_bucket, Keeper), Folder.execute
    world.linker.patch(Folder, "execute", execute_slowly)
    kept = tally.keep.remote(bytes(1 << 19))
    time.sleep(2)
    with pytest.raises(rayrdma.EnvironmentProblem, match="is running on"):
        in_another_cluster(world, add)
    assert not ray.wait([kept], timeout=0)[0]
    assert tally.add() == 2


def test_another_cluster_restores_the_actor_after_the_announced_pause(world):
    idle_tally(world, flush_seconds=1)
    for process in world.ray.actor_processes().values():
        world.kernel.pause(process)
    started_at = time.monotonic()
    assert in_another_cluster(world, add) == 2
    assert 18 < time.monotonic() - started_at < 25


@pytest.mark.sampled
@pytest.mark.parametrize("flush_seconds", [0, 1])
@pytest.mark.parametrize("joins", [False, True])
def test_an_idle_owner_serves_no_stale_read_after_a_takeover(world, flush_seconds, joins):
    world.linker.patch(journaler, "IDLE_PAUSE_S", 100.0)
    tally = idle_tally(world, flush_seconds=flush_seconds)
    if joins:
        tally = tally.join(leads=True)
        assert tally.get() == 1
        time.sleep(20)
    assert in_another_cluster(world, take_over) == 2
    with pytest.raises(rayrdma.EnvironmentProblem):
        tally.get()


def test_a_long_flush_interval_does_not_delay_noticing_a_takeover(world):
    world.linker.patch(journaler, "IDLE_PAUSE_S", 100.0)
    tally = idle_tally(world, flush_seconds=10)
    assert in_another_cluster(world, take_over) == 2
    with pytest.raises(rayrdma.EnvironmentProblem):
        tally.get()


def take_over(path):
    return add(path, take_over=True)
